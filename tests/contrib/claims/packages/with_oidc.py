"""mozilla-django-oidc gives each first log-in an account. A provider runs on loopback."""

import json
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import ModuleType
from urllib.parse import parse_qs, urlsplit

import jwt
import pytest
from django.test import Client, override_settings

from namestore import PRESETS
from namestore.contrib.django import client
from namestore.errors import NameRefused
from tests.contrib.claims.packages.shop import AbstractAccount
from tests.support.guides import code_in, settings_in

SECRET = "s" * 32


class User(AbstractAccount):
    pass


class Provider(BaseHTTPRequestHandler):
    """Its codes and access tokens are the claims themselves."""

    def do_POST(self):
        (code,) = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())["code"]
        self.answer({"access_token": code, "id_token": jwt.encode(json.loads(code), SECRET)})

    def do_GET(self):
        self.answer(json.loads(self.headers["Authorization"].removeprefix("Bearer ")))

    def answer(self, values):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(values).encode())


def log_in(**claims):
    browser = Client()
    sent = parse_qs(urlsplit(browser.get("/authenticate/").url).query)
    code = json.dumps(claims | {"nonce": sent["nonce"][0]})
    browser.get("/callback/", {"code": code, "state": sent["state"][0]})
    return User.objects.get(pk=browser.session["_auth_user_id"]).username


def run(held):
    from mozilla_django_oidc.auth import default_username_algo

    provider = HTTPServer(("127.0.0.1", 0), Provider)
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    endpoints = (f"OIDC_OP_{each}_ENDPOINT" for each in ("AUTHORIZATION", "TOKEN", "USER"))
    override_settings(
        **dict.fromkeys(endpoints, f"http://127.0.0.1:{provider.server_port}"),
        OIDC_RP_CLIENT_ID="site",
        OIDC_RP_CLIENT_SECRET=SECRET,
        ROOT_URLCONF="mozilla_django_oidc.urls",
        ALLOWED_HOSTS=["*"],
        AUTHENTICATION_BACKENDS=["mozilla_django_oidc.auth.OIDCAuthenticationBackend"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
    ).enable()
    client().put_namespace("user", PRESETS["username"])
    addresses = (f"person{number}@example.org" for number in range(2000))
    unlucky = next(each for each in addresses if default_username_algo(each).startswith("-"))
    with pytest.raises(NameRefused):
        log_in(email=unlucky)

    sys.modules["accounts"] = ModuleType("accounts")
    recipe = sys.modules["accounts.names"] = ModuleType("accounts.names")
    exec(code_in("life-of-an-account.md", "def username_for"), vars(recipe))  # noqa: S102  (ours)
    override_settings(**settings_in("life-of-an-account.md", "OIDC_USERNAME_ALGO")).enable()
    assert re.fullmatch(r"user\d{6}", name := log_in(email=unlucky))
    assert log_in(email=unlucky) == name
    assert log_in(email="a@example.org", preferred_username="Ann") == "Ann"
    assert log_in(email="b@example.org", preferred_username="ann") == "ann2"
    assert len(held()) == 3
