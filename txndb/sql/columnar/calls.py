"""The allow-list of functions, operators and casts. Each is translated only where DuckDB's result is the same."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NoReturn, Protocol

from txndb.exceptions import ColumnarError
from txndb.primitives.datum import Datum
from txndb.sql.columnar import values as v
from txndb.sql.columnar.values import FAILS, Value
from txndb.sql.columnar.zones import with_offset
from txndb.sql.plan.expr import Call, Expr
from txndb.sql.types import core as t
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US, UNIX_EPOCH_US
from txndb.sql.types.numeric.decimals import numeric_precision_scale
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.zones import Zone

INTEGERS: Final = frozenset((t.INT2.oid, t.INT4.oid, t.INT8.oid))
_FLOATS: Final = frozenset((t.FLOAT4.oid, t.FLOAT8.oid))
_TEXTS: Final = frozenset((t.TEXT.oid, t.VARCHAR.oid, t.NAME.oid))
_MOMENTS: Final = frozenset((t.DATE.oid, t.TIMESTAMP.oid, t.TIMESTAMPTZ.oid))
MOMENT_US_MAX: Final = 1900 * 365 * DAY_US
"""The greatest distance from the year 2000, in microseconds, at which date arithmetic is translated for DuckDB."""
_DATE_FIELDS: Final = ("year", "quarter", "month", "week", "day", "dow", "isodow", "doy", "isoyear")
_DAYS: Final = ("year", "quarter", "month", "week", "day")
SEARCH_BYTES_MAX: Final = 256
"""The longest string that a translated substring search may look for.

