"""Statements that differ only in comments, constants or the lengths of lists are parsed and planned once."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import patch

import pytest

from tests.support.sql.harness import new_session, outcome, rows, run_async
from txndb.sql.session.shared import services
from txndb.sql.types.core import INT2, INT4, TEXT

SCHEMA = """CREATE TABLE t (id serial PRIMARY KEY, n bigint, s varchar(9), at timestamptz);
    CREATE INDEX ON t (n) WHERE s = 'new'"""


def items(form: str, count: int) -> str:
    return ", ".join(form.format(number) for number in range(1, count + 1))


STATEMENTS: dict[str, Callable[[int], str]] = {
    "comment": lambda n: f"/* {n} */ SELECT * FROM t -- {n}",
    "savepoint": lambda n: f'SAVEPOINT "s_{n}"',
    "setting": lambda n: f"SET LOCAL app.tenant = '{n}'",
    "in": lambda n: f"SELECT * FROM t WHERE n IN ({items('{}', n)})",
    "in with parameters": lambda n: f"SELECT * FROM t WHERE n IN ({items('${}', n)}) /* {n} */",
    "values": lambda n: (
        f"INSERT INTO t (n, at) VALUES {items('({}, now())', n)}{', (NULL, now())' * (n % 2)}"
    ),
    "values with parameters": lambda n: f"INSERT INTO t (n, at) VALUES {items('(${}, now())', n)}",
    "with": lambda n: f"WITH v AS (VALUES {items('({})', n)}) SELECT * FROM v",
    "partial index": lambda n: f"SELECT * FROM t WHERE s = 'new' AND n = {n}",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", STATEMENTS)
def test_similar_statements_are_not_parsed_or_planned_again(name: str) -> None:
    async def scenario() -> None:
        session = await new_session()
        await outcome(session, SCHEMA)
        await session.execute("BEGIN")

        async def run(number: int) -> None:
            sql = STATEMENTS[name](number)
            if "$" in sql:
                await session.prepare("", sql)
                session.bind("", "", range(number))
                await session.run_portal("")
            else:
                await session.execute(sql)

        await run(20)
        plan_count = len(session.services.plans)
        with patch.object(services, "parse", side_effect=AssertionError):
            for number in (17, 21, 32):
                await run(number)
        assert len(session.services.plans) == plan_count

    run_async(scenario())


def test_prepared_multi_row_insert_keeps_its_parameter_types_and_text_across_schema_changes() -> None:
    async def scenario() -> None:
        session = await new_session()
        await session.execute("CREATE TABLE t (n int, s text)")
        sql = "INSERT INTO t VALUES ($1, $2), ($3, NULL), ($4, $5) /* a */"
        prepared = await session.prepare("p", sql, (INT2.oid, 0, INT4.oid, INT2.oid))
        assert prepared.param_types == (INT2, TEXT, INT4, INT2, TEXT)
        assert await rows(session, "SELECT statement FROM pg_prepared_statements") == [(sql,)]
        execute = "EXECUTE p (1, 'a', 70000, NULL, 'c')"
        await session.execute("ALTER TABLE t ALTER n TYPE bigint")
        await session.execute(execute)
        await session.execute("ALTER TABLE t RENAME TO u")
        assert (await outcome(session, execute)).error == "42P01"
        await session.execute("ALTER TABLE u RENAME TO t")
        await session.execute(execute)
        assert await rows(session, "SELECT * FROM t") == [(1, "a"), (70000, None), (None, "c")] * 2

    run_async(scenario())
