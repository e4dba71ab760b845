"""Parser actions for the names of types."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.actions.words import integer_literal
from txndb.sql.parse.tokens import Token

_CANONICAL: Final = {
    "int": "int4",
    "integer": "int4",
    "smallint": "int2",
    "bigint": "int8",
    "real": "float4",
    "decimal": "numeric",
    "dec": "numeric",
    "boolean": "bool",
    "char": "bpchar",
    "character": "bpchar",
    "nchar": "bpchar",
}
INTERVAL_FIELDS: Final = frozenset(
    (
        *("year", "month", "day", "hour", "minute", "second", "year to month", "day to hour"),
        *("day to minute", "day to second", "hour to minute", "hour to second", "minute to second"),
    )
)


type_double = NodeBuilder(ast.TypeName, parts=("float8",))
type_varchar = NodeBuilder(ast.TypeName, "_word modifiers", parts=("varchar",))
type_varbit = NodeBuilder(ast.TypeName, "modifiers", parts=("varbit",))


def plain_type(
    ctx: ParseContext,
    pos: int,
    parts: Sequence[str],
    modifiers: Sequence[ast.Expr] = (),
    quoted: bool = False,
) -> ast.TypeName:
    name = parts[0]
    if quoted or len(parts) > 1:
        return ast.TypeName(tuple(parts), tuple(modifiers), pos=pos)
    if name == "float":
        return _float(ctx, pos, modifiers)
    canonical = _CANONICAL.get(name, name)
    if not modifiers and (canonical == "bpchar" != name or name == "bit"):
        modifiers = (ast.Literal("integer", 1, pos=pos),)
    return ast.TypeName((canonical,), tuple(modifiers), pos=pos)


def _float(ctx: ParseContext, pos: int, modifiers: Sequence[ast.Expr]) -> ast.TypeName:
    """Return the type that `float(p)` means: float4 up to 24 bits of precision, and otherwise float8.

    See section 8.1.3 of the PostgreSQL manual.
    """
    if not modifiers:
        return ast.TypeName(("float8",), pos=pos)
    bits = modifiers[0].value if isinstance(modifiers[0], ast.Literal) else None
    if not isinstance(bits, int) or len(modifiers) > 1:
        raise sql_error(SqlState.SYNTAX_ERROR, "invalid type modifier for type float", position=pos)
    if not 1 <= bits <= 53:
        limit = "at least 1 bit" if bits < 1 else "less than 54 bits"
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f"precision for type float must be {limit}",
            position=modifiers[0].pos,
        )
    return ast.TypeName(("float4" if bits <= 24 else "float8",), pos=pos)


def type_simple(ctx: ParseContext, pos: int, word: Token, modifiers: list[ast.Expr] | None) -> ast.TypeName:
    return plain_type(ctx, pos, (word.value,), modifiers or (), quoted=ctx.sql[word.start] == '"')


def type_qualified(
    ctx: ParseContext, pos: int, word: Token, rest: list[str], modifiers: list[ast.Expr] | None
) -> ast.TypeName:
    return ast.TypeName((word.value, *rest), tuple(modifiers or ()), pos=pos)


def type_array(ctx: ParseContext, pos: int, type_: ast.TypeName, bounds: list[None]) -> ast.TypeName:
    return ast.TypeName(type_.parts, type_.modifiers, len(bounds), type_.fields, pos=pos)


def type_array_word(ctx: ParseContext, pos: int, type_: ast.TypeName, bound: None) -> ast.TypeName:
    return type_array(ctx, pos, type_, [None])


def type_time(
    ctx: ParseContext, pos: int, word: str, precision: int | None, zone: bool | None
) -> ast.TypeName:
    modifiers = () if precision is None else (ast.Literal("integer", precision, pos=pos),)
    return ast.TypeName((word + "tz" if zone else word,), modifiers, pos=pos)


def interval_one(
    ctx: ParseContext, pos: int, unit: Token, precision: Token | None = None
) -> tuple[str, Token | None]:
    return _fields(ctx, unit.value, unit, precision)


def interval_two(
    ctx: ParseContext, pos: int, unit: Token, last: Token, precision: Token | None = None
) -> tuple[str, Token | None]:
    return _fields(ctx, f"{unit.value} to {last.value}", last, precision)


def _fields(ctx: ParseContext, fields: str, last: Token, precision: Token | None) -> tuple[str, Token | None]:
    """Validate the fields of an INTERVAL type, such as "day to second", and return them with the precision.

    A precision is allowed only if the last field is SECOND.
    """
    if fields not in INTERVAL_FIELDS or (precision is not None and last.value != "second"):
        raise sql_error(
            SqlState.SYNTAX_ERROR, f'syntax error at or near "{last.value}"', position=last.start + 1
        )
    return fields, precision


def type_interval_fields(ctx: ParseContext, pos: int, fields: tuple[str, Token | None]) -> ast.TypeName:
    precision = () if fields[1] is None else (integer_literal(pos, fields[1]),)
    return ast.TypeName(("interval",), precision, fields=fields[0], pos=pos)


def type_interval_precision(ctx: ParseContext, pos: int, precision: Token) -> ast.TypeName:
    return ast.TypeName(("interval",), (integer_literal(pos, precision),), pos=pos)
