"""Classes for the SQL values that have no built-in Python equivalent."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.primitives.datum import Datum


class Interval(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A SQL interval. Equal intervals can have different fields, so compare their sort keys instead."""

    months: int = 0
    days: int = 0
    microseconds: int = 0


class BoundedArray(list[Datum]):
    """An array with a lower bound other than 1. `lower` holds the first subscript of each dimension."""

    __slots__ = ("lower",)
    lower: tuple[int, ...]

    def __repr__(self) -> str:
        """Include the bounds, because constants and subquery caches distinguish values by their repr."""
        return f"with_bounds({list(self)!r}, {self.lower})"


def with_bounds(items: list[Datum], lower: Sequence[int]) -> list[Datum]:
    """Return an array with these lower bounds. It is a plain list in the usual case that all of them are 1."""
    if not items or all(bound == 1 for bound in lower):
        return items
    made = BoundedArray(items)
    made.lower = tuple(lower)
    return made
