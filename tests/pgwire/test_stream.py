"""`PgStream` limits how much COPY data it parses before it yields to the node's other work."""

import struct
from unittest.mock import Mock

from txndb.limits import NodeLimits
from txndb.pgwire import frontend
from txndb.server.pg.stream import COPY_BYTES_MAX, PgStream


def test_copy_data_is_merged_into_one_message_and_pauses_reading_at_the_limit() -> None:
    transport = Mock(get_extra_info=lambda name: None)
    stream = PgStream(NodeLimits(), Mock())
    stream.connection_made(transport)
    stream.data_received(frontend.startup({"user": "root"}))
    stream.queue.clear()
    stream.trust_client()
    line, count = b"d" + struct.pack("!I", 6) + b"1\n", COPY_BYTES_MAX // 8
    stream.data_received(line * count)
    assert list(stream.queue) == [frontend.CopyData(b"1\n" * count)]
    assert not transport.pause_reading.called
    stream.data_received(line * count)
    assert transport.pause_reading.called
