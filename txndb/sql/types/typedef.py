"""The record that defines a type in one place. The tables of text forms, binary forms, orders, casts, operators, keys
and rows are filled from it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Literal

import msgspec

from txndb.sql.types.context import EvalContext

Context = Literal["implicit", "assignment", "explicit"]


class CastRow(msgspec.Struct, frozen=True):
    """A cast from or to another type. `needs` has the same meaning as for a function."""

    source: int
    target: int
    context: Context
    fn: Callable[..., Any] | None = None
    needs: str | None = None
    fitted: Callable[[int], Callable[[Any], Any]] | None = None
    """Returns the cast function for a typmod, where that differs from applying `fn` and then the typmod."""


class TypeDefinition(msgspec.Struct, frozen=True, kw_only=True):
    """One type. Its oid, name, length and category are those of PostgreSQL's pg_type."""

    oid: int
    array: int
    name: str
    title: str = ""
    """The type's SQL spelling, if it differs from the name."""
    kind: str
    """The internal representation, as rows hold it."""
    length: int = -1
    category: str = "U"
    preferred: bool = False

    parse: Callable[[str, EvalContext], Any]
    format: Callable[[Any], str]
    encode: Callable[[Any], bytes]
    """The binary form."""
    decode: Callable[[bytes], Any]

    ordered: bool = True
    """Whether its values compare."""
    extremes: bool = True
    """Whether min() and max() take it."""
    order: Callable[[Any], Any] | None = None
    """The key by which values are ordered, grouped and hashed; None means the value itself."""
    key: tuple[str, Callable[[Any], Any]] | None = None
    """The kind and conversion for encoding values in keys; None means the value itself."""

    modifier: Callable[[Sequence[int]], int] | None = None
    """Converts the modifiers in parentheses to a typmod; None if the type takes no modifiers."""
    spell: Callable[[str, int], str] | None = None
    """The type's name with a modifier."""
    fit: Callable[[int, bool], Callable[[Any], Any] | None] | None = None
    """Returns the function that coerces a value to a typmod, given the typmod and whether the cast is explicit."""
    reads_session: bool = False
    """Whether reading its text depends on the session."""
    extension: str = ""
    casts: tuple[CastRow, ...] = ()
