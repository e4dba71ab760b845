"""Values of SQL types that Python has no class for, as rows hold them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec


class Interval(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A span of time. Its parts are independent: compare by a key, not field by field."""

    months: int = 0
    days: int = 0
    microseconds: int = 0


class BoundedArray(list[Any]):
    """An array whose subscripts do not all begin at 1: `lower` has the first of each dimension."""

    __slots__ = ("lower",)
    lower: tuple[int, ...]

    def __repr__(self) -> str:
        """Constants and the memo of a subquery tell values apart by this."""
        return f"with_bounds({list(self)!r}, {self.lower})"


def with_bounds(items: list[Any], lower: Sequence[int]) -> list[Any]:
    """An array with these lower bounds; a plain list if they are 1, as nearly always."""
    if not items or all(bound == 1 for bound in lower):
        return items
    made = BoundedArray(items)
    made.lower = tuple(lower)
    return made
