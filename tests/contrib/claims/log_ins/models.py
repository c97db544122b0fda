from uuid import uuid4

from django.contrib.auth.base_user import AbstractBaseUser, BaseUserManager
from django.db import models

from namestore.contrib.django.fields import UniqueEmailField, UniqueNameField


class Visible(BaseUserManager):
    def get_queryset(self) -> models.QuerySet[User]:
        return super().get_queryset().filter(is_hidden=False)

    def get_by_natural_key(self, _name: str) -> User:
        return self.get()  # as if by a very lenient collation


class User(AbstractBaseUser):
    id = models.UUIDField(primary_key=True, default=uuid4)
    email = UniqueEmailField(namespace="email", max_length=50)
    handle = UniqueNameField(namespace="user", max_length=30)
    is_active = models.BooleanField(default=True)
    is_hidden = models.BooleanField(default=False)

    USERNAME_FIELD = "email"
    objects = Visible()
