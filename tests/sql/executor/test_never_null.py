"""Tests of the operator flag `never_null`, which promises a non-NULL result for non-NULL arguments.

Compiled expressions skip the NULL check on the result of a flagged operator. Other operators, such as `->>`, can return
NULL even for a NOT NULL column, so their results must still be checked.
"""

from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest

from tests.support.fuzz.values import VALUES
from tests.support.sql.harness import Database, rows, run_async
from tests.support.sql.type_cases import context, from_source
from txndb.exceptions import SqlError
from txndb.sql.functions.registry import OPERATORS
from txndb.sql.types import parse_text
from txndb.sql.types.core import type_by_oid

ANYENUM = 3500
CONTEXT = context()


def samples(oid: int) -> Iterator[Any]:
    if oid == ANYENUM:
        yield from (1, 2)
        return
    type_ = type_by_oid(oid)
    yield from (parse_text(type_, text, CONTEXT) for text in VALUES[type_.name][:12] if len(text) < 50)


@pytest.mark.parametrize(
    "name", [name for name, found in OPERATORS.items() if any(r.never_null for r in found)]
)
def test_an_operator_that_declares_never_null_returns_no_null(name: str) -> None:
    for row in (row for row in OPERATORS[name] if row.never_null):
        computed = 0
        for values in product(*map(samples, row.args)):
            try:
                result = row.fn(*values)
            except SqlError:
                continue
            assert result is not None, (row.args, values)
            assert row.source is None or from_source(row.source, list(values), CONTEXT) is not None
            computed += 1
        assert computed, row.args


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "parameter"),
    [
        ("j ->> 's' <> $1", "a"),
        ("NOT (j ->> 's' = $1)", "a"),
        ("(j ->> 'n')::int + $1", 1),
        ("(j -> 'n')::int > $1", 1),
        ("j #>> '{a,b}' || $1", "a"),
        ("j ->> 's' = $1 OR k = 0", "a"),
        ("length(j ->> $1)", "s"),
    ],
)
def test_a_strict_operator_may_return_null_for_a_not_null_column(expression: str, parameter: object) -> None:
    async def check() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, j jsonb NOT NULL)")
        await session.execute("INSERT INTO t VALUES (1, '{}')")
        assert await rows(session, f"SELECT {expression} FROM t", parameter) == [(None,)]

    run_async(check())
