"""Parses and evaluates the expression test cases in `tests/sql/types/tables`.

Each line has an operator, function, cast or aggregate with its arguments, and after `->` PostgreSQL's result:

    op + ; int4 '1' ; int4 '2' -> integer: 3
    fn round ; numeric '2.5' -> numeric: 3
    cast varchar(3) ; text 'abcd' -> character varying: abc
    agg sum ; int4 '1' '2' NULL -> bigint: 3

Arguments are separated by ` ; `. Each is a type followed by a literal or NULL. The type `unknown` marks an untyped
literal, and ␤ stands for a newline. A prefix operator has one argument, and an aggregate's argument has one literal per
row. The result is a type and a value as text (`NULL` for NULL), or `error SQLSTATE: message`.

`evaluate` computes a line's result with txndb, and `Case.sql` is the same expression as a query for PostgreSQL. If
PostgreSQL 18 is installed, the tests also check every result against it. `make records` rewrites the files with its
results.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

from tests.support.timing import assert_fewer_steps
from txndb.exceptions import SqlError
from txndb.sql.bridge import interruptible
from txndb.sql.functions import resolve_aggregate, resolve_function, resolve_operator
from txndb.sql.types import (
    RUNTIME,
    EvalContext,
    SqlType,
    cannot_cast,
    find_cast,
    format_text,
    format_type,
    lookup_type,
    parse_text,
)
from txndb.sql.types.core import UNKNOWN
from txndb.sql.types.random_draws import RandomDraws
from txndb.sql.types.text.match_time import WORKER
from txndb.sql.types.zones import zone_by_name

NOW_US = 757_382_400_000_000
"""The fixed current time of the test cases: 2024-01-01 00:00 UTC, in microseconds since 2000-01-01."""

CALL_STEPS_MAX: Final = 20_000_000
"""The CPU time limit, in steps of the reference loop, for evaluating one test expression.

