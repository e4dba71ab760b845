"""Long answers: what is read before the first row leaves, and how the rest ends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.errors import QueryCanceledError, RetryError, SqlError
from txndb.sql.session import streaming
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session
from txndb.txn.coordinator import Transaction
from txndb.txn.snapshots import SnapshotReads

COUNT = 1000
"""More rows than the store gives at once."""


@pytest.fixture(autouse=True)
def _little(monkeypatch: pytest.MonkeyPatch) -> None:
    """A batch of rows is a long answer."""
    monkeypatch.setattr(streaming, "GATHERED_BYTES", 1000)


async def _session() -> tuple[Database, Session]:
    db = Database()
    session = await db.session()
    session.enable_streaming()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY)")
    await session.execute(f"INSERT INTO t SELECT g FROM generate_series(1, {COUNT}) g")
    return db, session


async def _all(result: Result) -> tuple[int, str]:
    """How many rows it has, and the tag at its end."""
    assert result.rest is not None
    count = len(result.rows)
    assert count < COUNT
    async for batch in result.rest:
        count += len(batch)
    await result.rest.close()
    return count, result.rest.tag


def test_rows_come_in_pieces_by_either_protocol() -> None:
    async def run() -> None:
        _, session = await _session()
        async for result in session.simple("SELECT a FROM t; SELECT a FROM t ORDER BY a DESC"):
            assert await _all(result) == (COUNT, f"SELECT {COUNT}")
        assert session.transactions.current is None
        await session.prepare("", "SELECT a FROM t WHERE a > $1", (23,))
        session.bind("", "", [0])
        assert await _all(await session.run_portal("", final=True)) == (COUNT, f"SELECT {COUNT}")

    run_async(run())


def test_rows_with_side_effects_are_sent_in_batches() -> None:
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


def test_who_did_not_ask_for_pieces_gets_all_at_once() -> None:
    async def run() -> None:
        db, _ = await _session()
        assert len(await rows(await db.session(), "SELECT a FROM t")) == COUNT

    run_async(run())


def test_a_short_answer_has_no_rest() -> None:
    async def run() -> None:
        _, session = await _session()
        for sql in ("SELECT a FROM t LIMIT 5", "SELECT a FROM t WHERE a < 6", "TABLE t LIMIT 5"):
            result = await session.execute(sql)
            assert (result.tag, len(result.rows), result.rest) == ("SELECT 5", 5, None)

    run_async(run())


def _failing_scan(kind: Any, after: int, failures: list[Exception]) -> Any:
    """A scan that fails after so many batches, while there are failures."""
    whole = kind.scan

    async def scan(self: Any, *args: Any, **named: Any) -> AsyncIterator[Any]:
        seen = 0
        async for batch in whole(self, *args, **named):
            if seen == after and failures:
                raise failures.pop()
            await asyncio.sleep(0)  # as between two pages of a real one
            seen += 1
            yield batch

    return scan


def test_a_lost_query_begins_again_only_before_its_first_row(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        _, session = await _session()
        with monkeypatch.context() as patch:
            patch.setattr(SnapshotReads, "scan", _failing_scan(SnapshotReads, 0, [RetryError("lost")]))
            assert (await _all(await session.execute("SELECT a FROM t")))[0] == COUNT
        monkeypatch.setattr(SnapshotReads, "scan", _failing_scan(SnapshotReads, 2, [RetryError("lost")]))
        result = await session.execute("SELECT a FROM t")
        with pytest.raises(RetryError):
            await _all(result)

    run_async(run())


def test_rows_of_a_transaction_that_lost_its_locks_do_not_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        _, session = await _session()
        await session.execute("BEGIN")
        result = await session.execute("SELECT a FROM t")

        async def check(self: Transaction) -> None:
            raise RetryError("the transaction lost its locks")

        monkeypatch.setattr(Transaction, "check", check)
        with pytest.raises(RetryError):
            await _all(result)
        assert session.status == "E"

    run_async(run())


def test_an_error_after_rows_fails_the_block() -> None:
    async def run() -> None:
        _, session = await _session()
        await session.execute("BEGIN")
        result = await session.execute(f"SELECT 1 / (a - {COUNT}) FROM t")
        with pytest.raises(SqlError) as caught:
            await _all(result)
        assert (caught.value.code, session.status) == ("22012", "E")

    run_async(run())


def test_a_cancel_between_two_pieces_ends_it() -> None:
    async def run() -> None:
        _, session = await _session()
        result = await session.execute("SELECT a FROM t")
        session.cancel()
        with pytest.raises(QueryCanceledError):
            await _all(result)
        assert len((await session.execute("SELECT a FROM t WHERE a = 1")).rows) == 1

    run_async(run())


@pytest.mark.parametrize("end", ["close", "session"])
def test_a_snapshot_is_given_back_with_its_answer(end: str) -> None:
    async def run() -> None:
        _, session = await _session()
        result = await session.execute("SELECT a FROM t")
        assert result.rest is not None
        block = result.rest.block  # type: ignore[attr-defined]
        assert block.lease is not None
        await (result.rest.close() if end == "close" else session.close())
        assert block.lease is None

    run_async(run())


def test_a_statement_timeout_counts_from_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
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
            await _all(result)

    run_async(run())
