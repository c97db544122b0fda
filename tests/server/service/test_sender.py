"""A right that the code forgets to pass is an error, and never means "allowed"."""

from inspect import Parameter, signature

import pytest

from namestore.server.access.rules import RULES
from namestore.server.config import dev_config
from namestore.server.rpc.write_requests import adopt_command
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.node import Node
from namestore.server.service.read_path import list_page
from namestore.server.service.sender import CALLS_WITH_SENDER, Sender


def test_each_call_that_takes_a_sender_requires_it_and_gets_it(fake):
    """Calls are found by their names, so mypy cannot check this."""
    node = Node(fake, dev_config("unused"), "dev")
    senders = {call: signature(getattr(node, call)).parameters.get("sender") for call in RULES}
    defaults = {call: sender.default for call, sender in senders.items() if sender}
    assert defaults == dict.fromkeys(CALLS_WITH_SENDER, Parameter.empty)


@pytest.mark.parametrize("receiver", (Sender, ErasedPerson, list_page, adopt_command))
def test_no_right_has_a_default(receiver):
    parameters = signature(receiver).parameters
    defaults = {parameters[name].default for name in parameters.keys() & Sender.__struct_fields__}
    assert defaults == {Parameter.empty}
