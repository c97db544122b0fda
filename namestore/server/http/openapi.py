"""/openapi.json: describes the HTTP API, from the table of operations and the proto.

The schemas follow from protobuf's descriptors and its JSON mapping
(https://protobuf.dev/programming-guides/json). Only the format of names is defined here.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from functools import cache
from http import HTTPStatus
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from namestore import __version__
from namestore.core.names import NAMESPACE
from namestore.server.http import problems
from namestore.server.http.calls import KEY_CHARS_MAX, KEY_HEADER
from namestore.server.http.operations import OPERATIONS, WATCH, Operation

_Schema = dict[str, Any]

_TEXT: _Schema = {"type": "string"}
_NAMESPACE: _Schema = {"type": "string", "pattern": f"^{NAMESPACE.pattern}$"}
_NAME: _Schema = {"type": "string", "pattern": f"^{NAMESPACE.pattern}:.+$"}
_BASE64 = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$"
_WELL_KNOWN: dict[str, _Schema] = {
    "google.protobuf.Timestamp": {"type": "string", "format": "date-time"},
    "google.protobuf.Duration": {"type": "string", "pattern": r"^[0-9]{1,9}(\.[0-9]{1,9})?s$"},
}
_SCALARS: dict[int, _Schema] = {
    FieldDescriptor.TYPE_BOOL: {"type": "boolean"},
    FieldDescriptor.TYPE_BYTES: {"type": "string", "contentEncoding": "base64", "pattern": _BASE64},
    FieldDescriptor.TYPE_DOUBLE: {"type": "number"},
    FieldDescriptor.TYPE_STRING: _TEXT,
    FieldDescriptor.TYPE_UINT32: {"type": "integer", "minimum": 0, "maximum": 2**32 - 1},
    # JavaScript has no 64-bit integers.
    FieldDescriptor.TYPE_UINT64: {"type": "string", "pattern": "^[0-9]{1,19}$"},
}
_PROBLEM: _Schema = {
    "type": "object",
    "description": "RFC 9457. A refusal also has the fields of the corresponding gRPC response.",
    "properties": {
        "title": _TEXT,
        "status": {"type": "integer"},
        "detail": _TEXT,
        "reason": _TEXT,
        "retry": {"enum": [problems.SAFE, problems.SAME_ID, problems.NEVER]},
    },
    "required": ["title", "status", "detail", "reason", "retry"],
}


def routes() -> list[BaseRoute]:
    """Returns the route. Anyone may read the description."""

    async def openapi(request: Request) -> Response:
        del request
        return Response(_text(), media_type="application/json")

    return [Route("/openapi.json", openapi)]


@cache
def _text() -> str:
    return json.dumps(document())


def document() -> dict[str, Any]:
    """Returns the description as an OpenAPI 3.1 document."""
    schemas: dict[str, _Schema] = {"Problem": _PROBLEM}
    paths: dict[str, dict[str, Any]] = {}
    for operation in OPERATIONS:
        described = _operation(operation, schemas)
        paths.setdefault(operation.path, {})[operation.verb.lower()] = described
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "namestore",
            "version": __version__,
            "description": "A registry of unique names. docs/guides/http.md shows how to use it.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        # The node's configuration decides whether callers need a token.
        "security": [{"token": []}, {}],
    }


def _operation(operation: Operation, schemas: dict[str, _Schema]) -> dict[str, Any]:
    request: Any = operation.method.request_type.DESCRIPTOR
    answer: Any = operation.method.response_type.DESCRIPTOR
    if operation.response_body:
        answer = answer.fields_by_name[operation.response_body].message_type
    described: dict[str, Any] = {
        "operationId": operation.name or operation.rpc,
        "summary": operation.summary,
        "parameters": _parameters(operation, schemas),
        "responses": {
            str(int(operation.status)): {
                "description": HTTPStatus(operation.status).phrase,
                "content": {operation.media_type: {"schema": _answer(operation, answer, schemas)}},
            },
            "default": {
                "description": "An error or a refusal",
                "content": {
                    problems.MEDIA_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}
                },
            },
        },
    }
    if operation.body:
        if operation.body != "*":
            request = request.fields_by_name[operation.body].message_type
        without = {"request_id", *operation.in_path, *operation.left_out}
        described["requestBody"] = {
            "required": True,
            "content": {"application/json": {"schema": _object(request, schemas, without)}},
        }
    return described


def _answer(operation: Operation, answer: Descriptor, schemas: dict[str, _Schema]) -> _Schema:
    """Returns the schema of an answer; for the feed, that of each server-sent event."""
    described = _reference(answer, schemas)
    if operation is not WATCH:
        return described
    content = {"anyOf": [described, {"$ref": "#/components/schemas/Problem"}]}
    data = {**_TEXT, "contentMediaType": "application/json", "contentSchema": content}
    return {"type": "object", "properties": {"id": _TEXT, "event": _TEXT, "data": data}}


def _parameters(operation: Operation, schemas: dict[str, _Schema]) -> list[dict[str, Any]]:
    named = _NAMESPACE if operation.path.startswith("/v1/namespaces/") else _NAME
    found = [_parameter("path", name, named) for name in operation.in_path]
    for field in operation.in_query.values():
        schema = _field(field, schemas)
        if "enum" in schema:
            schema = {**schema, "enum": [name.lower() for name in schema["enum"]]}
        found.append(_parameter("query", field.name, schema))
    found += [_parameter("query", name, dict(s)) for name, s in operation.parameters.items()]
    seconds = {"type": "number", "exclusiveMinimum": 0}
    found.append(_parameter("query", "timeout", seconds, "Seconds that the call may take."))
    if operation.method.writes:
        key = {"type": "string", "minLength": 1, "maxLength": KEY_CHARS_MAX}
        found.append(_parameter("header", KEY_HEADER, key, "The same for all retries of a call."))
    if operation is WATCH:
        last = _SCALARS[FieldDescriptor.TYPE_UINT64]
        found.append(_parameter("header", "Last-Event-ID", last, "Continues after this event."))
    return found


def _parameter(place: str, name: str, schema: _Schema, description: str = "") -> dict[str, Any]:
    described = {"name": name, "in": place, "required": place == "path", "schema": schema}
    return {**described, "description": description} if description else described


# -- schemas --------------------------------------------------------------------------------------


def _reference(message: Descriptor, schemas: dict[str, _Schema]) -> _Schema:
    """Returns a reference to the schema of a message, and adds the schema if it is missing."""
    if message.full_name in _WELL_KNOWN:
        return _WELL_KNOWN[message.full_name]
    name = message.full_name.removeprefix(f"{message.file.package}.")
    if name not in schemas:
        schemas[name] = {}  # messages can contain themselves
        schemas[name] = _object(message, schemas)
    return {"$ref": f"#/components/schemas/{name}"}


def _object(
    message: Descriptor, schemas: dict[str, _Schema], without: Collection[str] = ()
) -> _Schema:
    fields = [field for field in message.fields if field.name not in without]
    return {
        "type": "object",
        "properties": {field.json_name: _field(field, schemas) for field in fields},
        "additionalProperties": False,
    }


def _field(field: Any, schemas: dict[str, _Schema]) -> _Schema:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        schema = _reference(field.message_type, schemas)
    elif field.type == FieldDescriptor.TYPE_ENUM:
        schema = {"type": "string", "enum": [value.name for value in field.enum_type.values]}
    else:
        schema = _SCALARS[field.type]
    # Older versions of protobuf have no `is_repeated`.
    return {"type": "array", "items": schema} if field.default_value == [] else schema
