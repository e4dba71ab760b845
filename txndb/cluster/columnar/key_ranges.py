"""Selects ranges of keys from a columnar copy.

DuckDB compares integers many times faster than strings. So a copy also stores the start of each key as an integer, its
*place*, and whole keys are compared only where their places equal that of a bound.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from txndb.primitives.datum import Datum

PLACE_BYTES: Final = 7
KeyRange = tuple[bytes, bytes | None]
"""The lowest key and the key above the highest, or None for no upper bound."""


def place_of(key: bytes) -> int:
    """Return an integer that does not decrease as keys increase. A key of at most `PLACE_BYTES` shares it with none."""
    if len(key) > PLACE_BYTES:
        return int.from_bytes(key[:PLACE_BYTES]) << 8 | PLACE_BYTES + 1
    return int.from_bytes(key.ljust(PLACE_BYTES + 1, b"\0")) | len(key)


def range_conditions(ranges: Iterable[KeyRange], parameters: dict[str, Datum]) -> list[str]:
    """Return conditions such that a row meets exactly one if its key is in one of the ranges, which must not overlap.

    Each is a conjunction, by which DuckDB can skip row groups. The values of their placeholders are added to
    `parameters`.
    """

    def key_test(symbol: str, key: bytes) -> str:
        name = f"k{len(parameters)}"
        parameters[name] = key
        return f"key {symbol} ${name}"

    conditions = []
    for low, high in _merged(ranges):
        inside = [f"place {'>' if len(low) > PLACE_BYTES else '>='} {_place_sql(low)}"] if low else []
        inside += [] if high is None else [f"place < {_place_sql(high)}"]
        conditions.append(" AND ".join(inside) or "true")
        long_bounds = [bound for bound in (low, high) if bound is not None and len(bound) > PLACE_BYTES]
        for place in dict.fromkeys(map(_place_sql, long_bounds)):
            at_edge = [f"place = {place}", key_test(">=", low)]
            conditions.append(" AND ".join(at_edge if high is None else [*at_edge, key_test("<", high)]))
    return conditions


def _place_sql(key: bytes) -> str:
    return f"CAST({place_of(key)} AS UBIGINT)"


def _merged(ranges: Iterable[KeyRange]) -> list[KeyRange]:
    merged: list[KeyRange] = []
    for low, high in sorted(ranges, key=lambda key_range: key_range[0]):
        if merged and merged[-1][1] == low:
            merged[-1] = merged[-1][0], high
        else:
            merged.append((low, high))
    return merged
