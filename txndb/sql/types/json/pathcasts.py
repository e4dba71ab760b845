"""The JSON path methods that convert an item to a number, a boolean or a string, such as `.integer()`."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types import typmods
from txndb.sql.types.json.text import dump
from txndb.sql.types.numeric import decimals, notation

CONVERSIONS: Final = ("bigint", "boolean", "decimal", "integer", "number", "string")
_INTEGER: Final = re.compile(r"\s*+[+-]?[0-9]++\s*+", re.ASCII)
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "tr", "tru", "true", "y", "ye", "yes", "on"), True),
    **dict.fromkeys(("0", "f", "fa", "fal", "fals", "false", "n", "no", "of", "off"), False),
}


def convert(method: str, item: Any, kind: str, modifiers: tuple[int, ...]) -> Any:
    """Apply a method to an item of a kind such as "number". `modifiers` are the arguments of `.decimal()`."""
    if method == "string" and kind not in ("null", "array", "object"):
        return dump(item) if kind in ("number", "boolean") else str(item)
    if method == kind == "boolean":
        return item
    if kind not in ("number", "string"):
        message = f"jsonpath item method .{method}() cannot be applied to an item of the type {kind}"
        raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
    typmod = typmods.NUMERIC.encode(modifiers) if modifiers else -1
    text = item
    if kind == "number":
        text = dump(decimals.round_sql(Decimal(item)) if method in ("integer", "bigint") else item)
    try:
        value = (
            _BOOLEANS.get(text.lower())
            if (method, kind) == ("boolean", "string")
            else _number(method, text, typmod)
        )
    except SqlError:
        value = None
    if value is None:
        message = f'argument "{text}" of jsonpath item method .{method}() is invalid'
        raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
    return bool(value) if method == "boolean" else value


def _number(method: str, text: str, typmod: int) -> Decimal | int | None:
    """Parse the kind of number that a method needs. Return None or raise an error if the text is no such number."""
    value = notation.parse_numeric(text)
    if not value.is_finite():
        return None
    if method in ("decimal", "number"):
        return value if typmod < 0 else decimals.apply_numeric_typmod(value, typmod)
    bound = 2**63 if method == "bigint" else 2**31
    return (
        decimals.to_int(value, -bound, bound - 1, method)
        if _INTEGER.fullmatch(notation.plain_input(text))
        else None
    )
