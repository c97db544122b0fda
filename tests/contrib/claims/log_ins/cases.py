"""The tests of the backend, for Django's test runner."""

from typing import Any
from unittest.mock import patch

import pytest
from django.contrib.auth import aauthenticate, authenticate
from django.contrib.auth.hashers import MD5PasswordHasher, make_password
from django.db import transaction
from django.test import RequestFactory, TestCase

from namestore import Policy
from namestore.contrib.django import available_name, client
from namestore.contrib.django.auth import ModelBackend, counted_name, lockout_key
from namestore.contrib.django.fields import NameRefused
from tests.contrib.claims.log_ins.models import User


def log_in(name: Any, password: str = "secret") -> Any:  # noqa: S107  # not secret
    return authenticate(username=name, password=password)


class LogIns(TestCase):
    def setUp(self) -> None:
        given = {
            "email": "Ann@example.org",
            "handle": "Billie",
            "password": make_password("secret"),
        }
        self.user = User.objects.create(**given)

    def test_any_spelling_logs_in_with_the_right_password(self) -> None:
        assert log_in("ann@EXAMPLE.org") == self.user
        assert authenticate(email="ANN@example.org", password="secret") == self.user
        assert log_in("ann@example.org", "wrong") is None
        assert authenticate(username="ann@example.org") is None
        for name in (None, "", "ann@examp1e.org", "no address", "Billie", 17):
            assert log_in(name) is None

    async def test_so_it_does_in_asynchronous_code(self) -> None:
        assert await aauthenticate(username="ANN@example.org", password="secret") == self.user
        assert await aauthenticate(username="ANN@example.org", password="wrong") is None

    def test_a_subclass_can_use_another_field(self) -> None:
        backend = type("ByHandle", (ModelBackend,), {"field": "handle"})()
        assert backend.authenticate(None, "BILLIE", "secret") == self.user
        assert backend.authenticate(None, "Bi11ie", "secret") is None

    def test_a_name_of_several_words_logs_in_with_any_spaces(self) -> None:
        assert client().put_namespace("user", Policy(profile="username", characters="a-z0-9 "))
        self.user.handle = "Ann Lee"
        self.user.save()
        backend = type("ByHandle", (ModelBackend,), {"field": "handle"})()
        for typed in ("ann lee", " Ann  Lee ", "Ann\u00a0Lee"):
            assert backend.authenticate(None, typed, "secret") == self.user
            with pytest.raises(NameRefused), transaction.atomic():
                User.objects.create(email="other@example.org", handle=typed)
        assert backend.authenticate(None, "AnnLee", "secret") is None
        assert available_name(User, "Ann Lee", field="handle") == "Ann Lee2"

    def test_inactive_and_hidden_users_cannot_log_in(self) -> None:
        for is_hidden in (False, True):
            User.objects.update(is_active=is_hidden, is_hidden=is_hidden)
            assert log_in("Ann@example.org") is log_in("ann@example.org") is None

    def test_an_old_name_does_not_log_in(self) -> None:
        self.user.email = "anna@example.org"
        self.user.save()
        assert log_in("Ann@example.org") is log_in("ann@example.org") is None
        assert log_in("ANNA@example.org") == self.user

    def test_the_exact_name_logs_in_while_the_registry_is_down(self) -> None:
        for name, password in (("ann@example.org", "secret"), ("Ann@example.org", "wrong")):
            client().fail_next("unavailable")
            assert log_in("Ann@example.org") == self.user
            with self.assertLogs("namestore.auth"):
                assert log_in(name, password) is None

    def test_every_failure_costs_one_hash_and_one_call(self) -> None:
        names, encode = client(), MD5PasswordHasher.encode
        for name in ("Ann@example.org", "ann@example.org", "nobody@example.org"):
            with (
                patch.object(names, "resolve", wraps=names.resolve) as calls,
                patch.object(
                    MD5PasswordHasher, "encode", autospec=True, side_effect=encode
                ) as hashes,
            ):
                assert log_in(name, "wrong") is None
            assert (calls.call_count, hashes.call_count) == (1, 1), name

    def test_a_key_is_the_stored_name_or_else_the_canonical_one(self) -> None:
        for typed, key in (
            ("ANN@example.org", "Ann@example.org"),
            ("B.ob+1@gmail.com", "bob@gmail.com"),
            ("No address\0", "no address\0"),
            ("", None),
        ):
            assert counted_name(RequestFactory().get("/"), {"email": typed}) == key
        form = RequestFactory().post("/", {"login": " ann@example.org "})
        assert counted_name(form, None) == "Ann@example.org"
        assert "ann" not in str(lockout_key(form)).lower()

    def test_every_key_costs_the_same_calls_once_in_a_request(self) -> None:
        names = client()
        for name in ("Ann@example.org", "ann@example.org", "nobody@example.org"):
            request = RequestFactory().post("/", {"username": name})
            with (
                patch.object(names, "resolve", wraps=names.resolve) as look_ups,
                patch.object(names, "check", wraps=names.check) as checks,
            ):
                assert lockout_key(request) == lockout_key(request)
            assert (look_ups.call_count, checks.call_count) == (1, 1), name
