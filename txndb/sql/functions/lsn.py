"""Arithmetic on pg_lsn."""

from __future__ import annotations

from decimal import ROUND_HALF_UP, Decimal
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function, Operator, swapped
from txndb.sql.types.core import NUMERIC, PG_LSN
from txndb.sql.types.lsn import LSN_MAX, from_datum, to_datum
from txndb.sql.types.numeric import decimals


def _from_numeric(number: Decimal) -> bytes:
    if not number.is_finite():
        word = "NaN" if number.is_nan() else "infinity"
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"cannot convert {word} to pg_lsn")
    rounded = number.to_integral_value(ROUND_HALF_UP)
    if not 0 <= rounded <= LSN_MAX:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "pg_lsn out of range")
    return to_datum(int(rounded))


def _plus(lsn: bytes, distance: Decimal) -> bytes:
    return _from_numeric(decimals.add(Decimal(from_datum(lsn)), distance))


def _minus(lsn: bytes, distance: Decimal) -> bytes:
    return _plus(lsn, distance.copy_negate())


def _difference(left: bytes, right: bytes) -> Decimal:
    return Decimal(from_datum(left) - from_datum(right))


BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("+", (PG_LSN, NUMERIC), PG_LSN, _plus),
    Operator("+", (NUMERIC, PG_LSN), PG_LSN, swapped(_plus)),
    Operator("-", (PG_LSN, NUMERIC), PG_LSN, _minus),
    Operator("-", (PG_LSN, PG_LSN), NUMERIC, _difference),
    Function("pg_wal_lsn_diff", (PG_LSN, PG_LSN), NUMERIC, _difference),
    Function("pg_lsn", (NUMERIC,), PG_LSN, _from_numeric),
)
