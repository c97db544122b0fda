"""What the protocol for documents and the store for MongoDB share."""

import inspect
from collections.abc import Awaitable, Mapping
from itertools import islice
from typing import Any, NamedTuple, cast

from namestore.contrib._claims import Swept
from namestore.contrib.documents._errors import DocumentsSkipped
from namestore.contrib.reconcile import Report

Document = Mapping[str, Any]

STAMP = "namestore_stamp"


class StoredField(NamedTuple):
    """A field that has names, with the label and the namespace under which it registers them."""

    label: str
    namespace: str
    path: str


def skipped_error(
    documents: Mapping[str, Exception], result: Swept | dict[str, Report] | None = None
) -> DocumentsSkipped:
    """Returns the error that names documents which a call could not handle."""
    named = [f"{key} ({error})" for key, error in islice(documents.items(), 3)]
    more = f", and {len(documents) - 3} more" if len(documents) > 3 else ""
    error = DocumentsSkipped(
        f"skipped these documents: {', '.join(named)}{more}; repeat the call, and repair a "
        "document whose error remains"
    )
    error.documents, error.result = documents, result
    return error


async def resolved[T](result: T | Awaitable[T]) -> T:
    """Returns the result of a call to a blocking client, or awaits that of its asyncio twin."""
    return cast("T", await result if inspect.isawaitable(result) else result)
