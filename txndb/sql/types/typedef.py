"""What there is to say of a type, in one place: the tables of text forms, binary forms, orders, casts, operators, keys
and rows are filled from it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Literal

import msgspec

from txndb.sql.types.context import EvalContext

Context = Literal["implicit", "assignment", "explicit"]


class CastRow(msgspec.Struct, frozen=True):
    """A cast of the type from or to another; `needs` as of a function."""

    source: int
    target: int
    context: Context
    fn: Callable[..., Any] | None = None
    needs: str | None = None
    fitted: Callable[[int], Callable[[Any], Any]] | None = None
    """The function for a typmod, where that is not what `fn` gives and then is cut."""


class TypeDefinition(msgspec.Struct, frozen=True, kw_only=True):
    """One type. Its oid, name, length and category are those of PostgreSQL's pg_type."""

    oid: int
    array: int
    name: str
    title: str = ""
    """How SQL spells it, where that is not the name."""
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
    """What values are ordered, grouped and hashed by; None: themselves."""
    key: tuple[str, Callable[[Any], Any]] | None = None
    """The kind and the form in which they stand in keys; None: themselves."""

    modifier: Callable[[Sequence[int]], int] | None = None
    """The typmod of what is written in parentheses; None: nothing may be."""
    spell: Callable[[str, int], str] | None = None
    """The type's name with a modifier."""
    fit: Callable[[int, bool], Callable[[Any], Any] | None] | None = None
    """(typmod, whether the cast is explicit) -> what makes a value fit."""
    reads_session: bool = False
    """Whether reading its text depends on the session."""
    extension: str = ""
    casts: tuple[CastRow, ...] = ()
