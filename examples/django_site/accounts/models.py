import uuid

from django.contrib.auth.models import AbstractUser
from django.db import models

from namestore.contrib.django.fields import UniqueNameField, UniqueSlugField


class User(AbstractUser):
    uid = models.UUIDField(default=uuid.uuid4, unique=True, editable=False)
    username = UniqueNameField(namespace="user", owner_field="uid", max_length=30)


class Post(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)  # the default owner
    author = models.ForeignKey(User, on_delete=models.CASCADE)
    title = models.CharField(max_length=200)
    slug = UniqueSlugField(namespace="post", populate_from="title")
