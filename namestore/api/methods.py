"""The table of rpcs: what clients and servers must both know about each one.

Most properties come from the protos. The others are in the sets below. The rights that an rpc needs
are in `server/access/rules.py`, and its HTTP path is in `server/http/operations.py`.
"""

import re
from collections.abc import MutableSequence
from dataclasses import dataclass

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.descriptor_pb2 import MethodOptions
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from namestore.v1 import (
    claims_pb2,
    cluster_pb2,
    databases_pb2,
    namespaces_pb2,
    registry_pb2,
    session_pb2,
)

_PROTOS = registry_pb2, claims_pb2, databases_pb2, cluster_pb2, namespaces_pb2, session_pb2
_NEEDS_CLUSTER = {"AddMember", "RemoveMember", "TransferLeadership"}
_PATIENT = {*_NEEDS_CLUSTER, "PutNamespace", "Erase"}
_SMALL_ANSWER = {
    "Register",
    "RegisterSlug",
    "Lookup",
    "Release",
    "Update",
    "Confirm",
    "Rename",
    "Claim",
    "Status",
}


@dataclass(frozen=True, slots=True)
class Method:
    """An rpc.

    Attributes:
        name: The name without its service, such as `RegisterMany`.
        service: The full name of its service, such as `namestore.v1.NameRegistry`.
        path: The HTTP/2 path.
        call: The method of `Node` that answers it, such as `register_many`. If the rpc is batched,
            its field in a session has this name too.
        request_type: The type of each request.
        response_type: The type of each answer.
        writes: True if it can change the registry or the cluster. Other rpcs have
            `idempotency_level = NO_SIDE_EFFECTS` in the proto.
        records_caller: True if the caller's name is stored with the change.
        streams: True if it has any number of answers.
        batched: True if a `Session` stream can carry it. The client uses one for small calls.
        lists: The repeated fields of its request.
        patient: True if it can take longer than `request_timeout_ms`. The server allows the
            caller's whole deadline, and the client does not try another endpoint meanwhile.
        small_answer: True if its answer is always small, so that the server can send it without
            a time limit for the caller to read it.
        needs_cluster: True if an embedded registry refuses it.
        retry_advice: Part of the error message if the outcome is unknown.
    """

    name: str
    service: str
    path: str
    call: str
    request_type: type[Message]
    response_type: type[Message]
    writes: bool
    records_caller: bool
    streams: bool
    batched: bool
    lists: tuple[str, ...]
    patient: bool
    small_answer: bool
    needs_cluster: bool
    retry_advice: str

    def names_in(self, request: object) -> int:
        """Returns the size of a request: the names or ids in its lists, and at least 1."""
        count = 0
        for field in self.lists:
            count += len(getattr(request, field))
        for other in getattr(request, "others", ()):
            count += len(other.names)
        return count or 1


def _lists_of(request: Message) -> tuple[str, ...]:
    # No attribute of a descriptor says this in all supported versions of protobuf.
    fields = [name for name in request.DESCRIPTOR.fields_by_name if name != "owners"]  # a column
    return tuple(name for name in fields if isinstance(getattr(request, name), MutableSequence))


def _method(rpc: MethodDescriptor) -> Method:
    service = rpc.containing_service
    call = re.sub(r"(?<=.)(?=[A-Z])", "_", rpc.name).lower()
    writes = rpc.GetOptions().idempotency_level != MethodOptions.NO_SIDE_EFFECTS
    # Changes of the cluster have no request id and no history: they describe the wanted state.
    is_of_cluster = service.name == "Cluster"
    return Method(
        name=rpc.name,
        service=service.full_name,
        path=f"/{service.full_name}/{rpc.name}",
        call=call,
        request_type=GetMessageClass(rpc.input_type),
        response_type=GetMessageClass(rpc.output_type),
        writes=writes,
        records_caller=writes and not is_of_cluster,
        streams=rpc.server_streaming,
        batched=call in session_pb2.SessionResponse.Answer.DESCRIPTOR.fields_by_name,
        lists=_lists_of(GetMessageClass(rpc.input_type)()),
        patient=rpc.name in _PATIENT,
        small_answer=rpc.name in _SMALL_ANSWER,
        needs_cluster=rpc.name in _NEEDS_CLUSTER,
        retry_advice="retry with the same request_id"
        if "request_id" in rpc.input_type.fields_by_name and not is_of_cluster
        else "repeat the call",
    )


# All rpcs, by name.
BY_NAME: dict[str, Method] = {
    rpc.name: _method(rpc)
    for module in _PROTOS
    for service in module.DESCRIPTOR.services_by_name.values()
    for rpc in service.methods
}
# All rpcs, by the type of their request. Invariant: no two rpcs share that type.
METHODS = {method.request_type: method for method in BY_NAME.values()}
# The full names of all services.
SERVICES = tuple(dict.fromkeys(method.service for method in BY_NAME.values()))

# The rpcs that have their own code in the client or the server.
REGISTER = METHODS[registry_pb2.RegisterRequest]
REGISTER_MANY = METHODS[registry_pb2.RegisterManyRequest]
LOOKUP = METHODS[registry_pb2.LookupRequest]
LOOKUP_MANY = METHODS[registry_pb2.LookupManyRequest]
SETTLE = METHODS[claims_pb2.SettleRequest]
SESSION = METHODS[session_pb2.SessionRequest]
EXPORT = METHODS[registry_pb2.ExportRequest]
WATCH = METHODS[registry_pb2.WatchRequest]
STATUS = METHODS[cluster_pb2.StatusRequest]
