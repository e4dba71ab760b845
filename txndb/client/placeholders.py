"""Converts placeholders to the server's $n, outside quotes and comments.

The styles are pyformat (%s, %(name)s, %%), qmark (?) and named (:name).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from txndb.client.errors import ProgrammingError
from txndb.text.lexical import QUOTED_OR_COMMENT, WORD, Piece, find_pieces

Parameters = Sequence[Any] | Mapping[str, Any]

_PIECE: Final = re.compile(
    rf"{QUOTED_OR_COMMENT}|{WORD}|%%|(?P<format>%s|%\((?>(?!%\()[^)])++\)s)|(?P<wrong>%(?:{WORD}(?!')|\()?)|\?"
)
_NAMED_PIECE: Final = rf"""{QUOTED_OR_COMMENT}|{WORD}|::|[\[\]]|(?<![\w)\]'"])(?P<name>:{WORD})"""
"""A colon that directly follows an operand, as in `a[low:high]`, is not a placeholder."""


def place(sql: str, style: str, parameters: Parameters) -> tuple[str, Sequence[Any]]:
    """Convert a statement's placeholders to $n, and return it with its values in that order."""
    if (
        type(parameters) is tuple or type(parameters) is list
    ):  # This avoids the slow tests for an abstract class.
        count = len(parameters)
        text, sources = convert(sql, style, count > 0)
        if count == len(sources) and not any(sources):
            return text, parameters
    is_mapping = isinstance(parameters, Mapping)
    if is_mapping and parameters and ":" in sql:
        text, names, may_be_slices = _convert_named(sql)
        if names and not (may_be_slices and set(names).isdisjoint(parameters)):
            return text, arrange(names, parameters)
    text, sources = convert(sql, style, len(parameters) > 0 and not is_mapping)
    return text, arrange(sources, parameters)


@lru_cache(maxsize=1024)
def convert(sql: str, style: str, positional: bool = True) -> tuple[str, tuple[str | None, ...]]:
    """Replace a statement's placeholders by $1, $2, ..., and return it with each parameter's name (None if positional).

    For example, "a = %(x)s OR b = %(x)s" gives ("a = $1 OR b = $1", ("x",)). `style` is pyformat or qmark. Quoted
    strings are left alone, except that in pyformat %% means % there too.

    A pyformat statement that has question marks but no % placeholders is read as qmark if the caller has `positional`
    values. Otherwise the question marks are left in place as JSONB operators.
    """
    pieces = list(find_pieces(_PIECE, sql))
    has_marks = any(piece.text == "?" for piece in pieces)
    if positional and has_marks and not any(piece.kind == "format" for piece in pieces):
        style = "qmark"
    out: list[str] = []
    sources: list[str | None] = []
    numbers: dict[str, int] = {}
    at = 0
    for piece in pieces:
        out.append(sql[at : piece.start])
        at = piece.end
        out.append(_place(piece, style, sources, numbers))
    out.append(sql[at:])
    if numbers and None in sources:
        raise ProgrammingError("positional and named placeholders cannot be mixed")
    return "".join(out), tuple(sources)


@lru_cache(maxsize=1024)
def _convert_named(sql: str) -> tuple[str, tuple[str, ...], bool]:
    """Replace each :name by $n. Also return the names, and whether all are in brackets, as in the slice `a[:high]`.

    A statement with pyformat placeholders has no names.
    """
    if any(piece.kind == "format" for piece in find_pieces(_PIECE, sql)):
        return sql, (), False
    out: list[str] = []
    numbers: dict[str, int] = {}
    may_be_slices = True
    depth = at = 0
    for piece in find_pieces(re.compile(_NAMED_PIECE), sql):
        depth += (piece.text == "[") - (piece.text == "]")
        if piece.kind == "name":
            may_be_slices &= depth > 0
            out += [sql[at : piece.start], f"${numbers.setdefault(piece.text[1:], len(numbers) + 1)}"]
            at = piece.end
    return "".join([*out, sql[at:]]), tuple(numbers), may_be_slices


def _place(piece: Piece, style: str, sources: list[str | None], numbers: dict[str, int]) -> str:
    if piece.text == ("?" if style == "qmark" else "%s"):
        sources.append(None)
        return f"${len(sources)}"
    if style == "qmark":
        return piece.text
    if piece.kind == "wrong":
        raise ProgrammingError(
            f"unknown placeholder {piece.text!r}: use %s, %(name)s, or %% for a percent sign"
        )
    if piece.kind != "format":
        return piece.text.replace("%%", "%")
    name = piece.text[2:-2]
    if name not in numbers:
        sources.append(name)
        numbers[name] = len(sources)
    return f"${numbers[name]}"


def arrange(sources: tuple[str | None, ...], parameters: Parameters) -> Sequence[Any]:
    """Return the parameter values in the order $1, $2 and so on."""
    if isinstance(parameters, Mapping):
        missing = [name for name in sources if name is not None and name not in parameters]
        if missing:
            raise ProgrammingError(f"no value for parameter {missing[0]!r}")
        if None in sources:
            raise ProgrammingError("the placeholders are positional but the parameters are a mapping")
        return [parameters[name] for name in sources if name is not None]
    if isinstance(parameters, str | bytes):
        raise ProgrammingError("parameters must be a sequence or a mapping, not a string")
    if sources and sources[0] is not None:
        raise ProgrammingError("the placeholders are named but the parameters are a sequence")
    if len(parameters) != len(sources):
        raise ProgrammingError(
            f"the statement has {len(sources)} placeholders but {len(parameters)} parameters were given"
        )
    return parameters


def call_of(name: str, count: int) -> str:
    """Return a query that calls the function `name` with `count` parameters. The query uses `?` placeholders, which the
    driver accepts under both paramstyles.
    """
    if re.fullmatch(rf'(?:(?:{WORD}|"[^"%]+")\.)?(?:{WORD}|"[^"%]+")', name) is None:
        raise ProgrammingError(f"{name!r} is not the name of a function")
    return f"SELECT * FROM {name}({', '.join('?' * count)})"
