"""Estimates of the memory that rows take, and the forms of the keys that operators hold or spill."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256
from itertools import islice
from sys import getsizeof
from typing import Any, Final
from zlib import crc32

from txndb.primitives.datum import Datum

BATCH_BYTES: Final = 1024 * 1024
"""An operator that makes new values ends its batch with the row that exceeds this size."""
SAMPLE_ROWS: Final = 8
"""This many rows of a batch, or elements of a long array, are sampled."""
HASH_ENTRY_BYTES: Final = 80
"""The memory of an entry of a set or a dict, without its key and value."""
KEY_LENGTH_MAX: Final = 256
_SCALARS: Final = frozenset((int, str, bytes, float, bool, type(None)))


def value_bytes(value: Datum) -> int:
    """The memory of a value or a row, with what it contains."""
    size = getsizeof(value)
    if isinstance(value, tuple):
        for field in value:
            size += getsizeof(field) if type(field) in _SCALARS else value_bytes(field)
    elif isinstance(value, list):
        size += rows_bytes(value)
    elif isinstance(value, dict):
        size += rows_bytes(list(value.items()))
    return size


def rows_bytes(rows: Sequence[Any]) -> int:
    """Estimate the memory of a batch from a sample. The last row is always measured, because a wide row ends a
    batch."""
    if not rows:
        return 0
    others = len(rows) - 1
    sample = rows[: others : others // SAMPLE_ROWS + 1]
    return value_bytes(rows[-1]) + (sum(map(value_bytes, sample)) * others // len(sample) if others else 0)


def in_batches(rows: Iterator[Any], most: int, *, are_wide: bool) -> Iterator[list[Any]]:
    """Take rows from an iterator in batches of `most`. If they `are_wide`, a batch also ends at `BATCH_BYTES`."""
    if not are_wide:
        while batch := list(islice(rows, most)):
            yield batch
        return
    batch = []
    size = 0
    for row in rows:
        batch.append(row)
        size += value_bytes(row)
        if size >= BATCH_BYTES or len(batch) >= most:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def stable_hash(key: Any) -> int:
    """Hash a key the same way in every process, so that spilling is deterministic. Equal keys have equal hashes."""
    if type(key) is int:
        return hash(key)
    if isinstance(key, str):
        return crc32(key.encode(errors="surrogatepass"))
    if isinstance(key, tuple):
        return hash(tuple(map(stable_hash, key)))
    if isinstance(key, bytes):
        return crc32(key)
    return 0 if key is None or key is Ellipsis else hash(key)


def short_key(key: Any) -> Any:
    """Return a hash key with each long string replaced by its SHA-256 digest, to save memory.

    The digest is wrapped in a tuple that no SQL value can equal.
    """
    if isinstance(key, tuple):
        return tuple(map(short_key, key))
    if isinstance(key, str | bytes) and len(key) > KEY_LENGTH_MAX:
        return Ellipsis, sha256(key.encode(errors="surrogatepass") if isinstance(key, str) else key).digest()
    return key
