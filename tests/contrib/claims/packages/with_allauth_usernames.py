"""Headless sign-ups of django-allauth lose their usernames. The address is a plain column."""

from django.db import models
from django.db.models.signals import pre_save
from django.test import Client, override_settings
from django.urls import include, path

from namestore.contrib.django import client
from tests.contrib.claims.packages.shop import AbstractAccount

urlpatterns = []


class User(AbstractAccount):
    email = models.EmailField(blank=True)


def take(instance, **_):
    client().register(f"user:{instance.username}", "faster")


@override_settings(ROOT_URLCONF=__name__)
def run(held):
    urlpatterns.append(path("", include("allauth.urls")))
    urlpatterns.append(path("api/", include("allauth.headless.urls")))
    browser = Client()

    def post(url, **data):
        data |= {"email": "ann@example.org", "password": "6 long words"}
        return browser.post(f"/api/browser/v1/auth/{url}", data, "application/json")

    pre_save.connect(take, User)
    token = {"id_token": '{"id": 1, "username": "ann", "email": "ann@example.org"}'}
    automatic = post("provider/token", provider="dummy", process="login", token=token)
    assert b"provider_signup" in automatic.content
    for url, name in (("signup", "anna"), ("provider/signup", "anne")):
        (error,) = post(url, username=name).json()["errors"]
        assert (error["param"], error["code"]) == ("username", "username_taken")
    pre_save.disconnect(take, User)
    assert not User.objects.exists()
    for name in held():
        client().release(name, "faster")
    assert post("provider/signup", username="annie").status_code == 200
    assert held() == ["user:annie"]
