"""A shop, and each way in which Django lets a row depend on it."""

from uuid import uuid4

from django.contrib.auth.models import Group
from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models

from namestore.contrib.django.fields import UniqueNameField

# From Django 6.1 on, the database can do the cascade. A chain must not mix both kinds.
IN_DATABASE = getattr(models, "DB_CASCADE", models.DO_NOTHING)


class Remark(models.Model):
    kind = models.ForeignKey(ContentType, models.CASCADE)
    number = models.CharField(max_length=40)
    about = GenericForeignKey("kind", "number")
    text = models.TextField()
    created = models.DateTimeField(auto_now_add=True)
    details = models.JSONField(default=dict)
    answers = models.ForeignKey("self", models.CASCADE, null=True)


class Shop(models.Model):
    uid = models.UUIDField(default=uuid4, unique=True)
    name = UniqueNameField(namespace="shop", owner_field="uid", max_length=30)
    groups = models.ManyToManyField(Group)
    remarks = GenericRelation(Remark, "number", "kind")


class Order(models.Model):
    shop = models.ForeignKey(Shop, IN_DATABASE)
    text = models.TextField()


class Line(models.Model):
    order = models.ForeignKey(Order, IN_DATABASE)
    text = models.TextField()


class Visit(models.Model):
    shop = models.ForeignKey(Shop, models.DO_NOTHING)


class Review(models.Model):
    shop = models.ForeignKey(Shop, models.SET_NULL, null=True)


class Contract(models.Model):
    shop = models.ForeignKey(Shop, models.PROTECT)
