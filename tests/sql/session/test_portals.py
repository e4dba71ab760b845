"""Tests of extended-protocol portals that are fetched a few rows at a time.

They check which writes of its own transaction a portal sees, and when a portal is closed.
"""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.exceptions import InFailedTransactionError, SqlError
from txndb.memory.budget import MemoryKind
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.sql.session.session import Session

COUNT = 1000
"""The number of rows in the test table, chosen so that a scan needs more than one page to read them."""
ROWS = [(a, a) for a in range(1, COUNT + 1)]


async def _session() -> Session:
    session = await Database().session()
    await session.execute("CREATE TABLE t (id int PRIMARY KEY, a int)")
    await session.execute(f"INSERT INTO t SELECT g, g FROM generate_series(1, {COUNT}) g")
    await session.execute("PREPARE negate AS UPDATE t SET a = -a")
    return session


async def _open(session: Session, name: str = "c", sql: str = "SELECT id, a FROM t") -> list[Any]:
    """Open a portal, and fetch its first two rows."""
    await session.prepare("", sql)
    session.bind(name, "")
    return (await session.run_portal(name, 2)).rows


async def _rest(session: Session, name: str = "c") -> list[Any]:
    """Fetch a portal's remaining rows, 100 at a time."""
    found: list[Any] = []
    while True:
        result = await session.run_portal(name, 100)
        found += result.rows
        if not result.suspended:
            return found


async def _code(session: Session, name: str = "c") -> str:
    with pytest.raises(SqlError) as caught:
        await session.run_portal(name, 2)
    return caught.value.code


async def _write(session: Session, sql: str) -> None:
    copy: Any = (await session.execute(sql)).copy
    if copy is not None:
        await copy.write(f"{COUNT + 1}\t0\n".encode())
        await copy.finish()


WRITES = (
    "UPDATE t SET a = -a",
    "UPDATE t SET id = id + 100000 WHERE id <= 3",
    "DELETE FROM t WHERE id > 10",
    "EXECUTE negate",
    "EXPLAIN ANALYZE UPDATE t SET a = -a",
    "COPY t FROM STDIN",
    "TRUNCATE t",
    "DROP TABLE t",
)


@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
def test_suspended_portal_does_not_see_later_writes_of_its_transaction(write: str) -> None:
    async def run() -> list[Any]:
        session = await _session()
        await session.execute("BEGIN")
        first = await _open(session)
        await _write(session, write)
        return first + await _rest(session)

    assert run_async(run()) == ROWS


@pytest.mark.slow
@pytest.mark.parametrize("max_rows", [0, 7])
@pytest.mark.parametrize("write", WRITES)
def test_portal_does_not_see_writes_made_after_bind(write: str, max_rows: int) -> None:
    async def run() -> list[Any]:
        session = await _session()
        await session.execute("BEGIN")
        await session.prepare("", "SELECT id, a FROM t")
        session.bind("c", "")
        await _write(session, write)
        first = (await session.run_portal("c", max_rows)).rows
        assert len(first) == (max_rows or COUNT)
        return first + (await _rest(session) if max_rows else [])

    assert run_async(run()) == ROWS


def test_read_only_portal_sees_data_as_of_bind_and_writing_portal_as_of_execute() -> None:
    """A read-only portal sees the data as of its Bind message, and a portal that writes sees it as of its Execute
    message.

    SELECT FOR UPDATE counts as writing.
    """

    async def run() -> list[Any]:
        session = await _session()
        texts = {
            "write": "INSERT INTO t VALUES (0, 0)",
            "query": "SELECT count(*) FROM t",
            "change": "UPDATE t SET a = 7 WHERE id = 0 RETURNING a",
            "lock": "SELECT a FROM t WHERE id = 0 FOR UPDATE",
        }
        for name, sql in texts.items():
            await session.prepare(name, sql)
            session.bind(name, name)
        found = [(await session.run_portal(name)).rows for name in texts]
        await session.sync()
        return found

    assert run_async(run()) == [[], [(COUNT,)], [(7,)], [(7,)]]


@pytest.mark.slow
@pytest.mark.parametrize("max_rows", [0, 2])
def test_error_while_buffering_a_portal_before_a_write_is_raised_only_when_the_portal_is_fetched(
    max_rows: int,
) -> None:
    async def run() -> None:
        session = await _session()
        await session.execute("BEGIN")
        await session.prepare("", f"SELECT 1 / (id - {COUNT}) FROM t")
        session.bind("never", "")
        session.bind("later", "")
        if max_rows:
            assert (await session.run_portal("later", max_rows)).rows == [(0,), (0,)]
        for _ in range(2):
            await session.execute("UPDATE t SET a = -a")
        assert await rows(session, "SELECT a FROM t WHERE id = 1") == [(1,)]
        with pytest.raises(SqlError, match="division by zero"):
            await _rest(session, "later")
        assert session.status == "E"

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "tag"),
    [
        ("INSERT INTO t VALUES (-1, 0), (-2, 0), (-3, 0) RETURNING id", "INSERT 0"),
        ("UPDATE t SET a = 0 WHERE id <= 3 RETURNING id", "UPDATE"),
        ("SHOW ALL", "SHOW"),
        ("SELECT id FROM t LIMIT 3", "SELECT"),
    ],
)
@pytest.mark.parametrize("max_rows", [0, 2])
def test_row_limit_of_an_execute_message_applies_to_every_statement_that_returns_rows(
    sql: str, tag: str, max_rows: int
) -> None:
    """The row limit of an Execute message also applies to SHOW and to RETURNING, and the next Execute fetches the
    remaining rows.

    Executing the portal again after its last row returns no rows, and does not repeat its INSERT or UPDATE.
    """

    async def run() -> None:
        session = await _session()
        await session.execute("BEGIN")
        await session.prepare("", sql)
        session.bind("c", "")
        result = await session.run_portal("c", max_rows)
        assert (len(result.rows) == 2, result.suspended) == (bool(max_rows), bool(max_rows))
        if max_rows:
            result = await session.run_portal("c")
            assert result.rows
        assert result.tag == (tag if tag == "SHOW" else f"{tag} {len(result.rows)}")
        result = await session.run_portal("c", max_rows)
        assert (result.rows, result.tag) == ([], tag if tag == "SHOW" else f"{tag} 0")
        await error_of(session, "SELECT 1 / 0")
        with pytest.raises(InFailedTransactionError):
            await session.run_portal("c")

    run_async(run())


