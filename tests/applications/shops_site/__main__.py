"""Moves a shop. Arguments: the URLs of two empty databases."""

import sys
from urllib.parse import urlsplit

import django
import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command

from namestore.errors import InvalidRequest
from namestore.testing import registry


def database(url):
    parts = urlsplit(url)
    vendor = parts.scheme.partition("+")[0].replace("sqlite", "sqlite3")
    given = {"ENGINE": f"django.db.backends.{vendor}", "NAME": parts.path.removeprefix("/")}
    return given | {"HOST": parts.hostname, "PORT": parts.port, "USER": parts.username}


def counts(alias):
    """Returns the number of rows in each of the project's tables that has any."""
    models = apps.get_app_config("shops_site").get_models(include_auto_created=True)
    found = {each._meta.model_name: each.objects.using(alias).count() for each in models}
    return {name: count for name, count in found.items() if count}


def move_a_shop():
    from namestore.contrib.django import move
    from tests.applications.shops_site.models import Shop

    Shop.objects.using("us").create(name="local")  # so that the copy gets another number
    shop = Shop.objects.create(name="acme")
    shop.groups.create(name="partners")
    remark = shop.remarks.create(text="Open on Sundays", details={"until": [18, None]})
    shop.remarks.update(created="2015-01-01T00:00:00Z", answers=remark)
    values = shop.remarks.values("text", "created", "details").get()
    for name in ("rivals", "partners"):
        shop.groups.model.objects.using("us").create(name=name)
    kinds = type(remark.kind).objects.db_manager("us")  # the content type gets another number, too
    kinds.filter(model="shop").update(model="former")
    kinds.create(app_label="shops_site", model="shop")
    kinds.clear_cache()
    for text in ("first", "second", "third"):
        shop.order_set.create(text=text).line_set.create(text="tea")
    shop.visit_set.create()
    shop.review_set.create()
    contract = shop.contract_set.create()

    def is_refused(message, **options):
        before = counts("default"), counts("us")
        with pytest.raises(InvalidRequest, match=message):
            move(shop, to="us", **options)
        assert (counts("default"), counts("us")) == before

    is_refused(r"shops_site_contract \(1 row\) protect", drop=["shops_site_contract"])
    contract.delete()
    is_refused(r"shops_site_review \(1 row\) would stay")
    drop = ["shops_site_review", "shops_site_visit"]
    is_refused("row 1 of auth_group", drop=drop)
    moved = move(shop, to="us", numbers={"auth_group": {1: 2}}, drop=drop)
    assert moved.groups.get().name == "partners"
    assert moved.remarks.values(*values).get(answers__text=remark.text) == values
    assert [each.text for each in moved.order_set.order_by("pk")] == ["first", "second", "third"]
    assert counts("default") == {"review": 1}
    assert counts("us") == {"shop": 2, "shop_groups": 1, "remark": 1, "order": 3, "line": 3}
    call_command("namestore_reconcile")


usual = ["django.contrib.auth", "django.contrib.contenttypes", "namestore.contrib.django"]
settings.configure(
    INSTALLED_APPS=[*usual, __package__],
    DATABASES={"default": database(sys.argv[1]), "us": database(sys.argv[2])},
    NAMESTORE={"ENDPOINTS": "127.0.0.1:1", "DATABASE": {"default": "eu", "us": "us"}},
    MIGRATION_MODULES={"auth": None, "contenttypes": None},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
)
django.setup()
with registry():
    for alias in ("default", "us"):
        call_command("migrate", database=alias, run_syncdb=True, verbosity=0)
    move_a_shop()
