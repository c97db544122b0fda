"""The caller of one call, with the rights that only the node can check.

Access control refuses most forbidden calls by their request alone. Other rights depend on the
state: a caller may release user:alice only if it has the right for the database that has her row.
So `GuardedNode` passes these rights to the node, as a `Sender`.

Invariant: no field of `Sender` and no parameter that takes a right has a default. So a forgotten
right is an error, and never means "allowed".
"""

from collections.abc import Callable, Collection

from msgspec import Struct
from msgspec.structs import replace

from namestore.api.methods import METHODS
from namestore.server.core.commands import ALL_RIGHTS, Command, Reach, Register

# The calls of `Node` that take a `Sender`. A call that is missing here fails with a `TypeError`.
CALLS_WITH_SENDER = frozenset(
    {method.call for method in METHODS.values() if method.records_caller}
    | {"check", "list", "lookup_many"}
) - {"register_slug", "session"}  # these only make other calls


class Sender(Struct, frozen=True, kw_only=True):
    """The caller of one call.

    Attributes:
        name: It is stored with the caller's changes. Empty: unknown.
        account: The name under which the node paces the caller's large reads.
        reach: The rights that the state machine checks.
        may_repair: Whether a closed cluster accepts this request as a repair.
        no_override: The positions of the names in an Adopt request for which the caller lacks the
            right `override`.
        may_list: Returns whether the caller may list a stored form of a List request's prefix.
        may_read: Returns whether the caller may read the history of a name.
    """

    name: str
    account: str
    reach: Reach
    may_repair: bool
    no_override: Collection[int]
    may_list: Callable[[str], bool]
    may_read: Callable[[str], bool]

    def signed[C: Command](self, command: C) -> C:
        """Returns the command with this name, and with this reach if it has that field."""
        if hasattr(command, "reach") and self.reach != ALL_RIGHTS:
            command = replace(command, reach=self.reach)
        return sent_by(command, self.name)


def sent_by[C: Command](command: C, caller: str) -> C:
    """Returns the command with its caller's name, which is stored with the change.

    It adds no rights. For a command with the field `reach`, use `Sender.signed`.
    """
    if not caller:
        return command
    return replace(command, by=(caller,) if isinstance(command, Register) else caller)


# The caller of a node without access control.
ANYONE = Sender(
    name="",
    account="",
    reach=ALL_RIGHTS,
    may_repair=True,
    no_override=(),
    may_list=lambda _prefix: True,
    may_read=lambda _name: True,
)
