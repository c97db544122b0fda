"""The HTTP/2 client sends no data on a stream that it has reset (RFC 9113, section 5.1)."""

from unittest.mock import Mock

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, StreamReset

from namestore.api.methods import METHODS
from namestore.client.transport.http2 import Http2Connection, Http2Network
from namestore.v1.registry_pb2 import RegisterRequest


async def test_buffered_data_precedes_the_reset() -> None:
    """The node makes room for more of a large request, and refuses it, both in one packet."""
    sent, node = bytearray(), H2Connection(H2Configuration(client_side=False))
    client = Http2Connection("n1:7101", Http2Network(), "")
    client.connection_made(Mock(write=sent.extend, get_extra_info=Mock(return_value=None)))
    client.begin(METHODS[RegisterRequest], Mock()).send(RegisterRequest(payload=bytes(200_000)))
    node.initiate_connection()
    node.receive_data(bytes(sent))
    sent.clear()

    for stream in (None, 1):
        node.increment_flow_control_window(5000, stream)
    node.send_headers(1, [(":status", "200"), ("grpc-status", "16")], end_stream=True)
    client.data_received(node.data_to_send())

    events = [type(event) for event in node.receive_data(bytes(sent))]
    of_the_call = [each for each in events if each in (DataReceived, StreamReset)]
    assert of_the_call == [DataReceived, StreamReset]