def test_portal_does_not_see_later_writes_of_its_implicit_transaction() -> None:
    async def run() -> list[Any]:
        session = await _session()
        await session.prepare("", "UPDATE t SET a = a WHERE id = 1")
        session.bind("", "")
        await session.run_portal("")
        first = await _open(session)
        await session.prepare("", "UPDATE t SET a = -a")
        session.bind("", "")
        await session.run_portal("")
        return first + await _rest(session)

    assert run_async(run()) == ROWS


def test_rollback_to_savepoint_keeps_portals_opened_before_the_savepoint() -> None:
    async def run() -> list[Any]:
        session = await _session()
        await session.execute("BEGIN")
        first = await _open(session)
        for sql in ("SAVEPOINT s", "UPDATE t SET a = -a", "ROLLBACK TO s", "DELETE FROM t"):
            await session.execute(sql)
        return first + await _rest(session)

    assert run_async(run()) == ROWS


def test_rollback_to_savepoint_closes_portals_opened_after_the_savepoint() -> None:
    """Three portals are opened after the savepoint, and the rollback must close them all.

    One is partly fetched, one reads a table whose creation is rolled back, and one has not been executed.
    """

    async def run() -> tuple[list[str], int]:
        session = await _session()
        for sql in ("BEGIN", "SAVEPOINT s", "CREATE TABLE u (id int PRIMARY KEY, a int)"):
            await session.execute(sql)
        await session.execute("INSERT INTO u SELECT id, a FROM t")
        await session.execute("UPDATE t SET a = -a")
        await _open(session)
        await _open(session, "d", "SELECT id, a FROM u")
        await session.prepare("", "SELECT id, a FROM t")
        session.bind("unread", "")
        await session.execute("ROLLBACK TO s")
        codes = [await _code(session, name) for name in ("c", "d", "unread")]
        return codes, len(await _open(session))

    assert run_async(run()) == (["34000"] * 3, 2)


def test_release_savepoint_moves_its_portals_to_the_enclosing_savepoint() -> None:
    async def run() -> tuple[list[Any], str]:
        session = await _session()
        for sql in ("BEGIN", "SAVEPOINT outer_level", "SAVEPOINT inner_level"):
            await session.execute(sql)
        first = await _open(session)
        for sql in ("RELEASE inner_level", "SAVEPOINT other", "ROLLBACK TO other"):
            await session.execute(sql)
        found = first + await _rest(session)
        await session.execute("ROLLBACK TO outer_level")
        return found, await _code(session)

    assert run_async(run()) == (ROWS, "34000")


def test_unfetched_rows_of_a_portal_spill_before_the_transaction_writes() -> None:
    async def run() -> None:
        session = await _session()
        budget = session.services.budget
        budget.statement_bytes = 1000
        budget.write_buffer_bytes = 1000
        await session.execute("BEGIN")
        await session.prepare("all", "SELECT id, a FROM t ORDER BY id", ())
        session.bind("rest", "all")
        first = await session.run_portal("rest", 1)
        await session.execute("UPDATE t SET a = -a")
        assert session.holdings.reservation(MemoryKind.RESULT).spillable_bytes < 2000
        assert first.rows + (await session.run_portal("rest")).rows == ROWS

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("change", ["INSERT INTO t VALUES (0, 0)", "ALTER TABLE t ADD COLUMN b int"])
def test_transaction_with_a_suspended_portal_commits_under_its_catalog_lease(
    change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Closing a partly fetched portal at COMMIT must not release the transaction's catalog lease before the commit.

    The commit needs the lease for two things: its expiry is the upper bound on the commit timestamp (rule D1), and a
    transaction that ran DDL passes it to `revoke`, which ends the leases on the old catalog version (rule D2).
    """

    async def run() -> tuple[bool, list[bool]]:
        session = await _session()
        revoked: list[bool] = []

        async def revoke(txn: Any, held: Any, lock_timeout_us: int) -> None:
            revoked.append(held is lease)

        monkeypatch.setattr(session.services.leases, "revoke", revoke)
        await session.execute("BEGIN")
        await session.execute(change)
        await _open(session)
        assert session.transactions.current is not None
        lease, txn = session.transactions.current.catalog_use.lease, session.transactions.current.txn
        assert txn.attempt.bounds.not_after == TIMESTAMP_MAX
        await session.execute("COMMIT")
        return txn.attempt.bounds.not_after < TIMESTAMP_MAX, revoked

    assert run_async(run()) == (True, [True] if change.startswith("ALTER") else [])


@pytest.mark.slow
def test_portal_has_no_side_effects_for_unfetched_rows() -> None:
    async def run() -> None:
        session = await _session()
        await session.execute("CREATE SEQUENCE s")
        await session.execute("BEGIN")
        assert await _open(session, sql="SELECT nextval('s') FROM t") == [(1,), (2,)]
        assert (await session.execute("SELECT currval('s')")).rows == [(2,)]
        assert len(await _rest(session)) == COUNT - 2

    run_async(run())
