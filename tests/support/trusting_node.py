"""A node for tests that call it directly, and are not about rights."""

from functools import partial

from namestore.server.service.node import Node
from namestore.server.service.sender import ANYONE, CALLS_WITH_SENDER


class TrustingNode(Node):
    """A `Node` whose calls have every right, unless they get the keyword `sender`."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        for call in CALLS_WITH_SENDER:
            setattr(self, call, partial(getattr(self, call), sender=ANYONE))
