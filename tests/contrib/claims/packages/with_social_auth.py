"""social-auth's pipeline gives each first log-in an account."""

import re

import pytest
from django.test import override_settings
from social_core.backends.github import GithubOAuth2
from social_core.exceptions import AuthException

from namestore import PRESETS, Policy
from namestore.contrib.django import client
from tests.contrib.claims.packages.shop import AbstractAccount
from tests.support.guides import settings_in


class User(AbstractAccount):
    pass


def log_in(login):
    from social_django.utils import load_strategy

    backend = GithubOAuth2(load_strategy())
    response = {"id": login, "login": login, "email": "ann@example.org"}
    steps = backend.strategy.get_pipeline(backend)
    return backend.pipeline(steps, response=response, is_new=False).username


def run(held):
    override_settings(**settings_in("life-of-an-account.md", "SOCIAL_AUTH_PIPELINE")).enable()
    names = client()
    names.put_namespace("user", PRESETS["username"])
    elsewhere = ["user:alice", "user:alice2", f"user:{'x' * 30}"]
    names.register_many(elsewhere, owner="in another region")
    for login, username in (
        ("Robert", "Robert"),
        ("Robert", "Robert"),
        ("robert", "robert2"),
        ("alice", "alice3"),
        ("jo", "jo2"),
        ("ann+lee", "annlee"),
        ("x" * 39, "x{29}2"),
        ("support", r"user\d{6}"),
        ("12345", r"user\d{6}"),
    ):
        assert re.fullmatch(username, found := log_in(login)), found
    with override_settings(SOCIAL_AUTH_USERNAME_IS_FULL_EMAIL=True):
        assert re.fullmatch(r"user\d{6}", log_in("by-address"))
    names.fail_next("unavailable")
    assert log_in("alice") == "alice3"
    with pytest.raises(AuthException):
        log_in("carol")
    assert log_in("carol") == "carol"
    names.put_namespace("user", Policy(profile="username", names_max=1))
    with pytest.raises(AuthException):
        log_in("david")
    for name in elsewhere:
        names.release(name, "in another region")
    assert len(held()) == User.objects.count() == 10
