"""Casts from JSONB numbers and booleans to SQL types."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.types.json.text import load
from txndb.sql.types.numeric import decimals
from txndb.sql.types.numeric.floats import numeric_to_single

KINDS: Final[dict[Any, str]] = {str: "string", list: "array", dict: "object"}


def _kind(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    return KINDS.get(type(value), "numeric")


def _scalar(text: str, kind: str, type_name: str) -> Any:
    value = load(text)
    if _kind(value) != kind:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"cannot cast jsonb {_kind(value)} to type {type_name}"
        )
    return value


def boolean(text: str) -> bool:
    """Cast jsonb to boolean."""
    found: bool = _scalar(text, "boolean", "boolean")
    return found


def number(type_name: str) -> Callable[[str], Decimal]:
    """Return the cast from jsonb to numeric. `type_name` is the target type for error messages."""
    return lambda text: Decimal(_scalar(text, "numeric", type_name))


def integer(type_name: str, bits: int) -> Callable[[str], int]:
    """Return the cast from jsonb to an integer type."""
    of_text = number(type_name)
    bound = 1 << bits
    return lambda text: decimals.to_int(of_text(text), -bound, bound - 1, type_name)


def double(text: str) -> float:
    """Cast jsonb to double precision."""
    return decimals.to_float(number("double precision")(text))


def real(text: str) -> float:
    """Cast jsonb to real."""
    return numeric_to_single(number("real")(text))
