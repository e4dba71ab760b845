"""The messages that travel inside CopyData on a replication connection.

See the PostgreSQL 15 documentation, 55.4 "Streaming Replication Protocol". Times are in microseconds since 2000-01-01.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from txndb.exceptions import ProtocolError

COPY_BOTH_RESPONSE: Final = b"W\x00\x00\x00\x07\x00\x00\x00"

_XLOG_DATA: Final = struct.Struct("!cQQq")
_KEEPALIVE: Final = struct.Struct("!cQq?")
_STATUS_UPDATE: Final = struct.Struct("!cQQQq?")
_HOT_STANDBY_FEEDBACK_BYTES: Final = 25


class XLogData(NamedTuple):
    """One message of an output plugin."""

    lsn: int
    sent_us: int
    payload: bytes

    def encode(self) -> bytes:
        return _XLOG_DATA.pack(b"w", self.lsn, self.lsn, self.sent_us) + self.payload


class Keepalive(NamedTuple):
    """The publisher's statement that it has sent all commits below `lsn`."""

    lsn: int
    sent_us: int
    wants_reply: bool

    def encode(self) -> bytes:
        return _KEEPALIVE.pack(b"k", *self)


class StatusUpdate(NamedTuple):
    """A consumer's progress. The slot may discard the commits below `flushed_lsn`."""

    written_lsn: int
    flushed_lsn: int
    applied_lsn: int
    sent_us: int
    wants_reply: bool

    def encode(self) -> bytes:
        return _STATUS_UPDATE.pack(b"r", *self)


def parse_publisher_message(data: bytes) -> XLogData | Keepalive:
    if data.startswith(b"w") and len(data) >= _XLOG_DATA.size:
        _, lsn, _, sent_us = _XLOG_DATA.unpack_from(data)
        return XLogData(lsn, sent_us, data[_XLOG_DATA.size :])
    if data.startswith(b"k") and len(data) == _KEEPALIVE.size:
        return Keepalive(*_KEEPALIVE.unpack(data)[1:])
    raise _invalid_message(data)


def parse_consumer_message(data: bytes) -> StatusUpdate | None:
    """Parse a consumer's message. Return None for hot standby feedback, which means nothing to a logical slot."""
    if data.startswith(b"r") and len(data) == _STATUS_UPDATE.size:
        return StatusUpdate(*_STATUS_UPDATE.unpack(data)[1:])
    if data.startswith(b"h") and len(data) == _HOT_STANDBY_FEEDBACK_BYTES:
        return None
    raise _invalid_message(data)


def _invalid_message(data: bytes) -> ProtocolError:
    return ProtocolError(f"invalid replication message of type 0x{data[:1].hex()} and length {len(data)}")