A node runs all statements on one thread, so a slow built-in function would stall it. The slowest test case normally
takes a tenth of this limit.
"""

_LITERAL = re.compile(r"NULL|'((?:[^']|'')*)'")


class Argument(NamedTuple):
    type_name: str
    literals: tuple[str | None, ...]


class Case(NamedTuple):
    kind: str
    name: str
    arguments: tuple[Argument, ...]

    @property
    def sql(self) -> str:
        texts = [_sql_literal(argument.type_name, argument.literals[0]) for argument in self.arguments]
        if self.kind == "cast":
            return f"select cast({texts[0]} as {self.name})"
        if self.kind == "fn":
            return f"select {self.name}({', '.join(texts)})" if texts else f"select {self.name}()"
        if self.kind == "op":
            return (
                f"select {self.name} {texts[0]}"
                if len(texts) == 1
                else f"select {texts[0]} {self.name} {texts[1]}"
            )
        rows = [
            "(" + ", ".join(_sql_literal(a.type_name, a.literals[n]) for a in self.arguments) + ")"
            for n in range(len(self.arguments[0].literals))
        ]
        names = ", ".join(f"c{n}" for n in range(len(self.arguments)))
        return f"select {self.name}({names}) from (values {', '.join(rows)}) t({names})"


def _sql_literal(type_name: str, literal: str | None) -> str:
    text = "NULL" if literal is None else "'" + literal.replace("'", "''") + "'"
    return text if type_name == "unknown" else f"cast({text} as {type_name})"


def parse_case(line: str) -> Case:
    """Parse the expression of a test case, such as `op + ; int4 '1' ; int4 '2'`."""
    head, *parts = line.split(" ; ")
    kind, _, name = head.strip().partition(" ")
    return Case(kind, name.strip(), tuple(_argument(part) for part in parts))


def _argument(text: str) -> Argument:
    first = _LITERAL.search(text)
    assert first is not None, text
    literals = tuple(
        None if found[0] == "NULL" else found[1].replace("''", "'").replace("␤", "\n")
        for found in _LITERAL.finditer(text)
    )
    return Argument(text[: first.start()].strip(), literals)


class Context(EvalContext):
    """An evaluation context that also measures the CPU time of the harness's own cross-checks.

    The harness computes many values twice, by different methods, and compares them. `repeated_s` adds up the time of
    the second computations, so that it is not counted in the expression's own time.
    """

    repeated_s = 0.0

    @contextmanager
    def repeating(self) -> Iterator[None]:
        began_s = time.thread_time()
        yield
        self.repeated_s += time.thread_time() - began_s


def context(zone: str = "UTC") -> Context:
    """Return an evaluation context for a time zone, with a fixed clock and fixed random values."""
    return Context(
        zone=zone_by_name(zone),
        txn_time_us=NOW_US,
        clock_us=lambda: NOW_US,
        random=RandomDraws(Random(1).random, lambda count: bytes(range(count))),
    )


def evaluate(case: Case, zone: str = "UTC") -> str:
    """Evaluate a test expression with txndb, and return `type: value` or `error SQLSTATE: message`."""
    ctx = context(zone)
    began_s = time.thread_time()
    try:
        result, value = copy_context().run(_compute_as_a_node_does, case, ctx)
        text = "NULL" if value is None else format_text(result, value, ctx)
        answer = f"{format_type(result.oid)}: {text}"
    except SqlError as error:
        answer = f"error {error.code}: {error.message}"
    took_s = time.thread_time() - began_s - ctx.repeated_s
    assert_fewer_steps(max(took_s, ctx.repeated_s), CALL_STEPS_MAX)
    return answer


def _compute_as_a_node_does(case: Case, ctx: Context) -> tuple[SqlType, Any]:
    """Compute on a greenlet, from which a long search for a regular expression moves to a worker thread."""
    WORKER.set(_in_another_thread)
    steps = interruptible(partial(_compute, case, ctx))
    try:
        while True:
            steps.send(None)
    except StopIteration as end:
        return end.value


async def _in_another_thread(call: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call).result()


def _typed(argument: Argument, ctx: Context) -> tuple[SqlType, list[Any]]:
    if argument.type_name == "unknown":
        return UNKNOWN, list(argument.literals)
    quoted = argument.type_name.startswith('"')
    sql_type = lookup_named(argument.type_name, quoted)
    values = []
    for text in argument.literals:
        value = None if text is None else parse_text(sql_type.base, text, ctx)
        values.append(coerce(sql_type.base, sql_type, value, ctx, "explicit"))
    return sql_type, values


def lookup_named(text: str, quoted: bool = False) -> SqlType:
    """Look up a type by a name that may have modifiers, such as numeric(10,2)."""
    found = re.fullmatch(r"([^(]*?)(?:\(([0-9, -]+)\))?((?:\[\])*)", text.strip('"'))
    assert found is not None, text
    modifiers = [int(number) for number in found[2].split(",")] if found[2] else []
    return lookup_type(found[1].strip() + found[3], modifiers, quoted=quoted)


def coerce(source: SqlType, target: SqlType, value: Any, ctx: Context, how: Any) -> Any:
    """Convert a value with the cast that the binder would choose."""
    cast = find_cast(source, target, how)
    if cast is None:
        raise cannot_cast(source, target)
    if cast.fn is None or value is None:
        return value
    return _evaluate_both_ways(cast, [value], ctx)


def _compute(case: Case, ctx: Context) -> tuple[SqlType, Any]:
    typed = [_typed(argument, ctx) for argument in case.arguments]
    types = [sql_type for sql_type, _ in typed]
    if case.kind == "cast":
        target = lookup_named(case.name, case.name.startswith('"'))
        return target, coerce(types[0], target, typed[0][1][0], ctx, "explicit")
    if case.kind == "agg":
        return _aggregate(case.name, types, [values for _, values in typed], ctx)
    values = [values[0] for _, values in typed]
    if case.kind == "op":
        operator = resolve_operator(case.name, types[0] if len(types) == 2 else None, types[-1])
        return operator.result, _call(operator, types, values, ctx)
    function = resolve_function(case.name, types)
    return function.result, _call(function, types, values, ctx)


def _call(resolved: Any, types: list[SqlType], values: list[Any], ctx: Context) -> Any:
    if resolved.revision is not None:  # Only stored definitions can have the earlier form.
        resolved = resolved.revised_form()
    values = [
        coerce(have, want, value, ctx, "implicit")
        for have, want, value in zip(types, resolved.arg_types, values, strict=True)
    ]
    if resolved.strict and any(value is None for value in values):
        return None
    return _evaluate_both_ways(resolved, values, ctx)


def _evaluate_both_ways(computed: Any, values: list[Any], ctx: Context) -> Any:
    """Call the implementation of a built-in function, operator or cast on `values`, and return the result.

    Some built-ins also have a Python source template, which the query compiler inlines instead of the call. Assert that
    the template gives the same value or error.
    """
    expected = _outcome(lambda: computed.fn(ctx, *values) if computed.needs else computed.fn(*values))
    if computed.source is not None:
        with ctx.repeating():
            compiled = _outcome(lambda: from_source(computed.source, values, ctx))
        assert repr(compiled) == repr(expected), (computed.source, values)
    if isinstance(expected, SqlError):
        raise expected
    return expected


def _outcome(compute: Callable[[], Any]) -> Any:
    """Return the computation's value, or the SQL error that it raises."""
    try:
        return compute()
    except SqlError as error:
        return error


def from_source(source: str, values: list[Any], ctx: EvalContext) -> Any:
    """Compile a built-in's Python expression template, as the query compiler would, and evaluate it on `values`."""
    names = [f"v{n}" for n in range(len(values))]
    namespace: dict[str, Any] = {}
    code = f"def run(ctx, {', '.join(names)}):\n    return {source.format(*names)}\n"
    exec(code, dict(RUNTIME), namespace)
    return namespace["run"](ctx, *values)


def _aggregate(
    name: str, types: list[SqlType], columns: list[list[Any]], ctx: Context
) -> tuple[SqlType, Any]:
    aggregate = resolve_aggregate(name, types)
    rows = []
    for row in zip(*columns, strict=True):
        converted = [
            coerce(have, want, value, ctx, "implicit")
            for have, want, value in zip(types, aggregate.arg_types, row, strict=True)
        ]
        if not (aggregate.strict and any(value is None for value in converted)):
            rows.append(converted)
    whole = aggregate.final(_folded(aggregate, rows))
    if aggregate.combine is not None and aggregate.result.kind != "float":
        middle = len(rows) // 2
        with ctx.repeating():
            halves = aggregate.combine(_folded(aggregate, rows[:middle]), _folded(aggregate, rows[middle:]))
            combined = aggregate.final(halves)
        assert combined == whole or whole != whole
    return aggregate.result, whole


def _folded(aggregate: Any, rows: list[list[Any]]) -> Any:
    state = aggregate.init()
    for row in rows:
        state = aggregate.step(state, *row)
    return state
