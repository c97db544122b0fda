"""Models with each way to use the fields."""

from __future__ import annotations

from uuid import uuid4

from django.db import models

from namestore.contrib.django.fields import UniqueNameField, UniqueSlugField


class Named(models.Model):
    uid = models.UUIDField(default=uuid4, unique=True)
    username = UniqueNameField(namespace="user", owner_field="uid", max_length=40)

    class Meta:
        abstract = True


class User(Named):
    bio = models.TextField(blank=True)


class Guest(User):
    class Meta:
        proxy = True


class Member(User):
    """It has a name in its parent's table, and an optional one in its own."""

    handle = UniqueNameField(
        namespace="handle",
        max_length=40,
        null=True,
        blank=True,
        error_messages={"taken": "Choose another handle."},
    )


class Post(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4, editable=False)
    author = models.ForeignKey(User, models.CASCADE)
    title = models.TextField()
    slug = UniqueSlugField(namespace="post", populate_from="title")


class Note(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4, editable=False)
    author = models.ForeignKey(User, models.CASCADE)
    title = models.TextField()
    slug = UniqueSlugField(namespace="note", populate_from="title", scope="author")
