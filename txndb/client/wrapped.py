"""Classes for the SQL values that have no built-in Python type: JSON parameters, ranges and multiranges."""

from __future__ import annotations

from typing import Generic, TypeVar

import msgspec

from txndb.client.errors import DataError
from txndb.exceptions.sqlstate import SqlState

T = TypeVar("T")


class Json(msgspec.Struct, frozen=True):
    """A parameter to be sent as JSON although it is a list, a scalar or None. A dict needs no wrapping."""

    value: object


class Range(msgspec.Struct, Generic[T], frozen=True):
    """A range value. None means unbounded, and `bounds` says which ends are inclusive."""

    lower: T | None = None
    upper: T | None = None
    bounds: str = "[)"
    empty: bool = False

    def __post_init__(self) -> None:
        if self.bounds not in ("[)", "[]", "(]", "()"):
            raise DataError(f"invalid range bounds {self.bounds!r}", sqlstate=SqlState.DATA_EXCEPTION)


class Multirange(list[Range[T]]):
    """A multirange value. A plain list of ranges is sent as an array instead."""
