"""The errors of collections of documents. They extend the tree of `namestore.errors`."""

from collections.abc import Mapping

from namestore.contrib._claims import Swept
from namestore.contrib.reconcile import Report
from namestore.errors import ConfigError, NamestoreError, Refused


class DocumentMissing(Refused):
    """The collection has no document with the key."""


class DocumentExists(Refused):
    """A new document has the key of another one."""


class DocumentBusy(Refused):
    """Other calls changed the document during each attempt. Trying again is safe."""


class DocumentsSkipped(NamestoreError):
    """A call for a whole collection could not handle some documents. Repair them, and repeat it.

    Attributes:
        documents: What went wrong with each, by its key as text.
        result: What the call would have returned for the other documents.
    """

    documents: Mapping[str, Exception]
    result: Swept | dict[str, Report] | None


class WrongCollection(ConfigError):
    """The collection does not exist, or a stamp or a claim belongs to another one."""


class InconsistentStore(ConfigError):
    """The reads of a store of documents can miss writes that it has acknowledged."""
