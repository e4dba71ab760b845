"""Tests of user-defined functions and procedures that run on txndb only: concurrent transactions, retries, timeouts
and recursion limits.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

import txndb
from tests.support.sql.cluster_statements import run, state_of
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.exceptions import RetryError
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session

pytestmark = pytest.mark.slow

Pair = tuple[txndb.Connection, txndb.Connection]


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    with closing(txndb.connect(str(tmp_path))) as a, closing(txndb.connect(str(tmp_path))) as b:
        run(a, "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0)")
        run(a, "CREATE FUNCTION rate() RETURNS int RETURN 1")
        run(a, "CREATE FUNCTION fee() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN rate(); END'")
        a.commit()
        yield a, b


def test_error_for_a_body_without_a_result_names_every_statement_that_can_have_one(pair: Pair) -> None:
    with pytest.raises(txndb.ProgrammingError) as raised:
        run(pair[0], "CREATE FUNCTION purge() RETURNS int LANGUAGE sql AS 'DELETE FROM t'")
    assert raised.value.detail.endswith("must be SELECT or INSERT/UPDATE/DELETE/MERGE RETURNING.")


def test_replacing_a_function_waits_for_a_transaction_that_called_it_indirectly(pair: Pair) -> None:
    a, b = pair
    run(b, "SET lock_timeout = '50ms'; SELECT fee()")
    b.commit()
    run(a, "UPDATE t SET v = fee()")
    run(b, "CREATE FUNCTION other() RETURNS int RETURN 1")
    b.commit()
    run(b, "CREATE OR REPLACE FUNCTION rate() RETURNS int RETURN 2")
    assert state_of(b, "COMMIT") == "55P03"
    a.commit()
    run(b, "CREATE OR REPLACE FUNCTION rate() RETURNS int RETURN 2")
    b.commit()
    assert run(a, "SELECT fee()") == [(2,)]


@pytest.mark.parametrize("failing", ["UPDATE t SET v = 3", "PERFORM 1 / 0"])
def test_exception_handler_cannot_catch_a_serialization_failure(pair: Pair, failing: str) -> None:
    older, younger = pair
    run(older, "SELECT v FROM t WHERE k = 2")
    run(younger, "UPDATE t SET v = 1 WHERE k = 1")
    run(older, "UPDATE t SET v = 2 WHERE k = 1")
    assert (
        state_of(younger, f"DO 'BEGIN {failing}; EXCEPTION WHEN serialization_failure OR OTHERS THEN END'")
        == "40001"
    )


def test_exception_handler_catches_lock_not_available(pair: Pair) -> None:
    a, b = pair
    run(a, "UPDATE t SET v = 1 WHERE k = 1")
    handler = "WHEN lock_not_available THEN UPDATE t SET v = 9 WHERE k = 2"
    run(b, f"DO 'BEGIN PERFORM FROM t WHERE k = 1 FOR UPDATE NOWAIT; EXCEPTION {handler}; END'")
    b.commit()
    assert run(a, "SELECT v FROM t ORDER BY k") == [(1,), (9,)]


@pytest.mark.parametrize(
    "body", ["LOOP END LOOP", "LOOP PERFORM deep(9); END LOOP", "PERFORM pg_sleep(1000)"]
)
def test_statement_timeout_interrupts_a_loop_and_cannot_be_caught(body: str) -> None:
    async def scenario() -> None:
        session = await _session_with_recursive_function()
        await session.execute("SET statement_timeout = 30")
        error = await error_of(
            session, f"DO 'BEGIN {body}; EXCEPTION WHEN query_canceled OR OTHERS THEN END'"
        )
        assert (error.code, session.transactions.current, session.env.routines.call_stack.running) == (
            "57014",
            None,
            [],
        )

    run_async(scenario())


async def _session_with_recursive_function() -> Session:
    session = await Database().session()
    body = "BEGIN IF n = 0 THEN RETURN 0; END IF; RETURN (SELECT 1 + deep(n - 1)); END"
    await session.execute(f"CREATE FUNCTION deep(n int) RETURNS int LANGUAGE plpgsql AS '{body}'")
    return session


def test_deep_recursion_works_and_infinite_recursion_hits_the_depth_limit() -> None:
    async def scenario() -> None:
        session = await _session_with_recursive_function()
        assert (await error_of(session, "SELECT deep(-1)")).code == "54001"
        assert await rows(session, "SELECT deep(900)") == [(900,)]
        assert (await error_of(session, f"DO '{'BEGIN ' * 2000}{'END;' * 2000}'")).code == "54001"

    run_async(scenario())


@pytest.mark.parametrize("order", ["k", "k DESC", "v", "v DESC"])
def test_scan_does_not_see_the_writes_of_a_function_in_its_select_list(
    order: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.ranges.reading.SCAN_PAGE_ROWS_MAX", 3)

    async def scenario() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, v int UNIQUE)")
        await session.execute("INSERT INTO t SELECT 2 * n, -2 * n FROM generate_series(1, 10) n")
        body = "UPDATE t SET k = k + 1, v = v - 1 WHERE k = 22 - $1; SELECT $1"
        await session.execute(f"CREATE FUNCTION moved(int) RETURNS int LANGUAGE sql AS '{body}'")
        query = f"FROM t WHERE v <> -8 ORDER BY {order} LIMIT 8"
        assert await rows(session, f"SELECT k {query}") == await rows(session, f"SELECT moved(k) {query}")
        assert await rows(session, "SELECT count(*) FROM t WHERE k % 2 = 1") == [(8,)]

    run_async(scenario())


@pytest.mark.quick
@pytest.mark.parametrize(("losing", "code", "notices"), [(1, None, 2), (2, "40000", 2)])
def test_procedure_is_retried_only_before_its_first_commit(
    losing: int, code: str | None, notices: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY)")
        commits, commit = count(1), Block.commit

        async def lose_once(block: Block) -> None:
            if next(commits) == losing:
                await block.rollback()
                raise RetryError("lost")
            await commit(block)

        monkeypatch.setattr(Block, "commit", lose_once)
        sql = "DO $$ BEGIN FOR i IN 1..2 LOOP INSERT INTO t VALUES (i); RAISE NOTICE 'n'; COMMIT; END LOOP; END $$"
        assert ((await outcome(session, sql)).error or None, len(session.notices)) == (code, notices)
        assert await rows(session, "TABLE t") == ([(1,)] if code else [(1,), (2,)])

    run_async(scenario())
