"""The gRPC methods that the client calls, with their properties for retries.

They come from the protos. Reads are the methods with `idempotency_level = NO_SIDE_EFFECTS`.
"""

from __future__ import annotations

from dataclasses import dataclass

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.descriptor_pb2 import MethodOptions
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from namestore.v1 import cluster_pb2, namespaces_pb2, registry_pb2


@dataclass(frozen=True, slots=True)
class Method:
    """A gRPC method.

    Attributes:
        name: The name without its service.
        path: The HTTP path.
        response_type: The type of each answer.
        writes: True if it can change the registry or the cluster.
        streams: True if it has any number of answers.
        retry_advice: Part of the error message if the outcome is unknown.
        patient: True if it can take minutes. The client does not try another endpoint meanwhile.
        batched: True if the client sends it over the `Session` stream.
    """

    name: str
    path: str
    response_type: type[Message]
    writes: bool
    streams: bool
    retry_advice: str
    patient: bool
    batched: bool


_PATIENT = ("PutNamespace", "AddMember", "RemoveMember", "TransferLeadership")
_BATCHED = ("Register", "Lookup", "Release", "Update", "Confirm", "Rename")


def _method(rpc: MethodDescriptor) -> Method:
    service = rpc.containing_service
    return Method(
        rpc.name,
        f"/{service.full_name}/{rpc.name}",
        GetMessageClass(rpc.output_type),
        rpc.GetOptions().idempotency_level != MethodOptions.NO_SIDE_EFFECTS,
        rpc.server_streaming,
        # Changes of the cluster have no request id, because they describe the wanted state.
        "ask again to learn" if service.name == "Cluster" else "retry with the same request_id",
        rpc.name in _PATIENT,
        rpc.name in _BATCHED,
    )


# All methods, by the type of their request. Invariant: no two rpcs share that type.
METHODS: dict[type[Message], Method] = {
    GetMessageClass(rpc.input_type): _method(rpc)
    for module in (registry_pb2, cluster_pb2, namespaces_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for rpc in service.methods
}

# The methods that have their own code in the client.
REGISTER = METHODS[registry_pb2.RegisterRequest]
REGISTER_MANY = METHODS[registry_pb2.RegisterManyRequest]
LOOKUP = METHODS[registry_pb2.LookupRequest]
LOOKUP_MANY = METHODS[registry_pb2.LookupManyRequest]
SESSION = METHODS[registry_pb2.SessionRequest]
EXPORT = METHODS[registry_pb2.ExportRequest]
WATCH = METHODS[registry_pb2.WatchRequest]
STATUS = METHODS[cluster_pb2.StatusRequest]
BACKUP = METHODS[cluster_pb2.BackupRequest]
