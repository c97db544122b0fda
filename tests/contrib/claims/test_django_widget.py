"""The widget of the live check, in Chromium."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
from django.contrib.staticfiles.handlers import StaticFilesHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler
from django.db import connections
from django.forms import modelform_factory
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path, reverse_lazy

from namestore.contrib.django import views
from namestore.contrib.django.forms import NameInput
from namestore.policy import PRESETS
from namestore.testing import registry
from tests.contrib.claims import django_site
from tests.contrib.claims.django_site.models import User

UserForm = modelform_factory(
    User, fields=["username", "bio"], widgets={"username": NameInput(reverse_lazy("check"))}
)


def form_page(request: Any) -> HttpResponse:
    form = UserForm(request.GET or None)
    page = f"<!doctype html><link rel=icon href=/>{form.media}<form>{form}<button>Save</button>"
    policy = "default-src 'self'; require-trusted-types-for 'script'"
    return HttpResponse(page, headers={"Content-Security-Policy": policy})


class Urls:
    urlpatterns = (
        path("", form_page),
        path("check/", views.LiveCheckView.as_view(model=User, field="username"), name="check"),
    )


@pytest.fixture(scope="module", autouse=True)
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a server for `Urls`."""
    django_site.connect("default", f"sqlite:///{tmp_path_factory.mktemp('site')}/db")
    django_site.create_tables("default")
    connections.close_all()
    with (
        registry() as names,
        override_settings(ROOT_URLCONF=Urls, STATIC_URL="/static/", ALLOWED_HOSTS=["127.0.0.1"]),
        ThreadedWSGIServer(("127.0.0.1", 0), WSGIRequestHandler) as server,
    ):
        names.put_namespace("user", PRESETS["username"])
        assert names.register("user:paypal", owner="in another region")
        server.set_app(StaticFilesHandler(WSGIHandler()))
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def page(browser: Any, site: str) -> Iterator[Any]:
    """A page that must not break its policy."""
    problems: list[Any] = []
    with browser.new_page(base_url=site) as page:
        page.on("pageerror", lambda error: problems.append(error))
        page.on("console", lambda line: "Content Security" in line.text and problems.append(line))
        yield page
    assert problems == []


def says(page: Any, text: str) -> None:
    page.get_by_role("status").filter(has_text=text).wait_for()


@pytest.mark.full
def test_the_widget_works_by_keyboard_under_a_strict_policy(page: Any) -> None:
    page.goto("/?username=support")
    field = page.get_by_label("Username")
    assert page.locator(".errorlist").inner_text() == "This name is reserved."
    page.keyboard.press("Tab")  # which selects the text
    page.keyboard.type("paypal")
    says(page, "already taken")
    assert (field.get_attribute("aria-invalid"), page.locator(".errorlist").count()) == ("true", 0)
    status = page.get_by_role("status")
    assert status.get_attribute("id") in field.get_attribute("aria-describedby").split()
    assert status.evaluate("each => getComputedStyle(each).display") == "block"
    buttons = page.get_by_role("group", name="These names are available").get_by_role("button")
    assert buttons.all_inner_texts() == ["paypal2", "paypal3", "paypal4"]
    for key in ("Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    says(page, "This name is available.")
    assert (field.input_value(), field.get_attribute("aria-invalid")) == ("paypal3", "false")
    assert field.evaluate("each => each === document.activeElement")
    assert (buttons.count(), page.url.endswith("support")) == (0, True)


def test_the_widget_shows_only_the_answer_for_the_present_value(page: Any) -> None:
    page.goto("/")
    field, held = page.get_by_label("Username"), []
    page.route("**/check/?name=alice", lambda route: held.append(route))
    page.route("**/check/?name=offline", lambda route: route.abort())
    with page.expect_request("**/check/?name=alice") as slow:
        field.fill("alice")
    field.fill("paypal")
    says(page, "already taken")
    assert slow.value.failure  # the widget has cancelled it
    held[0].fulfill(json={"available": True, "message": "Too late."})
    page.evaluate("fetch('/').then(answer => answer.text())")
    assert page.get_by_role("status").inner_text() == "This name is already taken."
    field.fill("alice")  # its answer never comes
    assert page.locator(".namestore-check").inner_text().strip() == ""
    field.fill("offline")
    says(page, "cannot be checked now")
    assert field.get_attribute("aria-invalid") == "false"
