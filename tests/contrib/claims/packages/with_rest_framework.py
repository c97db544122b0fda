"""Serializers of Django REST framework validate as forms do."""

from uuid import uuid4

from django.db import models
from django.test import override_settings

from namestore.contrib.django import client
from namestore.contrib.django.fields import UniqueSlugField
from namestore.policy import PRESETS, policy_from
from tests.contrib.claims.packages.shop import Named, rename
from tests.support.guides import settings_in


class Shop(Named):
    pass


class Page(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4, editable=False)
    shop = models.ForeignKey(Shop, models.CASCADE)
    slug = UniqueSlugField(namespace="page", scope="shop")


class Tag(models.Model):
    slug = UniqueSlugField(namespace="tag", primary_key=True)  # so it is its own owner


class Brand(models.Model):
    """The condition of each name reads the other one."""

    NAMED = ~models.Q(short="none") & ~models.Q(full="none")

    id = models.UUIDField(primary_key=True, default=uuid4, editable=False)
    short = UniqueSlugField(namespace="short", condition=NAMED, unique=False)
    full = UniqueSlugField(namespace="full", condition=NAMED, unique=False)


def serializer_for(model, *names, **declared):
    from rest_framework.serializers import ModelSerializer

    meta = type("Meta", (), {"model": model, "fields": names})
    return type("Serializer", (ModelSerializer,), {"Meta": meta, **declared})


def codes(serializer):
    serializer.is_valid()
    return {key: [each.code for each in errors] for key, errors in serializer.errors.items()}


def renames(shop, other):
    serializer = serializer_for(Shop, "name")
    rename(shop, "acme-two")
    for name, own, others in (
        ("acme-two", None, "unique"),
        ("ACME-two", None, "taken"),
        ("acrne-two", None, "confusable"),
        ("acme", None, "held_back"),
        ("support", "reserved_word", "reserved_word"),
        ("x" * 31, "max_length", "max_length"),
    ):
        for row, code in ((shop, own), (other, others), (None, others)):
            found = codes(serializer(row, data={"name": name}))
            assert found == ({"name": [code]} if code else {}), (name, row, found)
    many = serializer(data=[{"name": "free"}, {"name": "ACME-two"}], many=True)
    assert not many.is_valid()
    assert many.errors[1]["name"] == ["This name is already taken."]
    assert not serializer(data=[{"name": "a\ud800b"}], many=True).is_valid()


def scopes(shop, other):
    from rest_framework.serializers import HiddenField

    page, taken = Page.objects.create(shop=shop, slug="hello"), {"slug": ["taken"]}
    Page.objects.create(shop=other, slug="other")
    given = serializer_for(Page, "shop", "slug")
    assert codes(given(data={"shop": shop.pk, "slug": "Hello"})) == taken
    assert codes(given(data={"shop": other.pk, "slug": "Hello"})) == {}
    assert codes(given(data={"shop": 0, "slug": "Hello"})) == {"shop": ["does_not_exist"]}
    assert codes(given(page, data={"slug": "Hello"}, partial=True)) == {}
    assert codes(given(page, data={"shop": other.pk, "slug": "other"})) == taken
    assert page.shop == shop
    hidden = serializer_for(Page, "shop", "slug", shop=HiddenField(default=shop))
    assert codes(hidden(data={"slug": "hello"})) == taken
    nested = serializer_for(Page, "shop", "slug", shop=serializer_for(Shop, "name")())
    assert codes(nested(data={"shop": {"name": "new-shop"}, "slug": "hello"})) == {}


def late_errors(shop):
    from rest_framework.generics import CreateAPIView
    from rest_framework.test import APIRequestFactory

    class Create(CreateAPIView):
        serializer_class = serializer_for(Page, "slug")

        def perform_create(self, serializer):
            serializer.save(shop=shop)

    def post(slug):
        return Create.as_view()(APIRequestFactory().post("/", {"slug": slug}))

    response = post("hello")
    assert (response.status_code, response.data["slug"][0].code) == (400, "taken")
    client().fail_next("unavailable")
    response = post("free")
    assert (response.status_code, response.data["detail"].code) == (503, "unavailable")
    assert (post("free").status_code, post("a b").status_code) == (201, 400)


def run(held):
    override_settings(**settings_in("django-forms.md", "REST_FRAMEWORK")).enable()
    client().put_namespace("shop", PRESETS["username"])
    client().put_namespace("page", policy_from({"preset": "slug", "scoped": True}))
    shop, other = Shop.objects.create(name="acme"), Shop.objects.create(name="other-shop")
    renames(shop, other)
    scopes(shop, other)
    late_errors(shop)
    assert codes(serializer_for(Tag, "slug")(data={"slug": "news"})) == {}
    client().register("short:acme", "another")
    brand = serializer_for(Brand, "short", "full")
    assert codes(brand(data={"short": "acme", "full": "acme-inc"})) == {"short": ["taken"]}
    assert codes(brand(data={"short": "acme", "full": "none"})) == {}
    client().release("short:acme", "another")
    assert len(held()) == 5
