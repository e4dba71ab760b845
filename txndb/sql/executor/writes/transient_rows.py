"""Images of the rows that a transaction inserts into a published table and deletes again (rule X11).

Only a tombstone is stored for such a row, yet consumers need it, for example as an event in an outbox table. So the
transaction also writes an image of the row under a hidden index of the table. Garbage collection removes the image
when it would remove a version that was overwritten at the same time.

The transaction's notes have the current key of each published row that it has inserted. The write buffer cannot tell:
it looks the same after an UPDATE as after a DELETE and an INSERT of the same key.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.table import TableCodec
from txndb.txn.coordinator import Transaction


class TransientRow(msgspec.Struct, frozen=True, array_like=True):
    key: bytes
    """The row's key in the primary index."""
    value: bytes
    """The stored row, as it was when it was deleted."""
    unique_keys: list[bytes]
    """The keys that it claimed in the unique secondary indexes."""


_DECODER: Final = msgspec.msgpack.Decoder(TransientRow)
_INSERTED: Final = b"i"
_IMAGE_COUNT_KEY: Final = b"\0transient rows"
"""The note that holds the number of images that the transaction has written. No row has this key."""


def decode_transient(value: bytes) -> TransientRow:
    return _DECODER.decode(value)


def note_inserted(txn: Transaction, codec: TableCodec, rows: Rows) -> None:
    txn.notes().put_all(dict.fromkeys(codec.primary.unique_keys(rows), _INSERTED))


def note_updated(txn: Transaction, codec: TableCodec, old: Rows, new: Rows) -> None:
    """Follow the transaction's own rows to their new primary keys."""
    notes = txn.notes()
    if not notes.has_writes:
        return
    for old_key, new_key in zip(codec.primary.unique_keys(old), codec.primary.unique_keys(new), strict=True):
        if old_key != new_key and notes.values_at(None, (old_key,)).get(old_key):
            notes.put_all({old_key: None, new_key: _INSERTED})


def write_images(txn: Transaction, codec: TableCodec, deleted: Rows) -> None:
    """Write an image of each deleted row that the transaction had inserted. The rows include their virtual columns.

    After their prefix, the keys of a transaction's images sort in the order of its deletions.
    """
    notes = txn.notes()
    if not notes.has_writes:
        return
    keys = codec.primary.unique_keys(deleted)
    noted = notes.values_at(None, [_IMAGE_COUNT_KEY, *keys])
    count = int.from_bytes(noted.get(_IMAGE_COUNT_KEY) or b"")
    images = codec.table.transient_location
    for key, row in zip(keys, deleted, strict=True):
        if noted.get(key):
            count += 1
            number = count.to_bytes(8)
            unique_keys = [index.unique_key(row) for index in codec.secondary if index.is_alone(row)]
            txn.put(
                images.prefix_beside(key) + txn.attempt_id + number,
                msgspec.msgpack.encode(TransientRow(key, codec.encode(row), unique_keys)),
            )
            notes.put_all({key: None, _IMAGE_COUNT_KEY: number})
