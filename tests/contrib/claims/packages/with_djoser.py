"""djoser signs users up and renames them, with the same answers as a form."""

from django.db.models.signals import pre_save
from django.test import override_settings

from namestore import PRESETS
from namestore.contrib.django import client
from tests.contrib.claims.packages.shop import AbstractAccount
from tests.support.guides import settings_in

PASSWORD = "6 long words"


class User(AbstractAccount):
    pass


def run(held):
    hashers = ["django.contrib.auth.hashers.MD5PasswordHasher"]
    given = {"ROOT_URLCONF": "djoser.urls", "ALLOWED_HOSTS": ["*"], "PASSWORD_HASHERS": hashers}
    override_settings(**given, **settings_in("django-forms.md", "REST_FRAMEWORK")).enable()
    from django.contrib.auth.tokens import default_token_generator
    from djoser.utils import encode_uid
    from rest_framework.test import APIClient

    names = client()
    names.put_namespace("user", PRESETS["username"])

    def post(path, user=None, **data):
        api = APIClient()
        if user:
            api.force_authenticate(user)
        response = api.post(f"/users/{path}", data)
        if response.status_code != 400:
            return response.status_code
        return {key: [each.code for each in errors] for key, errors in response.data.items()}

    def sign_up(name):
        return post("", username=name, password=PASSWORD)

    def rename(name):
        return post(
            "set_username/", User.objects.get(), new_username=name, current_password=PASSWORD
        )

    def reset(name, token=None):
        user = User.objects.get()
        token = token or default_token_generator.make_token(user)
        uid = encode_uid(user.pk)
        twice = {"new_username": name, "re_new_username": name}
        return post("reset_username_confirm/", uid=uid, token=token, **twice)

    assert sign_up("alice") == 201
    assert sign_up("Alice") == {"username": ["taken"]}
    assert [rename(each) for each in ("Alice", "alina", "alice")] == [204] * 3
    assert rename("support") == {"new_username": ["reserved_word"]}
    assert reset("ALICE", token="wrong") == {"new_username": ["taken"]}  # as for any other user
    assert reset("aLICE") == 204
    with override_settings(DJOSER={"USERNAME_RESET_CONFIRM_RETYPE": True}):
        assert reset("ALICE") == 204

    def be_faster(instance, **_):
        names.register(f"user:{instance.username}", owner="faster")

    pre_save.connect(be_faster, User)
    assert sign_up("bobby") == {"username": ["taken"]}
    assert rename("carol") == {"new_username": ["taken"]}
    for name in ("user:bobby", "user:carol"):
        names.release(name, "faster")
    assert held() == ["user:ALICE"]
