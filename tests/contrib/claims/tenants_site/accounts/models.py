from uuid import uuid4

from django.db import models

from namestore.contrib.django.fields import UniqueNameField


class Account(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    name = UniqueNameField(namespace="user", max_length=30)
