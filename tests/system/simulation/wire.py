"""Converts between the operations of a history and the messages and errors of the API.

It uses only the public interface: the messages of `namestore.v1`, and the errors.
"""

from dataclasses import asdict, dataclass, replace
from typing import Any

import grpc
from google.protobuf.message import Message

from namestore.api import methods
from namestore.api.methods import Method
from namestore.client.values.names import LookupResult, NameRecord, RegisterResult
from namestore.errors import (
    NameNotFound,
    NamestoreError,
    NotOwner,
    OutcomeUnknown,
    Unavailable,
)
from namestore.v1 import records_pb2
from namestore.v1 import registry_pb2 as pb
from tests.support.batches import member_requests, member_results
from tests.support.history import Ask, Operation, Said

Fields = dict[str, Any]


class StatedError(grpc.RpcError):
    """The error of a call, as a gRPC stub raises it. Without details, it is not from a server."""

    def __init__(
        self, code: grpc.StatusCode, text: str, metadata: tuple[tuple[str, Any], ...] = ()
    ) -> None:
        super().__init__(text)
        self._code, self._text, self._metadata = code, text, metadata

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return self._text

    def trailing_metadata(self) -> Any:
        return self._metadata


@dataclass(frozen=True)
class Question:
    """A request and its method."""

    method: Method
    request: Message


def question(operation: Operation) -> Question:
    """Returns the request for an operation."""
    name, owner = operation.name, operation.owner
    identity = bytes.fromhex(operation.request_id)
    match operation.ask:
        case Ask.REGISTER:
            register = pb.RegisterRequest(name=name, owner=owner, request_id=identity)
            return Question(methods.REGISTER, register)
        case Ask.RELEASE:
            release = pb.ReleaseRequest(name=name, owner=owner, request_id=identity)
            return Question(methods.METHODS[pb.ReleaseRequest], release)
        case Ask.LOOKUP:
            return Question(methods.LOOKUP, pb.LookupRequest(name=name))


def heard(answer: Message | Exception) -> Fields:
    """Converts the answer about one name to the fields of an `Operation`.

    Raises:
        NamestoreError: No caller here should get this error.
    """
    match answer:
        case pb.RegisterResponse():
            return _registered(answer)
        case pb.ReleaseResponse():
            return {"said": Said.RELEASED, "revision": answer.revision}
        case pb.LookupResponse(found=False):
            return {"said": Said.NOT_FOUND, "revision": answer.revision}
        case pb.LookupResponse():
            return {"said": Said.FOUND, "revision": answer.revision} | _holder(answer.record)
        case NamestoreError():
            return refused(answer)
    raise TypeError(f"no answer: {answer!r}")


def refused(error: NamestoreError) -> Fields:
    """Converts an error to the fields of an `Operation`. Raises unexpected errors."""
    match error:
        case OutcomeUnknown():
            return {"said": Said.UNKNOWN}
        case Unavailable():
            return {"said": Said.NOT_DONE}
        case NameNotFound():
            return {"said": Said.NOT_FOUND}
        case NotOwner():
            # The error does not name the owner. `with_owners` may find it by the revision.
            since = int(error.metadata.get("create_revision", "0"))
            return {"said": Said.NOT_OWNER, "holder_revision": since}
    raise error


def _registered(answer: pb.RegisterResponse) -> Fields:
    if answer.registered:
        # A retry may return a later revision. The record contains the revision of the change.
        return {"said": Said.GRANTED, "revision": answer.record.create_revision}
    if not answer.HasField("record"):
        return {"said": Said.NOT_DONE}  # another name of an all-or-nothing batch was refused
    return {"said": Said.TAKEN, "revision": answer.revision} | _holder(answer.record)


def _holder(record: records_pb2.NameRecord) -> Fields:
    return {"holder_owner": record.owner, "holder_revision": record.create_revision}


def register_response(result: RegisterResult) -> pb.RegisterResponse:
    """Converts a result of the client back to the node's response."""
    answer = pb.RegisterResponse(
        registered=result.registered,
        refusal=records_pb2.Refusal.Value(result.refusal.name) if result.refusal else 0,
        revision=result.revision,
        conflicts_with=result.conflicts_with or "",
        message=result.message or "",
        policy_reason=result.policy_reason or "",
        policy_details=result.policy_details
        and records_pb2.PolicyDetails(**asdict(result.policy_details)),
    )
    if result.record:
        answer.record.CopyFrom(record_message(result.record))
    if result.until is not None:
        answer.until.FromDatetime(result.until)
    return answer


def lookup_response(result: LookupResult) -> pb.LookupResponse:
    """Converts a look-up of the client back to the node's response."""
    answer = pb.LookupResponse(found=bool(result), revision=result.revision)
    if result.record is not None:
        answer.record.CopyFrom(record_message(result.record))
    if result.redirect is not None:
        answer.redirect.CopyFrom(record_message(result.redirect))
    return answer


def record_message(record: NameRecord) -> records_pb2.NameRecord:
    """Converts a record of the client back to its message."""
    message = records_pb2.NameRecord(
        name=record.name,
        display_name=record.display_name,
        owner=record.owner,
        payload=record.payload,
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        database=record.database,
        moving_from=record.moving_from,
        adopted=record.adopted,
    )
    message.create_time.FromDatetime(record.create_time)
    if record.expire_time is not None:
        message.expire_time.FromDatetime(record.expire_time)
    return message


def asked(request: Message) -> list[Operation]:
    """Converts a write to operations without an answer, one per name."""
    match request:
        case pb.RegisterManyRequest():
            return [operation for one in member_requests(request) for operation in asked(one)]
        case pb.RegisterRequest():
            ask = Ask.REGISTER
        case pb.ReleaseRequest():
            ask = Ask.RELEASE
        case _:
            raise TypeError(f"no write: {request!r}")
    identity = request.request_id.hex()
    return [Operation("again", ask, request.name, request.owner, identity, 0.0)]


LABEL = "ap"


def uses_label(asked: object) -> bool:
    """Whether a request or a command comes from `rivals`."""
    own = getattr(asked, "label", ""), getattr(asked, "database", "")
    return LABEL in (*own, *getattr(asked, "databases", ()))


def is_plain(request: Message) -> bool:
    """Whether the request only concerns names that simple callers use."""
    match request:
        case pb.RegisterManyRequest():
            return is_plain(member_requests(request)[0])
        case pb.RegisterRequest() | pb.ReleaseRequest():
            return request.name.startswith("user:")
        case _:
            return False


def heard_each(request: Message, answer: Message | Exception, count: int) -> list[Fields]:
    """Converts the answer to a write with `count` names to the fields of each operation."""
    if isinstance(answer, pb.RegisterManyResponse) and isinstance(request, pb.RegisterManyRequest):
        return [heard(result) for result in member_results(request, answer)]
    return [heard(answer)] * count


def with_owners(record: list[Operation]) -> list[Operation]:
    """Adds the owners to refusals that do not contain them, if another answer does."""
    owners: dict[int, str] = {}
    for each in record:
        if each.said is Said.GRANTED and each.revision:
            owners[each.revision] = each.owner
        elif each.holder_owner and each.holder_revision:
            owners[each.holder_revision] = each.holder_owner
    return [_with_owner(each, owners) for each in record]


def _with_owner(operation: Operation, owners: dict[int, str]) -> Operation:
    if operation.said is not Said.NOT_OWNER or operation.holder_owner:
        return operation
    # If the owner is unknown, the checks accept any owner but the caller.
    return replace(operation, holder_owner=owners.get(operation.holder_revision, ""))
