"""Simulated clients that use PostgreSQL's extended query protocol run transactions correctly, and detect bugs
injected into portals and statement batches.
"""

from __future__ import annotations

import asyncio
import contextlib
from random import Random

import msgspec
import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.exceptions import InFailedTransactionError, QueryCanceledError, SqlError
from txndb.sim.messages import ExtendedSession
from txndb.sim.run import NODE_PARTS, Request, load_parts
from txndb.sim.world import World
from txndb.sql.session.session import Session

pytestmark = pytest.mark.slow

SEEDS = range(24)
"""The seeds for the client's random choice of protocol messages.

Together, they cover every way in which the client begins, continues and ends a transaction.
"""


async def _two_sessions() -> tuple[Session, Session]:
    database = Database()
    session = await database.session()
    await session.execute("CREATE TABLE t (id int PRIMARY KEY, a int)")
    await session.execute("INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)")
    return session, await database.session()


@pytest.mark.parametrize("seed", SEEDS)
def test_statements_between_begin_and_commit_form_one_transaction(seed: int) -> None:
    async def run() -> None:
        session, other = await _two_sessions()
        client = ExtendedSession(session, lambda: 1.0, Random(seed))
        for sql in ("BEGIN", "UPDATE t SET a = 11 WHERE id = 1", "SAVEPOINT s", "DELETE FROM t"):
            await client.execute(sql)
            assert client.status == "T"
        await client.execute("ROLLBACK TO SAVEPOINT s")
        await client.execute("INSERT INTO t VALUES ($1, $2)", (4, 40))
        assert (await client.execute("SELECT a FROM t ORDER BY id")).rows == [(11,), (20,), (30,), (40,)]
        assert await rows(other, "SELECT a FROM t ORDER BY id") == [(10,), (20,), (30,)]
        assert (await client.execute("COMMIT")).tag == "COMMIT"
        assert client.status == "I"
        assert await rows(other, "SELECT a FROM t ORDER BY id") == [(11,), (20,), (30,), (40,)]

    run_async(run())


def test_slow_reader_fetches_a_consistent_result_in_parts() -> None:
    async def run(seed: int) -> list[str]:
        session, other = await _two_sessions()
        seen: list[str] = []

        def reading_us() -> int:
            seen.append(session.status)
            return 1_000

        client = ExtendedSession(session, lambda: 1.0, Random(seed), reading_us)
        await client.execute("BEGIN READ ONLY")
        reading = asyncio.ensure_future(client.execute("SELECT id, a FROM t ORDER BY id"))
        await rows(other, "UPDATE t SET a = 0")
        assert (await reading).rows in ([(1, 10), (2, 20), (3, 30)], [(1, 0), (2, 0), (3, 0)])
        return seen

    seen = [run_async(run(seed)) for seed in SEEDS]
    assert {status for statuses in seen for status in statuses} == {"T"}, (
        "expected the result to be fetched in parts while the transaction is open"
    )


@pytest.mark.parametrize("seed", SEEDS)
def test_no_statement_runs_after_the_client_disconnects(seed: int) -> None:
    async def run() -> None:
        session, other = await _two_sessions()
        client = ExtendedSession(session, lambda: 1.0, Random(seed))
        client.cancel()
        for sql in ("BEGIN", "UPDATE t SET a = 0", "COMMIT"):
            with contextlib.suppress(QueryCanceledError, InFailedTransactionError):
                await client.execute(sql)
        assert session.status == "I"
        assert await rows(other, "SELECT a FROM t ORDER BY id") == [(10,), (20,), (30,)]

    run_async(run())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_failed_transaction_rejects_statements_until_it_ends(seed: int, end: str) -> None:
    async def run() -> None:
        session, other = await _two_sessions()
        client = ExtendedSession(session, lambda: 1.0, Random(seed))
        await client.execute("BEGIN")
        await client.execute("UPDATE t SET a = 0")
        with pytest.raises(SqlError):
            await client.execute("SELECT a / 0 FROM t")
        assert client.status == "E"
        with pytest.raises(InFailedTransactionError):
            await client.execute("UPDATE t SET a = 1")
        assert (await client.execute(end)).tag == "ROLLBACK"
        assert client.status == "I"
        assert (await client.execute("UPDATE t SET a = a + 1 WHERE id = $1", (1,))).tag == "UPDATE 1"
        assert await rows(other, "SELECT a FROM t ORDER BY id") == [(11,), (20,), (30,)]

    run_async(run())


def _violation(workload: str, seed: int = 1) -> str:
    drawn = Request(workload=workload, faults="none", nodes=3, seconds=3.0).options(seed)
    client = msgspec.structs.replace(drawn.client, extended=1.0)
    return (
        World(msgspec.structs.replace(drawn, client=client, page_rows=2), load_parts(NODE_PARTS))
        .run()
        .violation
    )


def test_portal_that_sees_later_writes_of_its_transaction_is_detected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def skip_materialize(portals: object, block: object) -> None:
        """Inject a bug: do not buffer the remaining rows of partly fetched portals."""

    monkeypatch.setattr("txndb.sim.messages._LOOKS_SHARE", 1.0)
    assert _violation("append") == ""
    monkeypatch.setattr("txndb.sql.session.queries.portal_registry.OpenQueries.materialize", skip_materialize)
    assert any("LookError: a portal over SELECT" in _violation("append", seed) for seed in range(1, 21))


def test_simulator_detects_a_statement_batch_that_is_not_atomic(monkeypatch: pytest.MonkeyPatch) -> None:
    assert _violation("bank", seed=3) == ""
    monkeypatch.setattr("txndb.sql.session.session.opens_no_implicit_block", lambda node: True)
    monkeypatch.setattr("txndb.sim.messages._LOOKS_SHARE", 0.0)  # An open portal would notice the bug first.
    assert "read at" in _violation("bank", seed=3)
