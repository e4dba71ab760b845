"""Large query results are streamed to the client.

These tests cover buffering before the first row is sent, and errors and cleanup once streaming has begun.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.exceptions import QueryCanceledError, RetryError, SqlError
from txndb.sql.session.api import Result
from txndb.sql.session.running import streaming
from txndb.sql.session.session import Session
from txndb.txn.coordinator import Transaction
from txndb.txn.reads.snapshots import SnapshotReads

COUNT = 1000
"""The number of rows in the test table, chosen so that a scan needs more than one page to read them."""


@pytest.fixture(autouse=True)
def _small_result_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the result buffer, so that one batch of rows is enough to start streaming."""
    monkeypatch.setattr(streaming, "GATHERED_BYTES", 1000)


async def _session() -> tuple[Database, Session]:
    db = Database()
    session = await db.session()
    session.enable_streaming()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY)")
    await session.execute(f"INSERT INTO t SELECT g FROM generate_series(1, {COUNT}) g")
    return db, session


async def _drain(result: Result) -> tuple[int, str]:
    """Consume a streamed result, and return its row count and command tag."""
    assert result.rest is not None
    count = len(result.rows)
    assert count < COUNT
    async for batch in result.rest:
        count += len(batch)
    await result.rest.close()
    return count, result.rest.tag


def test_large_results_are_streamed_in_the_simple_and_extended_query_protocols() -> None:
    async def run() -> None:
        _, session = await _session()
        async for result in session.simple("SELECT a FROM t; SELECT a FROM t ORDER BY a DESC"):
            assert await _drain(result) == (COUNT, f"SELECT {COUNT}")
        assert session.transactions.current is None
        await session.prepare("", "SELECT a FROM t WHERE a > $1", (23,))
        session.bind("", "", [0])
        assert await _drain(await session.run_portal("", final=True)) == (COUNT, f"SELECT {COUNT}")

    run_async(run())


@pytest.mark.slow
def test_query_with_side_effects_still_streams_rows_in_batches() -> None:
    async def run() -> None:
        _, session = await _session()
        await session.execute("CREATE SEQUENCE s")
        result = await session.execute("SELECT nextval('s') FROM generate_series(1, 10000)")
        assert result.rest is not None
        batches = [result.rows, *[batch async for batch in result.rest]]
        await result.rest.close()
        assert [value for batch in batches for (value,) in batch] == list(range(1, 10001))
        assert len(batches) < 100

    run_async(run())


def test_session_without_streaming_returns_all_rows_at_once() -> None:
    async def run() -> None:
        db, _ = await _session()
        assert len(await rows(await db.session(), "SELECT a FROM t")) == COUNT

    run_async(run())


def test_small_result_is_not_streamed() -> None:
    async def run() -> None:
        _, session = await _session()
        for sql in ("SELECT a FROM t LIMIT 5", "SELECT a FROM t WHERE a < 6", "TABLE t LIMIT 5"):
            result = await session.execute(sql)
            assert (result.tag, len(result.rows), result.rest) == ("SELECT 5", 5, None)

    run_async(run())


def _failing_scan(kind: Any, after: int, failures: list[Exception]) -> Any:
    """Return a replacement for the method `kind.scan` that injects errors.

    Each scan yields `after` batches, and then pops and raises an exception from `failures`, if any is left.
    """
    whole = kind.scan

    async def scan(self: Any, *args: Any, **named: Any) -> AsyncIterator[Any]:
        seen = 0
        async for batch in whole(self, *args, **named):
            if seen == after and failures:
                raise failures.pop()
            await asyncio.sleep(0)  # Yield, as a remote scan does between pages.
            seen += 1
            yield batch

    return scan


def test_query_is_retried_only_before_its_first_row_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        _, session = await _session()
        with monkeypatch.context() as patch:
            patch.setattr(SnapshotReads, "scan", _failing_scan(SnapshotReads, 0, [RetryError("lost")]))
            assert (await _drain(await session.execute("SELECT a FROM t")))[0] == COUNT
        monkeypatch.setattr(SnapshotReads, "scan", _failing_scan(SnapshotReads, 2, [RetryError("lost")]))
        result = await session.execute("SELECT a FROM t")
        with pytest.raises(RetryError):
            await _drain(result)

    run_async(run())


def test_streaming_fails_when_the_transaction_has_lost_its_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        _, session = await _session()
        await session.execute("BEGIN")
        result = await session.execute("SELECT a FROM t")

        async def check(self: Transaction) -> None:
            raise RetryError("the transaction lost its locks")

        monkeypatch.setattr(Transaction, "check", check)
        with pytest.raises(RetryError):
            await _drain(result)
        assert session.status == "E"

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("count", [COUNT, 10 * COUNT])
def test_streaming_confirms_the_locks_once_however_many_pages_it_reads(monkeypatch, count):
    """A confirmation lists every page that was locked, so one for each page would make the cost quadratic."""

    async def run():
        _, session = await _session()
        await session.execute(f"INSERT INTO t SELECT g FROM generate_series({COUNT + 1}, {count}) g")
        await session.execute("BEGIN")
        checks, check = [], Transaction.check
        monkeypatch.setattr(Transaction, "check", lambda self: checks.append(self) or check(self))
        result = await session.execute("SELECT a FROM t")
        assert len(result.rows) + sum([len(batch) async for batch in result.rest]) == count
        assert len(checks) == 1

    run_async(run())


def test_error_during_streaming_fails_the_transaction_block() -> None:
    async def run() -> None:
        _, session = await _session()
        await session.execute("BEGIN")
        result = await session.execute(f"SELECT 1 / (a - {COUNT}) FROM t")
        with pytest.raises(SqlError) as caught:
            await _drain(result)
        assert (caught.value.code, session.status) == ("22012", "E")

    run_async(run())


def test_cancel_request_between_row_batches_aborts_a_streamed_result() -> None:
    async def run() -> None:
        _, session = await _session()
        result = await session.execute("SELECT a FROM t")
        session.cancel()
        with pytest.raises(QueryCanceledError):
            await _drain(result)
        assert len((await session.execute("SELECT a FROM t WHERE a = 1")).rows) == 1

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("end", ["close", "session"])
def test_closing_a_streamed_result_or_its_session_releases_the_catalog_lease(end: str) -> None:
    async def run() -> None:
        _, session = await _session()
        result = await session.execute("SELECT a FROM t")
        assert result.rest is not None
        block = result.rest.block  # type: ignore[attr-defined]
        assert block.catalog_use.lease is not None
        await (result.rest.close() if end == "close" else session.close())
        assert block.catalog_use.lease is None

    run_async(run())


def test_statement_timeout_includes_the_time_spent_streaming(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        _, session = await _session()
        monkeypatch.setattr(SnapshotReads, "scan", _failing_scan(SnapshotReads, 0, []))
        await session.execute("SET statement_timeout = 30")
        result = await session.execute("SELECT a FROM t")
        assert result.rest is not None
        ended = asyncio.Event()
        asyncio.get_running_loop().call_later(0.04, ended.set)
        await ended.wait()
        with pytest.raises(QueryCanceledError):
            await _drain(result)

    run_async(run())
