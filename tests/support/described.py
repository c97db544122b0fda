"""Holds real calls over HTTP to /openapi.json: every answer, and the requests that succeeded."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from typing import Any
from urllib.parse import unquote

import pytest
from jsonschema import Draft202012Validator
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from namestore.server.http.openapi import document

# Validation is slow. Longer answers only repeat what shorter ones contain.
_ANSWER_BYTES_MAX = 100_000


@dataclass
class _Call:
    verb: str
    path: str
    request: bytearray = field(default_factory=bytearray)
    status: int = 0
    headers: Headers = field(default_factory=Headers)
    answer: bytearray = field(default_factory=bytearray)


_calls: list[_Call] = []


def recording(application: ASGIApp) -> ASGIApp:
    """Returns an application whose calls `calls_match_the_document` checks."""

    async def recorded(scope: Scope, receive: Receive, send: Send) -> None:
        call = _Call(scope["method"].lower(), scope["raw_path"].decode("latin-1"))

        async def received() -> Message:
            message = await receive()
            call.request += message.get("body", b"")
            return message

        async def sent(message: Message) -> None:
            if message["type"] == "http.response.start":
                call.status, call.headers = message["status"], Headers(raw=message["headers"])
                _calls.append(call)
            elif len(call.answer) <= _ANSWER_BYTES_MAX:
                call.answer += message["body"]
            await send(message)

        await application(scope, received, sent)

    return recorded


@pytest.fixture(autouse=True)
def calls_match_the_document() -> Iterator[None]:
    yield
    while _calls:
        call = _calls.pop()
        for path, operations in _document()["paths"].items():
            found = re.fullmatch(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", path), call.path)
            if found and call.verb in operations and 0 < len(call.answer) <= _ANSWER_BYTES_MAX:
                _check(call, operations[call.verb], found.groupdict())


@cache
def _document() -> dict[str, Any]:
    """Returns the document with closed schemas, so that a field that it lacks is a fault."""
    described = document()
    for schema in described["components"]["schemas"].values():
        schema["additionalProperties"] = False
    return described


def _check(call: _Call, operation: dict[str, Any], in_path: dict[str, str]) -> None:
    response = operation["responses"][str(call.status) if call.status < 400 else "default"]
    for name, header in response["headers"].items():
        assert name in call.headers or not header.get("required"), (call, name)
    schema = response["content"][call.headers["Content-Type"].partition(";")[0]]["schema"]
    if call.headers["Content-Type"].startswith("text/event-stream"):
        for data in re.findall(b"^data: (.*)$", bytes(call.answer), re.MULTILINE):
            _validate(json.loads(data), schema["properties"]["data"]["contentSchema"])
    else:
        _validate(json.loads(call.answer), schema)
    if call.status < 400:
        for parameter in operation["parameters"]:
            if parameter["in"] == "path":
                _validate(unquote(in_path[parameter["name"]]), parameter["schema"])
        if body := operation.get("requestBody"):
            _validate(json.loads(call.request), body["content"]["application/json"]["schema"])


def _validate(value: Any, schema: dict[str, Any]) -> None:
    Draft202012Validator({**schema, "components": _document()["components"]}).validate(value)
