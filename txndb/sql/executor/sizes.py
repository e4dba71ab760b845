"""Estimates of the memory that rows take, for the memory budgets."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from sys import getsizeof
from typing import Any, Final

from txndb.datum import Datum

BATCH_BYTES: Final = 1024 * 1024
"""An operator that makes new values ends its batch with the row that exceeds this size."""
SAMPLE_ROWS: Final = 8
"""This many rows of a batch, or elements of a long array, are sampled."""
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


def short_key(key: Any) -> Any:
    """Return a hash key with each long string replaced by its SHA-256 digest, to save memory.

    The digest is wrapped in a tuple that no SQL value can equal.
    """
    if isinstance(key, tuple):
        return tuple(map(short_key, key))
    if isinstance(key, str | bytes) and len(key) > KEY_LENGTH_MAX:
        return Ellipsis, sha256(key.encode(errors="surrogatepass") if isinstance(key, str) else key).digest()
    return key
