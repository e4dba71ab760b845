"""SET TRANSACTION preserves the transaction's earlier work, and fails in the same cases as in PostgreSQL."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.exceptions import SqlError
from txndb.sql.catalog.leases import CatalogLease
from txndb.sql.session.session import Session
from txndb.sql.startup import open_session
from txndb.txn.api import ReadView

READ_WRITE = "SET TRANSACTION READ WRITE"
READ_ONLY = "SET TRANSACTION READ ONLY"


async def _session() -> Session:
    session = await Database().session()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
    await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1, $2)")
    return session


async def _copied(session: Session) -> None:
    copy: Any = (await session.execute("COPY t FROM STDIN")).copy
    await copy.write(b"1\t1\n")
    await copy.finish()


async def _write(session: Session, how: str) -> None:
    if how == "COPY":
        await _copied(session)
    else:
        await session.execute(how)


WRITES = ("EXECUTE ins(1, 1)", "EXPLAIN ANALYZE INSERT INTO t VALUES (1, 1)", "COPY")


@pytest.mark.slow
@pytest.mark.parametrize("mode", [READ_WRITE, READ_ONLY])
@pytest.mark.parametrize("how", WRITES)
def test_writes_before_set_transaction_are_committed(how: str, mode: str) -> None:
    async def run() -> tuple[list[str], list[Any]]:
        session = await _session()
        await session.execute("BEGIN")
        await _write(session, how)
        tags = [(await session.execute(sql)).tag for sql in (mode, "COMMIT")]
        return tags, await rows(session, "SELECT a FROM t")

    assert run_async(run()) == (["SET", "COMMIT"], [(1,)])


def test_writes_before_begin_in_a_multi_statement_query_are_committed() -> None:
    async def run() -> list[Any]:
        session = await _session()
        await outcome(session, f"EXECUTE ins(9, 9); BEGIN; {READ_WRITE}; COMMIT")
        return await rows(session, "SELECT a FROM t")

    assert run_async(run()) == [(9,)]


@pytest.mark.parametrize("mode", [READ_WRITE, READ_ONLY])
def test_set_transaction_keeps_savepoints_and_cursors(mode: str) -> None:
    async def run() -> list[Any]:
        session = await _session()
        await outcome(session, "INSERT INTO t VALUES (1, 1), (2, 2)")
        for sql in ("BEGIN", "SAVEPOINT s", mode, "ROLLBACK TO s"):
            await session.execute(sql)
        await session.execute("DECLARE c CURSOR FOR SELECT a FROM t ORDER BY a")
        assert session.transactions.current is not None
        attempt = session.transactions.current.txn
        await session.execute(mode)
        assert session.transactions.current.txn is attempt
        return [await rows(session, "FETCH c"), await rows(session, "FETCH c")]

    assert run_async(run()) == [[(1,)], [(2,)]]


@pytest.mark.parametrize("mode", [READ_WRITE, READ_ONLY])
def test_set_transaction_keeps_a_suspended_portal(mode: str) -> None:
    async def run() -> list[Any]:
        session = await _session()
        await outcome(session, "INSERT INTO t VALUES (1, 1), (2, 2)")
        await session.execute("BEGIN")
        await session.prepare("p", "SELECT a FROM t ORDER BY a")
        session.bind("c", "p")
        first = (await session.run_portal("c", 1)).rows
        assert session.transactions.current is not None
        attempt = session.transactions.current.txn
        await session.execute(mode)
        assert session.transactions.current.txn is attempt
        return [first, (await session.run_portal("c", 1)).rows]

    assert run_async(run()) == [[(1,)], [(2,)]]


def test_read_only_mode_set_mid_transaction_appears_in_show_and_rejects_later_writes() -> None:
    async def run() -> tuple[list[Any], list[str], list[Any]]:
        session = await _session()
        for sql in ("BEGIN", "EXECUTE ins(1, 1)", READ_ONLY):
            await session.execute(sql)
        shown = await rows(session, "SHOW transaction_read_only")
        codes = []
        for sql in ("EXECUTE ins(2, 2)", "CREATE TABLE u (a int)", "SELECT a FROM t FOR UPDATE"):
            await session.execute("ROLLBACK")
            await session.execute("BEGIN")
            await session.execute("SELECT a FROM t")
            await session.execute(READ_ONLY)
            codes.append((await error_of(session, sql)).code)
        await session.execute("ROLLBACK")
        return shown, codes, await rows(session, "SELECT a FROM t")

    assert run_async(run()) == ([("on",)], ["25006"] * 3, [])


def test_read_only_mode_set_inside_a_savepoint_ends_with_the_savepoint() -> None:
    """As in PostgreSQL, both ROLLBACK TO and RELEASE undo a READ ONLY mode that was set after the savepoint."""

    async def run() -> list[Any]:
        session = await _session()
        await session.execute("BEGIN")
        for number, end in enumerate(("ROLLBACK TO s", "RELEASE s")):
            for sql in ("SAVEPOINT s", READ_ONLY, end, f"EXECUTE ins({number}, 0)"):
                await session.execute(sql)
        await session.execute("COMMIT")
        return await rows(session, "SELECT a FROM t ORDER BY a")

    assert run_async(run()) == [(0,), (1,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "sql", "code"),
    [
        (("BEGIN READ ONLY",), READ_WRITE, ""),
        (("BEGIN READ ONLY", "SELECT a FROM t"), READ_WRITE, "25001"),
        (("BEGIN READ ONLY", "EXPLAIN SELECT a FROM t"), READ_WRITE, "25001"),
        (("BEGIN READ ONLY", "DECLARE c CURSOR FOR SELECT a FROM t"), READ_WRITE, "25001"),
        (("BEGIN READ ONLY", "SAVEPOINT s"), READ_WRITE, "25001"),
        (("BEGIN", "SELECT a FROM t", READ_ONLY), READ_WRITE, "25001"),
        (("BEGIN", "SAVEPOINT s", READ_ONLY), READ_WRITE, "25001"),
        (("BEGIN", READ_ONLY, "SAVEPOINT s"), READ_WRITE, "25001"),
        (("BEGIN", "SELECT a FROM t"), READ_WRITE, ""),
        (("BEGIN", "EXECUTE ins(1, 1)"), "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "25001"),
        (("BEGIN", "SAVEPOINT s"), "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", "25001"),
        (("BEGIN", "EXECUTE ins(1, 1)"), "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", ""),
        (("BEGIN",), "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", ""),
    ],
)
def test_transaction_mode_changes_after_a_query_or_savepoint_are_rejected_as_in_postgres(
    before: tuple[str, ...], sql: str, code: str
) -> None:
    async def run() -> str:
        session = await _session()
        for earlier in before:
            await session.execute(earlier)
        return (await outcome(session, sql)).error or ""

    assert run_async(run()) == code


SET_ON = "SET transaction_read_only = on"
SET_OFF = "SET transaction_read_only TO off"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "sql", "code"),
    [
        (("BEGIN", SET_ON), "EXECUTE ins(1, 1)", "25006"),
        (("BEGIN", "SET LOCAL transaction_read_only = 'yes'"), "EXECUTE ins(1, 1)", "25006"),
        (("BEGIN", "EXECUTE ins(1, 1)", SET_ON), "EXECUTE ins(2, 2)", "25006"),
        (("BEGIN", "SAVEPOINT s", SET_ON, "ROLLBACK TO s"), "EXECUTE ins(1, 1)", ""),
        (("BEGIN", SET_ON, "COMMIT"), "EXECUTE ins(1, 1)", ""),
        ((SET_ON,), "EXECUTE ins(1, 1)", ""),
        (("BEGIN READ ONLY", SET_OFF), "EXECUTE ins(1, 1)", ""),
        (("BEGIN READ ONLY", "SET transaction_read_only TO DEFAULT"), "EXECUTE ins(1, 1)", ""),
        (("BEGIN READ ONLY", "RESET transaction_read_only"), "EXECUTE ins(1, 1)", ""),
        (("BEGIN READ ONLY", "SELECT a FROM t"), SET_OFF, "25001"),
        (("BEGIN READ ONLY", "SAVEPOINT s"), SET_OFF, "25001"),
        (("BEGIN",), "SET transaction_read_only = nosuch", "22023"),
        (("BEGIN", "SELECT a FROM t"), "SET transaction_isolation = 'read committed'", "25001"),
        (("BEGIN", "SAVEPOINT s"), "SET LOCAL transaction_isolation = 'read committed'", "25001"),
        (("BEGIN", "SELECT a FROM t"), "SET transaction_isolation = 'Serializable'", ""),
        (("BEGIN",), "SET transaction_isolation = 'read committed'", ""),
        (("BEGIN",), "SET transaction_isolation = 'nosuch'", "22023"),
        (("BEGIN", READ_WRITE), "BEGIN READ ONLY; EXECUTE ins(1, 1)", "25006"),
    ],
)
def test_setting_transaction_read_only_or_transaction_isolation_behaves_like_set_transaction(
    before: tuple[str, ...], sql: str, code: str
) -> None:
    async def run() -> str:
        session = await _session()
        for earlier in before:
            await session.execute(earlier)
        return (await outcome(session, sql)).error or ""

    assert run_async(run()) == code


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "code"),
    [
        ("SELECT 1; BEGIN READ ONLY; EXECUTE ins(1, 1)", "25006"),
        ("SET TRANSACTION READ ONLY; EXECUTE ins(1, 1)", "25006"),
        (f"{SET_ON}; EXECUTE ins(1, 1)", "25006"),
        (f"{SET_ON}; BEGIN; EXECUTE ins(1, 1)", "25006"),
        ("SET LOCAL transaction_read_only = on; SELECT 1; BEGIN READ WRITE", "25001"),
        ("SELECT a FROM t; BEGIN ISOLATION LEVEL READ COMMITTED", "25001"),
        ("SHOW timezone; BEGIN AS OF SYSTEM TIME '-1us'; EXECUTE ins(1, 1)", "25006"),
        ("SELECT a FROM t; BEGIN AS OF SYSTEM TIME '-1us'", "25001"),
    ],
)
def test_transaction_modes_apply_to_a_multi_statement_query(sql: str, code: str) -> None:
    """READ ONLY, isolation levels and AS OF SYSTEM TIME apply to the implicit transaction of a multi-statement query.

    If a BEGIN is rejected because it changes the mode too late, it opens no transaction block, and the session is left
    idle.
    """

    async def run() -> tuple[str, str]:
        session = await _session()
        error = (await outcome(session, sql)).error or ""
        return error, session.status

    assert run_async(run()) == (code, "E" if "BEGIN" in sql and code == "25006" else "I")


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["SET TRANSACTION READ ONLY", SET_ON, "BEGIN READ ONLY"])
def test_read_only_mode_applies_to_an_extended_protocol_batch(mode: str) -> None:
    """Writes made before the transaction becomes read-only are committed, and later writes are rejected."""

    async def run() -> tuple[str, list[Any], list[Any]]:
        session = await _session()
        for sql in ("EXECUTE ins(1, 1)", mode):
            await _run(session, sql)
        shown = await rows(session, "SHOW transaction_read_only")
        await session.sync()
        if session.status == "T":
            await session.execute("COMMIT")
        await _run(session, mode)
        with pytest.raises(SqlError) as caught:
            await _run(session, "EXECUTE ins(2, 2)")
        await session.fail(caught.value)
        await session.sync()
        await session.execute("ROLLBACK")
        return caught.value.code, shown, await rows(session, "SELECT a FROM t")

    assert run_async(run()) == ("25006", [("on",)], [(1,)])


async def _run(session: Session, sql: str) -> None:
    """Run a statement with Parse, Bind and Execute, but without Sync."""
    await session.prepare("", sql)
    session.close_portal("")
    session.bind("", "")
    await session.run_portal("")


def test_show_transaction_read_only_reports_the_effective_mode() -> None:
    async def run() -> list[Any]:
        session = await _session()
        shown = []
        for sql in (
            "BEGIN READ ONLY",
            "COMMIT",
            "SET default_transaction_read_only = on",
            "BEGIN READ WRITE",
        ):
            await session.execute(sql)
            shown += await rows(session, "SHOW transaction_read_only")
        return [value for (value,) in shown]

    assert run_async(run()) == ["on", "off", "on", "off"]


def test_set_transaction_as_of_system_time_uses_the_historical_catalog(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After SET TRANSACTION AS OF SYSTEM TIME, statements use the catalog as it was at that timestamp (rule S2).

    With the current catalog, every statement would fail with 40001 if any DDL had committed since the timestamp.
    """

    async def run() -> list[Any]:
        session = await _session()
        acquire_at, asked = session.services.leases.acquire_at, []

        async def watched(view: ReadView) -> CatalogLease:
            asked.append(await acquire_at(view))
            return asked[0]

        monkeypatch.setattr(session.services.leases, "acquire_at", watched)
        await session.execute("BEGIN")
        await session.execute("SET TRANSACTION AS OF SYSTEM TIME '-1us'")
        await session.execute("SELECT a FROM t")
        assert session.transactions.current is not None
        return [len(asked), session.transactions.current.catalog_use.lease is asked[0]]

    assert run_async(run()) == [1, True]


def test_read_only_default_from_connection_options_rejects_ddl() -> None:
    async def run() -> str:
        session = await open_session(
            (await Database().start()).services, "root", "defaultdb", {"default_transaction_read_only": "on"}
        )
        return (await error_of(session, "CREATE TABLE t (a int)")).code

    assert run_async(run()) == "25006"
