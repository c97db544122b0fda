"""The user of with_django.py."""

from typing import Any

from django.conf import settings
from django.contrib.auth.base_user import AbstractBaseUser
from django.db import models

from namestore.contrib.django.fields import UniqueNameField


class User(AbstractBaseUser):
    id = models.UUIDField(primary_key=True)
    is_active: Any = models.BooleanField(default=True)
    name: Any = (
        models.CharField(max_length=99, unique=True)
        if "PROTECTED" in settings.NAMESTORE
        else UniqueNameField(namespace="user", max_length=99, condition=models.Q(is_active=True))
    )

    USERNAME_FIELD = "name"

    class Meta:
        db_table = "users"
