"""Lets a test claim and settle in the place of a database."""

from namestore import NameStore


def identity_of(names: NameStore, label: str = "eu") -> str:
    """Returns the identity to which a label is bound. It is empty if there is none."""
    record = names.databases.get(label)
    return record.identity if record else ""
