"""django-cacheops answers queries from Redis, and does not notice an `update()`."""

import atexit
import subprocess
from pathlib import Path

from django.core.management import call_command

from namestore.contrib.django import bypass
from tests.contrib.claims.packages.shop import Named
from tests.support.eventually import eventually

command = ["redis-server", "--port", "0", "--unixsocket", "redis.sock", "--save", ""]
redis = subprocess.Popen(command)
atexit.register(redis.kill)
eventually(Path("redis.sock").exists, "Redis listens")


class Shop(Named):
    pass


def run(held):
    for name in ("acme", "apex"):
        Shop.objects.create(name=name)
    cached = Shop.objects.order_by("pk").values_list("name", "uid")  # as reconciling asks
    before = list(cached.all())
    with bypass():
        Shop.objects.filter(name="apex").update(name="peak")
    assert list(cached.all()) == before
    call_command("namestore_reconcile", "--fix", "--release")
    assert held() == ["shop:acme", "shop:peak"]
