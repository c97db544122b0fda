"""What the agent writes to a trigger's connection."""

from unittest.mock import Mock

from namestore.contrib.protect.wire import TriggerConnection


def test_an_answer_is_one_write() -> None:
    """With TLS, each write is a record, and the trigger sleeps after reading one."""
    writer = Mock(is_closing=lambda: False)
    TriggerConnection(Mock(), writer).answer(b"{}")
    ((written,),) = (call.args for call in writer.write.call_args_list)
    assert b"{}" in written
    assert written.endswith(b"Z\0\0\0\5I"), "it ends with ReadyForQuery"
