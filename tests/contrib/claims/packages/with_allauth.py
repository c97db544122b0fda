"""Each flow of django-allauth meets an address that a user of another database has."""

from contextlib import contextmanager

from django.contrib.messages import get_messages
from django.core import checks, mail
from django.core.management import call_command
from django.db.models.signals import pre_save
from django.test import Client, override_settings
from django.urls import include, path

from namestore.contrib.django.fields import UniqueEmailField
from tests.contrib.claims.packages.shop import AbstractAccount

TAKEN, MESSAGE = "bob@example.org", "already registered with this email"
API, JSON = "/api/browser/v1/", "application/json"
HIDING = {"ACCOUNT_EMAIL_VERIFICATION": "mandatory"}
urlpatterns = []


class User(AbstractAccount):
    email = UniqueEmailField(namespace="email", owner_field="uid", null=True, blank=True)


def form(email):
    passwords = dict.fromkeys(("password", "password1", "password2"), "6 long words")
    return {"username": "ann", "email": email, **passwords}


@contextmanager
def lost_to(name):
    """Yields an address that the other database takes between validating and saving."""

    def take(**_):
        pre_save.disconnect(take, User)
        User.objects.using("us").create(username=name, email=f"{name}@example.org")

    pre_save.connect(take, User)
    yield f"{name}@example.org"
    assert not pre_save.disconnect(take, User)


def says_taken(response):
    if response.status_code == 400:
        return [(e["param"], e["code"]) for e in response.json()["errors"]] == [
            ("email", "email_taken")
        ]
    return MESSAGE in f"{response.content} {list(get_messages(response.wsgi_request))}"


def mailed_that_it_exists():
    last = mail.outbox.pop()
    return last.to == [TAKEN] and "Already Exists" in last.subject


def social(client):
    url = client.post("/dummy/login/").url
    return client.post(url, {"id": 1, "username": "ann", "email": TAKEN})


def sign_ups():
    page = Client().post("/signup/", form(TAKEN))
    assert (page.status_code, says_taken(page)) == (200, True)
    assert says_taken(Client().post(API + "auth/signup", form(TAKEN), JSON))
    with lost_to("cem") as address:
        assert says_taken(Client().post("/signup/", form(address)))
    with lost_to("dora") as address:
        assert says_taken(Client().post(API + "auth/signup", form(address), JSON))
    client = Client()
    url = social(client).url
    with lost_to("emil") as address:
        assert says_taken(client.post(url, form(address)))
    assert b"already exists" in client.post(url, form(TAKEN)).content
    token = {"id_token": f'{{"id": 1, "email": "{TAKEN}"}}'}
    data = {"provider": "dummy", "process": "login", "token": token}
    assert b"provider_signup" in Client().post(API + "auth/provider/token", data, JSON).content
    with override_settings(**HIDING):
        assert Client().post("/signup/", form(TAKEN)).url == "/confirm-email/"
        assert mailed_that_it_exists()
        assert social(Client()).url == "/confirm-email/"
        assert mailed_that_it_exists()
    assert not User.objects.exists()


@override_settings(
    **HIDING,
    ACCOUNT_EMAIL_VERIFICATION_BY_CODE_ENABLED=True,
    ACCOUNT_EMAIL_VERIFICATION_SUPPORTS_CHANGE=True,
)
def corrections():
    client = Client()
    client.post("/signup/", form("typo@example.org"))
    client.post("/confirm-email/", {"action": "change", "email": TAKEN})
    assert mailed_that_it_exists()
    assert User.objects.get().emailaddress_set.get().email == "typo@example.org"
    client.post("/confirm-email/", {"action": "change", "email": "ann@example.org"})
    assert User.objects.get().email == "ann@example.org"


def changes():
    from allauth.account.models import EmailConfirmationHMAC

    ann, client = User.objects.get(), Client()
    addresses = ann.emailaddress_set
    client.force_login(ann)
    client.post("/email/", {"action_add": "", "email": TAKEN})
    addresses.update(primary=False)
    removal = {"action_remove": "", "email": ann.email}
    assert says_taken(client.post("/email/", removal, follow=True))
    addresses.get(email=ann.email).set_as_primary()
    before = list(addresses.order_by("pk").values())
    assert says_taken(client.post("/email/", {"action_primary": "", "email": TAKEN}, follow=True))
    assert says_taken(client.patch(API + "account/email", {"email": TAKEN, "primary": True}, JSON))
    with override_settings(ACCOUNT_CHANGE_EMAIL=True):
        key = EmailConfirmationHMAC(addresses.get(email=TAKEN)).key
        assert says_taken(client.post(f"/confirm-email/{key}/"))
        assert says_taken(client.post(API + "auth/email/verify", {"key": key}, JSON))
    assert list(addresses.order_by("pk").values()) == before
    assert User.objects.get().email == "ann@example.org"
    for action in ("action_add", "action_primary"):
        client.post("/email/", {action: "", "email": "new@example.org"})


def run(held):
    urlpatterns.append(path("", include("allauth.urls")))
    urlpatterns.append(path("api/", include("allauth.headless.urls")))
    call_command("migrate", database="us", verbosity=0)
    User.objects.using("us").create(username="bob", email=TAKEN)
    with override_settings(ROOT_URLCONF=__name__):
        sign_ups()
        corrections()
        changes()
    assert "email:new@example.org" in held()
    with override_settings(ACCOUNT_ADAPTER="allauth.account.adapter.DefaultAccountAdapter"):
        assert [each.id for each in checks.run_checks() if each.is_serious()] == ["namestore.E014"]
