"""Models with each way to use the fields."""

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


class Folder(models.Model):
    """Its fields come after its class and its proxy, as when a package adds them."""

    id = models.UUIDField(primary_key=True, default=uuid4)
    city = models.CharField(max_length=20, null=True)


class Drawer(Folder):
    class Meta:
        proxy = True


Folder.add_to_class("path", UniqueNameField(namespace="folder", scope="city", max_length=20))
Folder.add_to_class("code", UniqueNameField(namespace="code", max_length=20, null=True))
Drawer._meta._expire_cache()


class Label(models.Model):
    folder = models.ForeignKey(Folder, models.CASCADE, to_field="code")


class Person(models.Model):
    """Only some rows have names, and these can move between two columns."""

    NAMED = models.Q(is_active=True, left=None) & ~models.Q(username="admin")

    id = models.UUIDField(primary_key=True, default=uuid4)
    is_active = models.BooleanField(default=True)
    left = models.DateTimeField(null=True, blank=True)
    username = UniqueNameField(namespace="user", max_length=60, condition=NAMED)
    alias = UniqueNameField(namespace="user", max_length=60, null=True, blank=True)


def german(title: str) -> str:
    return title.lower().replace("ü", "ue")


class Draft(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    stars = models.DecimalField(max_digits=3, decimal_places=1, db_default=0)
    title = models.TextField()
    slug = UniqueSlugField(
        namespace="post",
        populate_from="title",
        slugify=german,
        condition=models.Q(stars__gt=9),
    )


class Article(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    title = models.TextField()
    slug = UniqueSlugField(namespace="post", populate_from="title", allow_unicode=True)


class Reply(models.Model):
    """On MySQL, Django clears such a scope before it deletes the row in a cascade."""

    id = models.UUIDField(primary_key=True, default=uuid4)
    folder = models.ForeignKey(Folder, models.CASCADE, null=True)
    slug = UniqueNameField(namespace="note", scope="folder", max_length=20)


class Ticket(models.Model):
    pk = models.CompositePrimaryKey("tenant", "uid")
    tenant = models.IntegerField()
    uid = models.UUIDField(default=uuid4, unique=True)
    code = UniqueNameField(namespace="code", owner_field="uid", max_length=20)


class Account(models.Model):
    """Another model of the users' table."""

    uid = models.UUIDField(default=uuid4)
    login = models.CharField(max_length=40, db_column="username")
    bio = models.TextField()

    class Meta:
        db_table = "django_site_user"
        managed = False
