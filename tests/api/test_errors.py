"""Errors through the wire and back."""

import grpc
import pytest

from namestore import errors
from namestore.api.errors import (
    DETAILS_KEY,
    STATUS_OF_ERROR,
    Code,
    call_error,
    error_from_call_error,
    error_from_details,
    rich_status,
    status_code,
)
from namestore.client.transport.http2 import failure_from
from namestore.server.core import errors as node_errors
from namestore.v1 import registry_pb2 as pb
from namestore.v1 import session_pb2


def tree(root: type[errors.NamestoreError]) -> list[type[errors.NamestoreError]]:
    """The public errors and those of a node; what a tool adds for itself never travels."""
    modules = (errors.__name__, node_errors.__name__)
    children = [each for each in root.__subclasses__() if each.__module__ in modules]
    return [root, *(found for child in children for found in tree(child))]


def read(error: errors.NamestoreError, code: int | None = None) -> errors.NamestoreError | None:
    """What a client reads, possibly under another status code."""
    details = rich_status(error).SerializeToString()
    return error_from_details(details, code or status_code(error), "the channel's text")


def test_status_codes_match_grpc() -> None:
    assert {code.name: code.value for code in Code} == {
        code.name: code.value[0] for code in grpc.StatusCode
    }


@pytest.mark.parametrize("kind", tree(errors.NamestoreError))
def test_every_error_survives_the_wire(kind: type[errors.NamestoreError]) -> None:
    error = kind("words", field="x")
    item = session_pb2.CallError.FromString(call_error(error).SerializeToString())
    for received in (read(error), error_from_call_error(item)):
        assert received is not None
        assert type(received) is (kind if kind.REASON else errors.OutcomeUnknown)
        assert (received.message, received.metadata) == ("words", {"field": "x"})
    assert item.code == rich_status(error).code


def test_every_reason_is_in_the_table_and_in_the_contract() -> None:
    """The table, the exception tree and the contract's list agree."""
    with_reason = {kind for kind in tree(errors.NamestoreError) if kind.REASON}
    assert with_reason == set(STATUS_OF_ERROR)
    declared = {name.removeprefix("ERROR_REASON_") for name in pb.ErrorReason.keys()}  # noqa: SIM118  # no dict
    assert {kind.REASON for kind in with_reason} == declared - {"UNSPECIFIED"}


def test_foreign_or_damaged_error_details_are_ignored() -> None:
    foreign = rich_status(errors.NoQuorum("x"))
    foreign.details[0].value = foreign.details[0].value.replace(b"namestore", b"elsewhere")
    for details in (b"\xff\xff", foreign.SerializeToString()):
        assert error_from_details(details, Code.UNAVAILABLE, "x") is None
        headers = {":status": "200", "grpc-status": "14", DETAILS_KEY: details}
        assert not isinstance(failure_from("n1", headers), errors.NamestoreError)


@pytest.mark.parametrize(
    ("code", "kind"),
    (
        (Code.UNAVAILABLE, errors.Unavailable),
        (Code.RESOURCE_EXHAUSTED, errors.Unavailable),
        (Code.FAILED_PRECONDITION, errors.Refused),
        (Code.INVALID_ARGUMENT, errors.InvalidRequest),
        (Code.ABORTED, errors.OutcomeUnknown),
        (Code.INTERNAL, errors.OutcomeUnknown),
        (99, errors.OutcomeUnknown),
    ),
)
def test_an_unknown_reason_is_classified_by_its_status(
    code: int, kind: type[errors.NamestoreError]
) -> None:
    """An unknown reason of our domain still answers whether it happened."""
    item = session_pb2.CallError(code=code, reason="OF_A_LATER_VERSION", message="no")
    assert type(error_from_call_error(item)) is kind


def test_a_long_text_is_cut() -> None:
    """Trailing metadata is limited, and an oversized error would be lost."""
    status = rich_status(errors.InvalidName("x" * 100_000))
    assert len(status.SerializeToString()) < 2_000


def test_a_text_has_no_whitespace_around_it() -> None:
    """It becomes a header, and clients end a connection whose headers break HTTP/2."""
    assert rich_status(errors.Unauthenticated("no: ")).message == "no:"