DuckDB cannot interrupt such a search (rule V7), and its time is the product of the two strings' lengths.
"""
BACKTRACKING_BYTES_MAX: Final = 32
"""The longest LIKE pattern that is translated if DuckDB has to match it by backtracking, character by character."""


class Arguments(Protocol):
    """Translates the arguments of a call."""

    zone: Zone

    def value(self, expr: Expr) -> Value: ...
    def constant(self, expr: Expr) -> Datum: ...
    def parameter(self, value: Datum, type_: t.SqlType) -> Value: ...


def refuse(call: Call) -> NoReturn:
    arguments = ", ".join(str(arg.type.base) for arg in call.args)
    what = f"the cast from {arguments} to {call.type}" if call.cast else f"{call.name}({arguments})"
    raise ColumnarError(f"{what} is not supported")


def _values(given: Arguments, call: Call, allowed: frozenset[int]) -> list[Value]:
    if not all(arg.type.oid in allowed for arg in call.args):
        refuse(call)
    return [given.value(arg) for arg in call.args]


def _null(given: Arguments, call: Call) -> Value:
    return given.parameter(None, call.type)


# --- comparisons


def comparable(given: Arguments, values: Sequence[Value], *, for_order: bool = False) -> list[str]:
    """Return an SQL expression for each value, such that DuckDB compares them as txndb would compare the values."""
    oids = {value.type.oid for value in values}
    if len(oids) > 1 and oids <= _MOMENTS:
        convert = _instant if t.TIMESTAMPTZ.oid in oids else _wall_clock
        values = [convert(given, value) for value in values]
    elif len(oids) > 1 and not any(oids <= family for family in (INTEGERS, _FLOATS, _TEXTS)):
        raise ColumnarError(
            f"comparing {' with '.join(sorted({str(one.type) for one in values}))} is not supported"
        )
    return [value.sort_key if for_order else value.key for value in v.aligned(values)]


def _comparison(given: Arguments, call: Call) -> Value:
    operands = [given.value(arg) for arg in call.args]
    left, right = comparable(given, operands, for_order=call.name not in ("=", "<>"))
    return v.boolean(f"({left} {call.name} {right})")


# --- numbers


def _arithmetic(given: Arguments, call: Call) -> Value:
    if any(arg.type.oid in _MOMENTS for arg in call.args):
        return _calendar_arithmetic(given, call)
    if len(call.args) == 1:
        return _sign_change(given, call)
    if call.type.oid == t.FLOAT8.oid:
        return v.float_arithmetic(call.name, *_values(given, call, _FLOATS))
    is_numeric = call.type.oid == t.NUMERIC.oid and call.name != "%"
    a, b = _values(given, call, frozenset((t.NUMERIC.oid,)) if is_numeric else INTEGERS)
    if call.name in "+-":
        result = v.add(call.name, a, b)
    elif call.name == "*":
        result = v.multiply(a, b)
    else:
        result = v.divide(a, b) if is_numeric else v.divide_whole("//" if call.name == "/" else "%", a, b)
    return result._replace(type=call.type) if is_numeric else v.as_integer(result, call.type)


def _sign_change(given: Arguments, call: Call) -> Value:
    (value,) = _values(given, call, INTEGERS | _FLOATS | {t.NUMERIC.oid})
    wide = "DOUBLE" if value.type.kind == ValueKind.FLOAT else v.integer_type(value.bound)
    result = value._replace(sql=f"({call.name}(CAST({value.sql} AS {wide})))", type=call.type)
    return v.as_integer(result, call.type) if call.type.oid in INTEGERS else result


def _round(given: Arguments, call: Call) -> Value:
    if call.args[0].type.oid != t.NUMERIC.oid:
        refuse(call)
    value = given.value(call.args[0])
    scale = given.constant(call.args[1]) if call.args[1:] else 0
    if scale is not None and not 0 <= scale <= v.QUOTIENT_SCALE:
        refuse(call)
    return _null(given, call) if scale is None else v.rounded(value, scale)


def _to_numeric(value: Value, call: Call) -> Value:
    value = value._replace(type=call.type)
    if call.type.typmod < 0:
        return value
    precision, scale = numeric_precision_scale(call.type.typmod)
    if not 0 <= scale <= v.QUOTIENT_SCALE:
        refuse(call)
    value = v.rounded(value, scale)
    limit = 10**precision
    if value.bound < limit:
        return value
    sql = f"(CASE WHEN abs({value.sql}) >= {v.literal(limit).sql} THEN {FAILS} ELSE {value.sql} END)"
    return value._replace(sql=sql, bound=limit)


def cast(given: Arguments, call: Call) -> Value:
    value = given.value(call.args[0])
    target = call.type
    source = value.type.oid
    is_exact = source in INTEGERS or source == t.NUMERIC.oid
    if call.name.startswith("relabel") and value.type.kind == target.kind:
        return value._replace(type=target)
    if is_exact and target.oid == t.NUMERIC.oid:
        return _to_numeric(value, call)
    if target.typmod >= 0 or target.oid == t.NAME.oid:
        refuse(call)
    if is_exact and target.oid in INTEGERS:
        return v.as_integer(v.rounded(value, 0), target)
    if is_exact and target.oid == t.FLOAT8.oid:
        return v.to_float(value)
    if source in INTEGERS and target.oid in _TEXTS:
        return Value(f"CAST({value.sql} AS VARCHAR)", target)
    if (source, target.oid) == (t.BOOL.oid, t.INT4.oid):
        return Value(f"CAST({value.sql} AS BIGINT)", target, 1)
    if source == t.BPCHAR.oid and target.oid in _TEXTS:
        return Value(f"rtrim({value.sql}, ' ')", target)
    if source in _MOMENTS and target.oid in _MOMENTS:
        return _convert_moment(given, value, target)
    refuse(call)


# --- dates and timestamps


def _moment(value: Value, type_: t.SqlType) -> Value:
    """Return a date or timestamp as `type_`. Raise `ColumnarError` if it may be infinite or close to overflowing."""
    if value.bound * (DAY_US if type_.oid == t.DATE.oid else 1) > MOMENT_US_MAX:
        raise ColumnarError("arithmetic on infinite or very distant dates is not supported")
    return value._replace(type=type_)


def _zoned(given: Arguments, value: Value, target: t.SqlType) -> Value:
    """Convert between an instant and the wall-clock time in the session's zone."""
    zone = given.zone
    is_to_local = target.oid == t.TIMESTAMP.oid
    symbol = "+" if is_to_local else "-"
    if zone.fixed is None:
        return _moment(
            with_offset(value, symbol, zone.offset_at if is_to_local else zone.offset_of_local), target
        )
    return _moment(v.add(symbol, value, v.literal(zone.fixed * SECOND_US)), target)


def _wall_clock(given: Arguments, value: Value) -> Value:
    if value.type.oid == t.DATE.oid:
        return _moment(v.multiply(value, v.literal(DAY_US)), t.TIMESTAMP)
    return _zoned(given, value, t.TIMESTAMP) if value.type.oid == t.TIMESTAMPTZ.oid else value


