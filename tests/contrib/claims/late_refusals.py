"""Tests that `test_django_guide.py` runs inside the project of docs/guides/django-forms.md."""

from unittest.mock import patch

from allauth.socialaccount import views as social_views
from allauth.socialaccount.models import SocialAccount, SocialLogin
from allauth.socialaccount.providers.dummy.provider import DummyProvider
from django.db import connection
from django.db.models.signals import pre_save
from django.test import TestCase, override_settings
from django.urls import path

from accounts.models import User
from mysite import urls
from namestore.contrib.django.views import NameErrorsMixin
from namestore.testing import registry

PASSWORDS = {"password1": "6 long words", "password2": "6 long words"}


class SocialSignUp(NameErrorsMixin, social_views.SignupView):
    pass


urls.urlpatterns.append(path("social/", SocialSignUp.as_view()))


@override_settings(PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"])
class LateRefusals(TestCase):
    def setUp(self):
        self.names = self.enterContext(registry())
        self.enterContext(patch.dict(connection.settings_dict, ATOMIC_REQUESTS=True))

    def fails_late(self, url):
        """Sends a valid form twice in vain, and then with success."""
        for fault, message in (
            (lambda: self.names.fail_next("unavailable"), "cannot be checked now"),
            (lambda: self.names.register("user:alice", owner="faster"), "is already taken"),
        ):

            def before_saving(fault=fault, **_):
                fault()

            pre_save.connect(before_saving, User)
            page = self.client.post(url, {"username": "alice", **PASSWORDS})
            pre_save.disconnect(before_saving, User)
            self.assertContains(page, f"<li>This name {message}", count=1)
            self.assertContains(page, 'id="id_username_error"')
        assert self.client.post(url, {"username": "alina", **PASSWORDS}).status_code == 302
        assert not User.objects.filter(username="alice").exists()
        assert self.names.lookup("user:alina").owner == str(User.objects.get(username="alina").uid)

    def has_the_widget(self, url):
        for text in ('data-namestore-url="/check/"', "/static/namestore/live-check.js"):
            self.assertContains(self.client.get(url), text)

    def test_a_view(self):
        self.has_the_widget("/sign-up/")
        self.fails_late("/sign-up/")
        assert self.client.get("/check/?name=alina").json()["code"] == "taken"

    def test_the_admin(self):
        self.client.force_login(User.objects.create_superuser("the-boss"))
        self.fails_late("/admin/accounts/user/add/")

    def test_allauth(self):
        self.has_the_widget("/accounts/signup/")
        self.fails_late("/accounts/signup/")

    def test_a_social_sign_up_of_allauth(self):
        account = SocialAccount(provider="dummy", uid="17")
        session = self.client.session
        provider = DummyProvider(request=None)
        login = SocialLogin(User(), account, provider=provider)
        session["socialaccount_sociallogin"] = login.serialize()
        session.save()
        self.fails_late("/social/")
        assert SocialAccount.objects.get().user.username == "alina"
