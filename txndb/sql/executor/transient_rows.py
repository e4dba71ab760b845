"""Images of the rows that a transaction inserts into a published table and deletes again (rule X11).

Only a tombstone is stored for such a row, yet consumers need it, for example as an event in an outbox table. So the
transaction also writes an image of the row under a hidden index of the table.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import TRANSIENT_INDEX_ID, index_prefix, prefix_end


class TransientRow(msgspec.Struct, frozen=True, array_like=True):
    key: bytes
    """The row's key in the primary index."""
    value: bytes
    """The stored row, as it was when it was deleted."""
    unique_keys: list[bytes]
    """The keys that it claimed in the unique secondary indexes."""


_DECODER: Final = msgspec.msgpack.Decoder(TransientRow)


def transient_span(table_id: int) -> tuple[bytes, bytes]:
    """Return the span of a table's images. A transaction's keys sort in the order of its deletions."""
    prefix = index_prefix(table_id, TRANSIENT_INDEX_ID)
    return prefix, prefix_end(prefix)


def decode_transient(value: bytes) -> TransientRow:
    return _DECODER.decode(value)