def _instant(given: Arguments, value: Value) -> Value:
    return (
        value
        if value.type.oid == t.TIMESTAMPTZ.oid
        else _zoned(given, _wall_clock(given, value), t.TIMESTAMPTZ)
    )


def _convert_moment(given: Arguments, value: Value, target: t.SqlType) -> Value:
    if target.oid == t.TIMESTAMPTZ.oid:
        return _instant(given, value)
    local = _moment(_wall_clock(given, value), t.TIMESTAMP)
    if target.oid == t.TIMESTAMP.oid:
        return local
    days = f"(({local.sql} + {MOMENT_US_MAX}) // {DAY_US} - {MOMENT_US_MAX // DAY_US})"  # this rounds down
    return Value(days, t.DATE, local.bound // DAY_US + 1)


def _calendar_arithmetic(given: Arguments, call: Call) -> Value:
    first, second = call.args
    if second.type.oid != t.INTERVAL.oid:
        a, b = _values(given, call, frozenset((t.DATE.oid, t.INT4.oid)))
        return _moment(v.add(call.name, a, b), t.DATE)._replace(type=call.type)
    value = given.value(first)
    span = given.constant(second)
    if first.type.oid == t.DATE.oid:
        value = _wall_clock(given, value)
    if span is None:
        return _null(given, call)
    if span.months or (span.days and first.type.oid == t.TIMESTAMPTZ.oid and given.zone.fixed is None):
        refuse(call)
    microseconds = span.days * DAY_US + span.microseconds
    step = given.parameter(microseconds, t.INT8)._replace(
        bound=abs(span.days) * DAY_US + abs(span.microseconds)
    )
    return _moment(v.add(call.name, value, step), call.type)


def _field_and_local(given: Arguments, call: Call, fields: Sequence[str]) -> tuple[str | None, Value]:
    """Return the field name of an `extract` or `date_trunc` call, and its date/time argument as a local timestamp.

    The name is None if it is NULL. Raise `ColumnarError` unless it is one of `fields`.
    """
    if len(call.args) != 2 or call.args[1].type.oid not in _MOMENTS:
        refuse(call)
    field = given.constant(call.args[0])
    local = _wall_clock(given, given.value(call.args[1]))
    if field is not None and field.lower() not in fields:
        raise ColumnarError(f"the requested date/time field of {call.name}() is not supported")
    return field and fields[fields.index(field.lower())], _moment(local, t.TIMESTAMP)


def _duckdb_timestamp(local: Value) -> str:
    return f"make_timestamp(CAST({local.sql} AS BIGINT) + {UNIX_EPOCH_US})"


def _extract(given: Arguments, call: Call) -> Value:
    of_clock = () if call.args[1].type.oid == t.DATE.oid else ("hour", "minute")
    field, local = _field_and_local(given, call, (*_DATE_FIELDS, *of_clock))
    if field is None:
        return _null(given, call)
    number = Value(f"CAST(date_part('{field}', {_duckdb_timestamp(local)}) AS BIGINT)", t.NUMERIC, 9999)
    return v.to_float(number) if call.type.oid == t.FLOAT8.oid else number


def _date_trunc(given: Arguments, call: Call) -> Value:
    field, local = _field_and_local(given, call, (*_DAYS, "hour", "minute", "second"))
    if field is None:
        return _null(given, call)
    sql = (
        f"(epoch_us(CAST(date_trunc('{field}', {_duckdb_timestamp(local)}) AS TIMESTAMP)) - {UNIX_EPOCH_US})"
    )
    if field not in _DAYS:  # the value keeps its own offset, so an hour that occurs twice begins twice
        value = given.value(call.args[1])
        return value._replace(sql=f"({value.sql} - ({local.sql} - {sql}))", bound=value.bound + DAY_US)
    return _convert_moment(given, Value(sql, t.TIMESTAMP, local.bound + 366 * DAY_US), call.type)


# --- text


def _ascii(sql: str) -> str:
    """Wrap a text expression so that it fails on non-ASCII input, whose case DuckDB and txndb convert differently."""
    return f"(CASE WHEN strlen({sql}) > length({sql}) THEN {FAILS} ELSE {sql} END)"


def _matches_in_linear_time(pattern: str) -> bool:
    """Whether DuckDB matches a LIKE pattern in linear time. If the pattern has _ or an escape, DuckDB tries every
    position for each % except trailing ones.
    """
    searches = pattern.replace("\\\\", "_").replace("\\%", "_").rstrip("%").count("%")
    if searches and ("_" in pattern or "\\" in pattern):
        return searches == 1 and len(pattern.encode()) <= BACKTRACKING_BYTES_MAX
    return not searches or len(pattern.encode()) <= SEARCH_BYTES_MAX


def _short(sql: str) -> str:
    """Wrap a search string so that the DuckDB query fails if it is longer than `SEARCH_BYTES_MAX`."""
    return f"(CASE WHEN strlen({sql}) > {SEARCH_BYTES_MAX} THEN {FAILS} ELSE {sql} END)"


def _like(given: Arguments, call: Call) -> Value:
    if call.args[0].type.oid not in _TEXTS | {t.BPCHAR.oid}:
        refuse(call)
    text = given.value(call.args[0]).sql
    pattern = given.constant(call.args[1])
    if pattern is None:
        return _null(given, call)
    ignores_case = call.name.endswith("*")
    has_escapes = "\\" in pattern
    if (
        not _matches_in_linear_time(pattern)
        or pattern.endswith("\\")
        or (ignores_case and not pattern.isascii())
    ):
        raise ColumnarError(
            "the LIKE pattern needs backtracking or non-ASCII case folding, or ends in a backslash"
        )
    if ignores_case:
        text = f"lower({_ascii(text)})"
        pattern = pattern.lower()
    escape = " ESCAPE '\\'" * has_escapes
    return v.boolean(
        f"({text} {'NOT ' * (call.name[0] == '!')}LIKE {given.parameter(pattern, t.TEXT).sql}{escape})"
    )


def _substring(given: Arguments, call: Call) -> Value:
    """Translate substring, left or right, but only if the positions and lengths are positive constants.

    DuckDB would count a negative position from the end of the string.
    """
    if call.args[0].type.oid not in _TEXTS or any(arg.type.oid != t.INT4.oid for arg in call.args[1:]):
        refuse(call)
    text = given.value(call.args[0])
    numbers = [given.constant(arg) for arg in call.args[1:]]
    function = call.name if call.name in ("left", "right") else "substring"
    if None in numbers:
        return _null(given, call)
    if min(numbers) < 1 or sum(numbers) >= 1 << 30:
        refuse(call)
    arguments = ", ".join(given.parameter(number, t.INT4).sql for number in numbers)
    return Value(f"{function}({text.sql}, {arguments})", call.type)


def _of_texts(template: str) -> Callable[[Arguments, Call], Value]:
    def translate(given: Arguments, call: Call) -> Value:
        texts = _values(given, call, _TEXTS)
        if f"{{{len(texts)}}}" in template or f"{{{len(texts) - 1}}}" not in template:
            refuse(call)
        return Value(template.format(*(text.sql for text in texts)), call.type, (1 << 31) - 1)

    return translate


def _membership_key(given: Arguments, call: Call) -> Value:
    """Translate the call that maps an operand of `IN (subquery)` to its hash key (`row_subqueries.equality_key`).

    A string must yield the same key as in the row executor, which may compute the other operand.
    """
    value = given.value(call.args[0])
    return value._replace(sql=value.key) if value.type.kind == ValueKind.STR else value


CALLS: Final[dict[str, Callable[[Arguments, Call], Value]]] = {
    **dict.fromkeys(("=", "<>", "<", "<=", ">", ">="), _comparison),
    **dict.fromkeys(("+", "-", "*", "/", "%"), _arithmetic),
    "abs": _sign_change,
    "round": _round,
    **dict.fromkeys(("extract", "date_part"), _extract),
    "date_trunc": _date_trunc,
    **dict.fromkeys(("~~", "!~~", "~~*", "!~~*"), _like),
    **dict.fromkeys(("substring", "substr", "left", "right"), _substring),
    **dict.fromkeys(("length", "char_length", "character_length"), _of_texts("length({0})")),
    **dict.fromkeys(("position", "strpos"), _of_texts(f"strpos({{0}}, {_short('{1}')})")),
    **dict.fromkeys(("starts_with", "^@"), _of_texts("starts_with({0}, {1})")),
    **{name: _of_texts(f"{name}({_ascii('{0}')})") for name in ("lower", "upper")},
    "btrim": _of_texts("trim({0}, ' ')"),
    "||": _of_texts("({0} || {1})"),
    "key": _membership_key,
    "reached": lambda given, call: given.value(call.args[0]),  # it reads a subquery that may have failed
}
