"""The comparison operators of all types, and functions that inspect an argument of any type."""

from __future__ import annotations

import operator as op
from collections.abc import Callable, Iterator
from functools import partial
from itertools import permutations
from typing import Any, Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import (
    Builtin,
    Function,
    Generic,
    Implementation,
    Operator,
    Types,
    identity,
)
from txndb.sql.types import arithmetic, casts
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYENUM,
    BOOL,
    BPCHAR,
    CITEXT,
    DATE,
    DEFINITIONS,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    INTERVAL,
    NAME,
    NUMERIC,
    OIDVECTOR,
    RECORD,
    REGTYPE,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    XID,
    SqlType,
    type_by_oid,
)
from txndb.sql.types.nested.records import check_similar
from txndb.sql.types.numeric import decimals
from txndb.sql.types.ordering import record_key, sort_key
from txndb.sql.types.representations import strip_blanks
from txndb.sql.types.safeguards import NEVER_COMPARED
from txndb.sql.types.text.lettercase import lower

Test = Callable[[Datum, Datum], bool]

WORDS: Final = {"=": "eq", "<>": "ne", "<": "lt", "<=": "le", ">": "gt", ">=": "ge"}
PATTERN_SYMBOLS: Final = ("~<~", "~<=~", "~>~", "~>=~")
_TYPES: Final = [type_by_oid(oid) for oid, one in DEFINITIONS.items() if one.comparisons]
_KEY_SOURCES: Final = {BPCHAR: "{}.rstrip(' ')", INTERVAL: "interval_key({})"}


def _keyed(test: Test, left: Callable[[Datum], Any], right: Callable[[Datum], Any]) -> Test:
    return lambda a, b: test(left(a), right(b))


def _refuse_comparison(element_oid: int, *_arrays: Datum) -> NoReturn:
    message = f"could not identify a comparison function for type {type_by_oid(element_oid)}"
    raise sql_error(SqlState.UNDEFINED_FUNCTION, message)


def _compare_arrays(test: Test, types: Types) -> Implementation:
    if types[0].element in NEVER_COMPARED:
        return partial(_refuse_comparison, types[0].element)
    key = sort_key(types[0]) or identity
    return _keyed(test, key, key)


def compare_records(test: Test, key: Implementation, a: tuple[Datum, ...], b: tuple[Datum, ...]) -> bool:
    check_similar(a, b)  # Sort keys of different types cannot be compared.
    return test(key(a), key(b))


def _with_timestamptz(symbol: str, test: Test, local: SqlType, cast: Implementation) -> Iterator[Operator]:
    yield Operator(
        symbol, (local, TIMESTAMPTZ), BOOL, lambda ctx, a, b: test(cast(ctx, a), b), needs="session"
    )
    yield Operator(
        symbol, (TIMESTAMPTZ, local), BOOL, lambda ctx, a, b: test(a, cast(ctx, b)), needs="session"
    )


def _operators(symbol: str, word: str) -> Iterator[Operator]:
    """Yield the overloads of one comparison operator for all types. `symbol` is, say, "<", and `word` is then "lt".

    Where Python's own operator gives the SQL result, as for integers, compiled expressions use it inline.
    """
    test = getattr(op, word)
    sign = {"=": "==", "<>": "!="}.get(symbol, symbol)
    native = f"({{0}} {sign} {{1}})"
    pairs = [*permutations((INT2, INT4, INT8), 2), (NAME, TEXT), (TEXT, NAME), (ANYENUM, ANYENUM)]
    for t in _TYPES:
        key = sort_key(t)
        template = _KEY_SOURCES.get(t)
        if key is None:
            pairs.append((t, t))
        else:
            source = template and f"({template.format('{0}')} {sign} {template.format('{1}')})"
            yield Operator(symbol, (t, t), BOOL, _keyed(test, key, key), source=source)
    if symbol in ("=", "<>"):
        pairs.append((XID, XID))
        yield Operator(symbol, (XID, INT4), BOOL, _keyed(test, identity, casts.oid_of_int4), never_null=True)
    for pair in pairs:
        yield Operator(symbol, pair, BOOL, test, source=native, never_null=True)
    for pair in ((FLOAT8, FLOAT8), (FLOAT4, FLOAT4), (FLOAT4, FLOAT8), (FLOAT8, FLOAT4)):
        yield Operator(
            symbol, pair, BOOL, getattr(arithmetic, f"float_{word}"), source=f"float_{word}({{0}}, {{1}})"
        )
    yield Operator(
        symbol, (NUMERIC, NUMERIC), BOOL, getattr(decimals, word), source=f"numeric_{word}({{0}}, {{1}})"
    )
    yield Operator(symbol, (ANYARRAY, ANYARRAY), BOOL, Generic(partial(_compare_arrays, test)))
    yield Operator(symbol, (OIDVECTOR, OIDVECTOR), BOOL, test, source=native)
    yield Operator(symbol, (RECORD, RECORD), BOOL, partial(compare_records, test, record_key))
    yield Operator(symbol, (DATE, TIMESTAMP), BOOL, _keyed(test, arithmetic.date_as_timestamp, identity))
    yield Operator(symbol, (TIMESTAMP, DATE), BOOL, _keyed(test, identity, arithmetic.date_as_timestamp))
    yield from _with_timestamptz(symbol, test, DATE, arithmetic.date_as_timestamptz)
    yield from _with_timestamptz(symbol, test, TIMESTAMP, arithmetic.timestamp_as_timestamptz)


def _pattern_operators() -> Iterator[Operator]:
    """Yield `~<~` and its relatives, which compare text by code point whatever its collation."""
    for symbol in PATTERN_SYMBOLS:
        test = getattr(op, WORDS[symbol.strip("~")])
        yield Operator(symbol, (TEXT, TEXT), BOOL, test)
        yield Operator(symbol, (BPCHAR, BPCHAR), BOOL, _keyed(test, strip_blanks, strip_blanks))
        yield Operator(symbol, (CITEXT, CITEXT), BOOL, _keyed(test, lower, lower))


def _count_nulls(*values: Datum) -> int:
    return sum(value is None for value in values)


OPERATORS: Final = [one for symbol, word in WORDS.items() for one in _operators(symbol, word)]
BUILTINS: Final[tuple[Builtin, ...]] = (
    *OPERATORS,
    *_pattern_operators(),
    Function("num_nulls", (), INT4, _count_nulls, variadic=ANY, strict=False),
    Function("num_nonnulls", (), INT4, lambda *v: len(v) - _count_nulls(*v), variadic=ANY, strict=False),
    Function(
        "pg_typeof", (ANY,), REGTYPE, Generic(lambda t: lambda _: t[0].oid), strict=False, volatility="s"
    ),
)
