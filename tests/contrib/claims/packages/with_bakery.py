"""model_bakery makes rows whose names the presets allow."""

from uuid import uuid4

from django.db import models
from model_bakery import baker

from namestore import PRESETS
from namestore.contrib.django import client
from namestore.contrib.django.fields import UniqueEmailField, UniqueNameField, UniqueSlugField


class OwnField(UniqueNameField):
    pass


class Shop(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    name = UniqueNameField(namespace="shop", max_length=150)
    code = OwnField(namespace="code", max_length=9)
    email = UniqueEmailField(namespace="email")


class Page(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    shop = models.ForeignKey(Shop, models.CASCADE)
    slug = UniqueSlugField(namespace="page")


def run(held):
    client().put_namespace("shop", PRESETS["username"])
    client().put_namespace("page", PRESETS["slug"])
    client().put_namespace("email", PRESETS["email"])
    pages = [*baker.make(Page, _quantity=2), baker.make(Page, _fill_optional=True)]
    assert {f"shop:{page.shop.name}" for page in pages} < {*held()}
    assert len(held()) == 12
