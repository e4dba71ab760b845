"""Evaluates the expression of AS OF SYSTEM TIME to an MVCC timestamp."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final, TypeGuard

from txndb.encoding.keys import prefix_end
from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.sql import functions as builtin
from txndb.sql import types
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.store import SYSTEM
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types.core import INTERVAL, TEXT, TIMESTAMPTZ, SqlType, lookup_type
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.datetime.interval import Interval, sort_key

_TIME_HINT: Final = "Write a timestamp, or a negative interval such as '-10m' for ten minutes ago."
_MICROSECONDS_MAX: Final = 10**17


def as_of_timestamp(
    services: SqlServices, env: types.EvalContext, node: ast.Expr, params: Sequence[Datum]
) -> Timestamp:
    """Return the timestamp that an AS OF SYSTEM TIME expression names.

    It may be an interval relative to now ('-10s'), a timestamp with time zone, a number of microseconds since 1970,
    `follower_read_timestamp()` or `with_max_staleness(...)`.
    """
    if _is_call(node, "follower_read_timestamp", 0):
        return services.admin.control.follower_timestamp()
    if (oldest := _oldest_allowed(services, env, node, params)) is not None:
        return _follower_ts_or_now(oldest, services.admin.control.follower_timestamp(), services)
    return _timestamp_at(services, as_of_wall_us(services, env, node, params), node)


def as_of_wall_us(
    services: SqlServices, env: types.EvalContext, node: ast.Expr, params: Sequence[Datum]
) -> int:
    """Like `as_of_timestamp`, but return the wall time. A backup has its own offset of database time."""
    if _is_call(node, "follower_read_timestamp", 0) or _is_call(node, "with_max_staleness", 1):
        return physical_us(as_of_timestamp(services, env, node, params)) - services.kv.clock.time.offset_us
    value = _constant(node, params)
    negative = False
    if isinstance(node, ast.Unary) and node.op == "-":
        value = _constant(node.arg, params)
        negative = True
    now_us = services.wall_us()
    if isinstance(value, Decimal | int) and not isinstance(value, bool):
        at_us = trusted_now_us(services) - int(value) if negative else int(value)
        if abs(at_us) > _MICROSECONDS_MAX:
            at_us //= 1000  # nanoseconds
        return _checked_time(at_us, now_us, node)
    if not isinstance(value, str | Interval):
        raise sql_error(SqlState.SYNTAX_ERROR, "AS OF SYSTEM TIME needs a constant", position=node.pos)
    text = value.strip() if isinstance(value, str) else ""
    if isinstance(value, Interval) or text[:1] in ("-", "+") or text.lower().endswith(" ago"):
        interval = types.parse_text(INTERVAL, text, env) if text else value
        shift = builtin.resolve_operator("+", TIMESTAMPTZ, lookup_type("interval"))
        now_us = trusted_now_us(services)
        timestamptz = now_us - UNIX_EPOCH_US
        shifted = shift.fn(env, timestamptz, interval) if shift.needs else shift.fn(timestamptz, interval)
        return _checked_time(shifted + UNIX_EPOCH_US, now_us, node)
    try:
        timestamptz = types.parse_text(TIMESTAMPTZ, text, env)
    except SqlError as error:
        error.hint = error.hint or _TIME_HINT
        raise
    return _checked_time(timestamptz + UNIX_EPOCH_US, now_us, node)


def time_parameter_types(node: ast.Expr, declared: Sequence[SqlType | None]) -> tuple[SqlType, ...]:
    """Return the parameter types of a statement whose only expression is its time. Undeclared ones are text."""
    count = max((part.index for part in nodes_in(node) if isinstance(part, ast.Param)), default=0)
    return (*(type_ or TEXT for type_ in declared), *[TEXT] * (count - len(declared)))


def time_parameters(
    params: Sequence[Datum], param_types: Sequence[SqlType | None], env: types.EvalContext
) -> list[Datum]:
    """Return a statement's parameters in the form that the functions of this module take.

    The value of a timestamp is a number too, but does not count from 1970.
    """
    values = list(params)
    for at, (value, type_) in enumerate(zip(params, param_types, strict=False)):
        if value is not None and type_ is not None and type_.category == "D":
            is_absolute = type_.oid == TIMESTAMPTZ.oid and abs(value) < _MICROSECONDS_MAX
            values[at] = value + UNIX_EPOCH_US if is_absolute else types.format_text(type_, value, env)
    return values


async def query_timestamp(
    services: SqlServices,
    env: types.EvalContext,
    node: ast.Expr,
    params: Sequence[Datum],
    tables: Sequence[int],
) -> Timestamp:
    """Like `as_of_timestamp`, for a query whose tables are known. `with_max_staleness` picks the newest timestamp at
    which nearby replicas can serve these tables and the catalog."""
    oldest = _oldest_allowed(services, env, node, params)
    if oldest is None:
        return as_of_timestamp(services, env, node, params)
    spans = [(SYSTEM, prefix_end(SYSTEM))]
    catalog = services.leases.current_catalog()
    for table in map(catalog.descriptors.get, tables) if catalog is not None else ():
        spans += table.key_spans if isinstance(table, TableDesc) else ()
    return _follower_ts_or_now(oldest, await services.admin.control.newest_follower_ts(spans), services)


def allows_later_timestamp(node: ast.Expr) -> bool:
    """Whether the expression is `with_max_staleness(...)`, which sets only a lower bound, so the query may also read at
    a later timestamp.
    """
    return _is_call(node, "with_max_staleness", 1)


def follower_function(services: SqlServices) -> CatalogFunction:
    """Return `follower_read_timestamp()` for use outside AS OF SYSTEM TIME."""

    def at(_context: types.EvalContext) -> int:
        database_us = physical_us(services.admin.control.follower_timestamp())
        return database_us - services.kv.clock.time.offset_us - UNIX_EPOCH_US

    return CatalogFunction("follower_read_timestamp", (), TIMESTAMPTZ, at, reads_catalog=False)


def trusted_now_us(services: SqlServices) -> int:
    """Return the wall time, or raise 57P03 if this node does not trust its clock (rules T1 and T8)."""
    services.kv.snapshot().fix()  # Only a trusted clock gives a snapshot its timestamp.
    time = services.kv.clock.time
    return time.running_us() - time.offset_us  # The wall clock itself may have been stepped just now.


def current_timestamp(services: SqlServices) -> Timestamp:
    """Return the database time as a timestamp, or raise 57P03 like `trusted_now_us`."""
    return make_timestamp(trusted_now_us(services) + services.kv.clock.time.offset_us)


def _follower_ts_or_now(oldest: Timestamp, follower_ts: Timestamp, services: SqlServices) -> Timestamp:
    """Return `follower_ts`, the newest timestamp that followers can serve, or the current time if it is before
    `oldest`.

    In that case leaseholders must serve the read anyway, so it might as well see current data.
    """
    return follower_ts if follower_ts >= oldest else current_timestamp(services)


def _is_call(node: ast.Expr, name: str, count: int) -> TypeGuard[ast.FunctionCall]:
    return isinstance(node, ast.FunctionCall) and node.name == (name,) and len(node.args) == count


def _oldest_allowed(
    services: SqlServices, env: types.EvalContext, node: ast.Expr, params: Sequence[Datum]
) -> Timestamp | None:
    """Return the oldest timestamp that `with_max_staleness` allows, or None for any other expression."""
    if not _is_call(node, "with_max_staleness", 1):
        return None
    value = _constant(node.args[0], params)
    span = types.parse_text(INTERVAL, value, env) if isinstance(value, str) else value
    if not isinstance(span, Interval) or sort_key(span) <= 0:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "with_max_staleness needs a positive interval",
            position=node.pos,
        )
    return make_timestamp(max(1, physical_us(current_timestamp(services)) - sort_key(span)))


def _checked_time(at_us: int, now_us: int, node: ast.Expr) -> int:
    if at_us > now_us:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "AS OF SYSTEM TIME: cannot read the future", position=node.pos
        )
    if at_us <= 0:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "AS OF SYSTEM TIME: the time is out of range", position=node.pos
        )
    return at_us


def _timestamp_at(services: SqlServices, at_us: int, node: ast.Expr) -> Timestamp:
    """Convert a wall time to a timestamp, by adding the offset of database time (rule T9)."""
    time = services.kv.clock.time
    if at_us < time.offset_changed_us:
        changed = datetime.fromtimestamp(time.offset_changed_us / 1e6, UTC)
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f"AS OF SYSTEM TIME: cannot read before {changed:%Y-%m-%d %H:%M:%S} UTC",
            detail="The offset of database time changed then, after a clock had been wrong.",
            position=node.pos,
        )
    return make_timestamp(at_us + time.offset_us)


def _constant(node: ast.Expr, params: Sequence[Datum]) -> Datum:
    match node:
        case ast.Literal():
            return node.value
        case ast.Param():
            if node.index > len(params):
                raise sql_error(
                    SqlState.UNDEFINED_PARAMETER, f"there is no parameter ${node.index}", position=node.pos
                )
            return params[node.index - 1]
        case ast.Cast():
            return _constant(node.arg, params)
        case ast.Unary(op="-"):
            return None
    raise FeatureNotSupportedError(
        "AS OF SYSTEM TIME needs a constant or a parameter", hint=_TIME_HINT, position=node.pos
    )
