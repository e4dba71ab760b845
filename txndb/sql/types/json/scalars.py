"""Casts from JSONB numbers and booleans to SQL types. JSON's null becomes NULL."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types.json.text import load
from txndb.sql.types.numeric import decimals
from txndb.sql.types.numeric.floats import numeric_to_single

KINDS: Final[dict[Any, str]] = {str: "string", list: "array", dict: "object"}


def _kind(value: Any) -> str:
    if isinstance(value, bool):
        return "boolean"
    return KINDS.get(type(value), "numeric")


def _cast(kind: str, type_name: str, convert: Callable[[Any], Datum]) -> Callable[[str], Datum]:
    """Return the cast that accepts the JSON values of one kind. `type_name` is the target for error messages."""

    def cast(text: str) -> Datum:
        value = load(text)
        if value is None:
            return None
        if _kind(value) != kind:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f"cannot cast jsonb {_kind(value)} to type {type_name}"
            )
        return convert(value)

    return cast


def integer(type_name: str, bits: int) -> Callable[[str], Datum]:
    """Return the cast from jsonb to an integer type."""
    bound = 1 << bits
    return _cast(
        "numeric", type_name, lambda value: decimals.to_int(Decimal(value), -bound, bound - 1, type_name)
    )


boolean: Final = _cast("boolean", "boolean", bool)
number: Final = _cast("numeric", "numeric", Decimal)
double: Final = _cast("numeric", "double precision", lambda value: decimals.to_float(Decimal(value)))
real: Final = _cast("numeric", "real", lambda value: numeric_to_single(Decimal(value)))
