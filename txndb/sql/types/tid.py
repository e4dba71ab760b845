"""The type tid, and the values of the system column `ctid`.

A tid is held as one integer: its block number times 65,536 plus its offset. Rows have no physical address in txndb, so
a ctid is derived from the primary key. A key that is a single positive integer maps directly to a tid in the lower half
of the tid space. Any other key is hashed into the upper half. The session remembers which key each hashed ctid stands
for, to resolve collisions and to find the row again.

Keys up to 32,767 are in block 0, and greater ones follow in order from `_FAR_BLOCK` on. The tids between those are the
ones that releases before 0.17 gave out, with 65,535 keys in a block, and they still find their rows. Those
releases gave keys above 70 trillion tids from `_FAR_BLOCK` on, which now stand for other keys.
"""

from __future__ import annotations

import re
import struct
from hashlib import blake2b
from typing import Final, NamedTuple

from txndb.exceptions import LimitError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.resources.limits import HASHED_CTIDS_KEPT, HASHED_CTIDS_MAX
from txndb.text.deferred_pattern import DeferredPattern

Key = tuple[Datum, ...]

_TEXT: Final = DeferredPattern(r"[^(),]*\(\s*\+?([0-9]{1,10}),\s*\+?([0-9]{1,5})\).*", re.ASCII | re.DOTALL)
"""Matches a tid literal such as (1,2). As in PostgreSQL, surrounding text is ignored, such as the quotes that DuckDB
sends.
"""
_BINARY: Final = struct.Struct("!IH")
_OFFSETS: Final = 65_535
"""The number of offsets in a block. As in PostgreSQL, no row has offset 0."""
_HALF_BLOCKS: Final = 2**31 - 1
_USED_OFFSETS: Final = 32_767
"""The offsets that ctids use. DuckDB reads an offset as signed, and sends a greater one back with the wrong block."""
_FAR_BLOCK: Final = 2**30
_NUMBER_MAX: Final = (_HALF_BLOCKS - _FAR_BLOCK) * _USED_OFFSETS


class KeySpace(NamedTuple):
    """Identifies the set of rows within which a primary key is unique, for computing ctids: a table and its
    partitions.
    """

    table_id: int
    always_hashed: bool = False
    """Whether even integer keys are hashed, because a related table may have the same keys and needs
    different ctids.
    """


def parse(text: str) -> int:
    match = _TEXT.fullmatch(text)
    if match is None or int(match[1]) >= 2**32 or int(match[2]) > _OFFSETS:
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type tid: "{text}"')
    return int(match[1]) << 16 | int(match[2])


def show(tid: int) -> str:
    return f"({tid >> 16},{tid & _OFFSETS})"


def encode(tid: int) -> bytes:
    return tid.to_bytes(_BINARY.size, "big")


def decode(data: bytes) -> int:
    if len(data) != _BINARY.size:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format for type tid")
    return int.from_bytes(data, "big")


def _tid(number: int) -> int:
    """Convert a row number, counted from 1, to a tid. Offset 0 of each block is skipped."""
    block, offset = divmod(number - 1, _USED_OFFSETS)
    return (_FAR_BLOCK + block) << 16 | offset + 1 if block else number


def _is_numbered(space: KeySpace, key: Key) -> bool:
    return not space.always_hashed and len(key) == 1 and type(key[0]) is int and 0 < key[0] <= _NUMBER_MAX


def _hash(table_id: int, key: Key) -> int:
    return int.from_bytes(blake2b(repr((table_id, key)).encode(), digest_size=8).digest(), "big")


def _hashed_tid(seed: int, key: Key) -> int:
    block, offset = divmod(_hash(seed, key), _USED_OFFSETS)
    return (_HALF_BLOCKS + block % _HALF_BLOCKS) << 16 | offset + 1


def usual_ctid(space: KeySpace, key: Key) -> int:
    """Return the ctid of the row with this key, assuming no hash collision. `Ctids.of_row` resolves collisions."""
    return _tid(key[0]) if _is_numbered(space, key) else _hashed_tid(space.table_id, key)


class Ctids:
    """Assigns ctids to rows for one session, and maps them back to primary keys.

    A ctid that is a hash of the key cannot be reversed, so this object remembers the key of each one that it hands out.
    """

    def __init__(self) -> None:
        self._rows: dict[int, tuple[int, Key]] = {}
        self._txn_time_us: int | None = None
        """The start time of the transaction that last used a hashed ctid, which identifies that transaction."""

    def of_row(self, txn_time_us: int | None, space: KeySpace, key: Key) -> int:
        """Return the ctid of the row with this key. It stays the same at least until the transaction ends."""
        tid = usual_ctid(space, key)
        if _is_numbered(space, key):
            return tid
        self._enter(txn_time_us)
        row = space.table_id, key
        # The keys are also compared by repr, because a NaN does not equal itself.
        while (known := self._rows.setdefault(tid, row)) != row and repr(known) != repr(row):
            tid = _hashed_tid(tid, key)
        if len(self._rows) > HASHED_CTIDS_MAX:
            raise LimitError(
                f"a transaction may read the ctid of at most {HASHED_CTIDS_MAX} rows without an integer key",
                hint="Use the primary key instead.",
            )
        return tid

    def key_of(self, txn_time_us: int | None, table_id: int, tid: int) -> Key | None:
        """Return the key that a ctid stands for, or None if it is not of this table."""
        block, offset = divmod(tid, _OFFSETS + 1)
        if not offset or block >= 2 * _HALF_BLOCKS:
            return None
        if block < _FAR_BLOCK:
            return (block * _OFFSETS + offset,)
        if block < _HALF_BLOCKS:
            return ((block - _FAR_BLOCK) * _USED_OFFSETS + offset,) if offset <= _USED_OFFSETS else None
        if tid not in self._rows:
            message = f"ctid {show(tid)} was not read in this transaction"
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                message,
                hint="Use the primary key to name a row across transactions.",
            )
        self._txn_time_us = txn_time_us
        owner, key = self._rows[tid]
        return key if owner == table_id else None

    def _enter(self, txn_time_us: int | None) -> None:
        if txn_time_us != self._txn_time_us and len(self._rows) > HASHED_CTIDS_KEPT:
            self._rows.clear()
        self._txn_time_us = txn_time_us
