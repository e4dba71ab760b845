"""Decodes individual columns from a page of rows (see `rows.join_rows`), and converts columnar responses to rows.

Decoding costs several times as much as evaluating a filter, so the decoded columns of a cached page are cached with the
page. Equal strings and numerics in a column share one object, which saves memory and parses each numeric only once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import lru_cache
from itertools import repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from txndb.encoding.rows import part_decoder
from txndb.primitives.datum import Datum

OBJECT_BYTES: Final = 40
"""The approximate memory size of a number and its pointer. A string takes twice this, plus its characters."""


class ColumnSpec(NamedTuple):
    """A column to decode: its position in the row (`slot`), its kind, and its value in rows that were written before
    the column was added (`missing`). A NUMERIC column that is requested with the kind "str" is left as text.
    """

    slot: int
    kind: str
    missing: Datum


class DecodedColumns:
    """The cache of the columns decoded so far from one page, with their approximate memory size in bytes."""

    __slots__ = ("bytes", "columns")

    def __init__(self) -> None:
        self.columns: dict[str, tuple[Datum, ...]] = {}
        self.bytes = 0


ColumnReader = Callable[[bytes, DecodedColumns], list[tuple[Datum, ...]]]


def column_reader(specs: Sequence[ColumnSpec], kinds: Sequence[str]) -> ColumnReader:
    """Return a function `(page, cache)` that extracts the columns `specs` from a page of rows whose column kinds are
    `kinds`. The function decodes only if a column is missing from the page's cache, and adds that column to the cache.
    """
    names = list(map(repr, specs))  # unlike equality, repr distinguishes 1.0 from 1.00
    width = max([spec.slot + 1 for spec in specs], default=0)
    defaults: list[Datum] = [None] * width
    for spec in specs:
        defaults[spec.slot] = str(spec.missing) if type(spec.missing) is Decimal else spec.missing
    stored = ["str" if kind == "decimal" else kind for kind in kinds]
    parts = part_decoder(stored, defaults, {spec.slot for spec in specs})

    def read(page: bytes, decoded: DecodedColumns) -> list[tuple[Datum, ...]]:
        known = decoded.columns
        try:
            return list(map(known.__getitem__, names))
        except KeyError:
            rows = parts(page)
        for name, spec in zip(names, specs, strict=True):
            if name not in known:
                known[name], size = _column(
                    tuple(map(attrgetter(f"c{spec.slot}"), rows)), spec.kind, len(page)
                )
                decoded.bytes += size
        return list(map(known.__getitem__, names))

    return read


def _column(values: tuple[Datum, ...], kind: str, page_bytes: int) -> tuple[tuple[Datum, ...], int]:
    """Convert the stored values of a column to Python values. Return them with their estimated memory size in bytes."""
    if kind in ("int", "bool", "float"):
        return values, OBJECT_BYTES * len(values)
    if kind not in ("str", "bytes", "uuid", "decimal"):
        return values, OBJECT_BYTES * page_bytes
    distinct = dict(zip(values, values, strict=True))
    distinct.pop(None, None)
    size = 8 * len(values) + 2 * OBJECT_BYTES * len(distinct) + sum(map(len, distinct))
    if kind == "decimal":
        distinct = dict(zip(distinct, map(Decimal, distinct), strict=True))
    return tuple(map(distinct.get, values)), size


@lru_cache(maxsize=256)
def columns_decoder(
    kinds: tuple[str, ...], slots: tuple[int, ...]
) -> Callable[[bytes], list[tuple[Datum, ...]]]:
    """Return a function that converts a columnar response to rows of `kinds`.

    The response is an array of the row count followed by the columns at `slots`. All other columns are set to None.
    """
    types = (int, *(list[Decimal | None] if kinds[slot] == "decimal" else Any for slot in slots))
    unpack = msgspec.msgpack.Decoder(tuple[types]).decode  # type: ignore[valid-type]
    nulls: list[Any] = [repeat(None)] * len(kinds)

    def decode(data: bytes) -> list[tuple[Datum, ...]]:
        count, *given = unpack(data)
        if not given:
            return [(None,) * len(kinds)] * count
        columns = nulls.copy()
        for slot, column in zip(slots, given, strict=True):
            columns[slot] = column
        return list(zip(*columns, strict=False))

    return decode
