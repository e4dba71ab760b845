"""Tests that `PgStream` stops reading the socket after a limited amount of COPY data, so that other tasks can run."""

import asyncio
import struct
from unittest.mock import Mock

from txndb.pgwire import frontend
from txndb.resources.limits import NodeLimits
from txndb.server.pg.stream import COPY_BYTES_MAX, PgStream


def test_stream_merges_copy_data_messages_and_stops_reading_when_too_many_bytes_are_queued() -> None:
    transport = Mock(get_extra_info=lambda name: None)
    stream = PgStream(NodeLimits(), Mock())

    async def connect() -> None:
        stream.connection_made(transport)

    asyncio.run(connect())
    stream.data_received(frontend.startup({"user": "root"}))
    stream.queue.clear()
    stream.trust_client()
    line, count = b"d" + struct.pack("!I", 6) + b"1\n", COPY_BYTES_MAX // 8
    stream.data_received(line * count)
    assert list(stream.queue) == [frontend.CopyData(b"1\n" * count)]
    assert not transport.pause_reading.called
    stream.data_received(line * count)
    assert transport.pause_reading.called
