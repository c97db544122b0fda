"""django-cachalot answers queries from a cache, which does not notice other programs' writes."""

from django.core.management import call_command
from django.db import connection

from tests.contrib.claims.packages.shop import Named


class Shop(Named):
    pass


def run(held):
    for name in ("acme", "apex"):
        Shop.objects.create(name=name)
    assert len(Shop.objects.order_by("pk").values_list("name", "uid")) == 2  # as reconciling asks
    with connection.connection.cursor() as unnoticed:
        unnoticed.execute("UPDATE packages_shop SET name = 'peak' WHERE name = 'apex'")
    call_command("namestore_reconcile", "--fix", "--release")
    assert held() == ["shop:acme", "shop:peak"]
