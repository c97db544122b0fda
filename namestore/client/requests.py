"""The requests that change one record, which `NameStore` and `names.databases` both send."""

from namestore.client.arguments import (
    checked_name,
    checked_payload,
    checked_request_id,
    checked_revision,
    checked_text,
)
from namestore.v1 import registry_pb2 as registry


def release_request(
    name: str,
    owner: str,
    mod_revision: int | None,
    request_id: str | bytes | None,
    create_revision: int | None = None,
) -> registry.ReleaseRequest:
    """Builds what `release` and `databases.release` have in common."""
    return registry.ReleaseRequest(
        name=checked_name(name),
        owner=checked_text(owner),
        request_id=checked_request_id(request_id),
        create_revision=checked_revision(create_revision),
        mod_revision=checked_revision(mod_revision, "mod_revision"),
    )


def update_request(
    name: str,
    owner: str,
    payload: bytes | None,
    new_owner: str | None,
    mod_revision: int | None,
    request_id: str | bytes | None,
    create_revision: int | None = None,
) -> registry.UpdateRequest:
    """Builds what `update` and `databases.update` have in common."""
    return registry.UpdateRequest(
        name=checked_name(name),
        owner=checked_text(owner),
        request_id=checked_request_id(request_id),
        payload=None if payload is None else checked_payload(payload),
        new_owner=None if new_owner is None else checked_text(new_owner, "new_owner"),
        create_revision=checked_revision(create_revision),
        mod_revision=checked_revision(mod_revision, "mod_revision"),
    )


def confirm_request(
    name: str, owner: str, create_revision: int | None, request_id: str | bytes | None
) -> registry.ConfirmRequest:
    """Builds what `confirm` and `databases.confirm` have in common."""
    return registry.ConfirmRequest(
        name=checked_name(name),
        owner=checked_text(owner),
        request_id=checked_request_id(request_id),
        create_revision=checked_revision(create_revision),
    )
