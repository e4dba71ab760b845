"""The extended-protocol messages up to a Sync message form a batch, which runs as one implicit transaction."""

from __future__ import annotations

from contextlib import aclosing
from typing import Any

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.exceptions import RetryError, SqlError, TxndbError
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session


async def _with_table() -> tuple[Database, Session]:
    db = Database()
    session = await db.session()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
    return db, session


async def _send(session: Session, sql: str, *, max_rows: int = 0, final: bool = False) -> Result:
    """Run a statement with Parse, Bind and Execute, but without Sync."""
    await session.prepare("", sql)
    session.close_portal("")
    session.bind("", "")
    return await session.run_portal("", max_rows, final=final)


async def _query(session: Session, sql: str) -> list[str]:
    """Run a simple query, and return its command tags."""
    return [result.tag async for result in session.simple(sql)]


async def _committed_keys(db: Database) -> list[Any]:
    """Return the primary keys of the committed rows in table `t`, read through a new session."""
    return await rows(await db.session(), "SELECT a FROM t ORDER BY a")


@pytest.mark.parametrize("text", ["INSERT INTO t VALUES (2, 2)", "SELECT 1; INSERT INTO t VALUES (2, 2)"])
def test_simple_query_commits_an_extended_protocol_batch_sent_without_sync(text: str) -> None:
    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        assert (await _query(session, text))[-1] == "INSERT 0 1"
        assert (session.status, session.transactions.current, session.queries.portals) == ("I", None, {})
        await error_of(session, "SELECT 1 / 0")
        assert await _committed_keys(db) == [(1,), (2,)]

    run_async(run())


def test_empty_simple_query_commits_an_extended_protocol_batch_sent_without_sync() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        assert await _query(session, " ;") == []
        assert await _committed_keys(db) == [(1,)]

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("text", ["SELECT 1 / 0", "SELEC", "SELECT 1; SELECT 1 / 0"])
def test_failed_simple_query_rolls_back_an_extended_protocol_batch_sent_without_sync(text: str) -> None:
    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        await error_of(session, text)
        assert session.transactions.current is None
        await _query(session, "INSERT INTO t VALUES (2, 2)")
        assert await _committed_keys(db) == [(2,)]

    run_async(run())


def test_simple_query_whose_commit_fails_returns_no_command_tag_and_stores_no_rows() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        db.kv.commits_to_fail = 1
        given: list[str] = []
        with pytest.raises(RetryError):
            async for result in session.simple("INSERT INTO t VALUES (2, 2)"):
                given.append(result.tag)
        assert (given, await _committed_keys(db)) == ([], [])

    run_async(run())


@pytest.mark.parametrize("text", ["COPY t FROM STDIN", "SELECT 1; COPY t FROM STDIN"])
def test_copy_from_stdin_is_committed_before_reporting_completion(text: str) -> None:
    """If the commit fails, the COPY must fail instead of returning its command tag."""

    async def copied(session: Session) -> str:
        tag = ""
        async with aclosing(session.simple(text)) as results:
            async for result in results:
                copy: Any = result.copy
                if copy is not None:
                    await copy.write(b"2\t2\n")
                    tag = await copy.finish()
        return tag

    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        db.kv.commits_to_fail = 1
        with pytest.raises(RetryError):
            await copied(session)
        assert (session.transactions.current, await _committed_keys(db)) == (None, [])
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        assert await copied(session) == "COPY 1"
        assert await _committed_keys(db) == [(1,), (2,)]

    run_async(run())


def test_copy_to_stdout_commits_the_implicit_transaction_before_reporting_completion() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        async for result in session.simple("COPY t TO STDOUT"):
            copy: Any = result.copy
            assert [lines async for lines in copy] == [[b"1\t1\n"]]
            assert (copy.tag, await _committed_keys(db)) == ("COPY 1", [(1,)])

    run_async(run())


def test_begin_turns_an_open_extended_protocol_batch_into_a_transaction_block() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        await _send(session, "INSERT INTO t VALUES (1, 1)")
        await _query(session, "BEGIN")
        assert session.status == "T"
        with pytest.raises(SqlError, match="division by zero"):
            await _query(session, "SELECT 1 / 0")
        assert session.status == "E"
        await _query(session, "ROLLBACK")
        assert await rows(session, "SELECT a FROM t") == []

    run_async(run())


async def _batch_error(session: Session, *texts: str) -> str:
    """Run the statements as one batch, and return the SQLSTATE of the last one, which must fail."""
    for sql in texts[:-1]:
        await _send(session, sql)
    with pytest.raises(TxndbError) as caught:
        await _send(session, texts[-1])
    await session.fail(caught.value)
    await session.sync()
    assert (session.status, session.transactions.current) == ("I", None)
    return caught.value.code


async def _tables(session: Session) -> list[Any]:
    return [row[1] for row in await rows(session, "SHOW TABLES")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("texts", "code"),
    [
        (["CREATE TABLE u (a int)", "INSERT INTO u VALUES (1)", "SELECT 1 / 0"], "22012"),
        (["DROP TABLE t", "SELECT 1 / 0"], "22012"),
        (["TRUNCATE t", "SELECT 1 / 0"], "22012"),
        (["EXECUTE ins(5)", "INSERT INTO t VALUES (1, 1)"], "23505"),
        (["SELECT 1", "EXECUTE ins(5)", "SELECT nope"], "42703"),
        (["EXPLAIN ANALYZE INSERT INTO t VALUES (5, 5)", "SELECT 1 / 0"], "22012"),
        (["INSERT INTO t VALUES (5, 5)", "VACUUM"], "25001"),
    ],
)
def test_failed_extended_protocol_batch_is_rolled_back_completely(texts: list[str], code: str) -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("INSERT INTO t VALUES (1, 1)")
        await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1, 0)")
        assert await _batch_error(session, *texts) == code
        assert await _tables(session) == ["t"]
        assert await _committed_keys(db) == [(1,)]

    run_async(run())


def test_copy_statement_in_a_failed_extended_protocol_batch_is_rolled_back() -> None:
    async def run() -> None:
        db, session = await _with_table()
        copy: Any = (await _send(session, "COPY t FROM STDIN")).copy
        await copy.write(b"1\t1\n")
        await copy.finish()
        assert await _batch_error(session, "SELECT 1 / 0") == "22012"
        assert await _committed_keys(db) == []

    run_async(run())


def test_set_statement_in_a_failed_extended_protocol_batch_is_rolled_back() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        await _batch_error(session, "SET application_name = 'x'", "SELECT 1 / 0")
        assert await rows(session, "SHOW application_name") == [("",)]
        await _send(session, "SET application_name = 'x'")
        await session.sync()
        assert await rows(session, "SHOW application_name") == [("x",)]

    run_async(run())


@pytest.mark.parametrize("max_rows", [0, 5])
def test_batch_that_reads_and_then_writes_cannot_lose_a_concurrent_update(max_rows: int) -> None:
    """Another transaction updates a row between the SELECT and the UPDATE of an extended-protocol batch.

    The batch must fail instead of being retried, because the client may have received the SELECT's result by sending
    a Flush message.
    """

    async def run() -> None:
        db, session = await _with_table()
        await session.execute("INSERT INTO t VALUES (1, 0)")
        older = await db.older_transaction()
        assert (await _send(session, "SELECT b FROM t WHERE a = 1", max_rows=max_rows)).rows == [(0,)]
        await older.execute("UPDATE t SET b = b + 1")
        await older.execute("COMMIT")
        with pytest.raises(RetryError):
            await _send(session, "UPDATE t SET b = 1 WHERE a = 1")
        await session.sync()

    run_async(run())


def test_transaction_control_and_nontransactional_statements_open_no_implicit_transaction() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        for sql in ("VACUUM", "COMMIT", "DISCARD ALL"):
            await _send(session, sql)
            assert session.transactions.current is None, sql
        for sql in ("SAVEPOINT s", "DECLARE c CURSOR FOR SELECT 1"):
            assert await _batch_error(session, sql) == "25P01"
        await _send(session, "BEGIN READ ONLY")
        await session.sync()
        assert (await rows(session, "SHOW transaction_read_only"), session.status) == ([("on",)], "T")

    run_async(run())


def test_single_statement_followed_by_sync_autocommits() -> None:
    async def run() -> None:
        db, session = await _with_table()
        for sql in ("SELECT a FROM t", "CREATE TABLE u (a int)", "INSERT INTO t VALUES (1, 1)"):
            await _send(session, sql, final=True)
            assert session.transactions.current is None
        await _send(session, "SELECT a FROM t", max_rows=1, final=True)
        assert session.transactions.current is None
        assert await _committed_keys(db) == [(1,)]

    run_async(run())


def test_default_transaction_read_only_setting_applies_to_batches_and_multi_statement_queries() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("INSERT INTO t VALUES (1, 1)")
        await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1, 0)")
        await session.execute("SET default_transaction_read_only = on")
        for sql in (
            "INSERT INTO t VALUES (2, 2)",
            "EXECUTE ins(2)",
            "TRUNCATE t",
            "SELECT a FROM t FOR UPDATE",
        ):
            assert await _batch_error(session, "SELECT a FROM t", sql) == "25006", sql
            assert (await error_of(session, f"SELECT 1; {sql}")).code == "25006", sql
            assert (await error_of(session, sql)).code == "25006", sql
        assert (await _send(session, "SELECT a FROM t")).rows == [(1,)]
        await session.sync()
        await session.execute("SET default_transaction_read_only = off")
        await _send(session, "SELECT 1")
        await _send(session, "INSERT INTO t VALUES (2, 2)")
        await session.sync()
        assert await _committed_keys(db) == [(1,), (2,)]

    run_async(run())


_RESULT_TYPE_CHANGED = "cached plan must not change result type"


@pytest.mark.slow
@pytest.mark.parametrize("max_rows", [0, 10])
@pytest.mark.parametrize("final", [False, True])
@pytest.mark.parametrize("change", ["ADD COLUMN z int DEFAULT 9", "DROP COLUMN b", "RENAME COLUMN b TO c"])
@pytest.mark.parametrize(
    "sql",
    ["SELECT * FROM t", "INSERT INTO t VALUES (5) RETURNING *", "SELECT * FROM t AS OF SYSTEM TIME '-1us'"],
)
def test_prepared_statement_fails_if_its_result_columns_changed(
    sql: str, change: str, final: bool, max_rows: int
) -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("INSERT INTO t VALUES (1, 1)")
        await session.prepare("p", sql)
        other = await db.session()
        await other.execute(f"ALTER TABLE t {change}")
        session.bind("", "p")
        with pytest.raises(SqlError, match=_RESULT_TYPE_CHANGED) as caught:
            await session.run_portal("", max_rows, final=final)
        assert caught.value.code == "0A000"
        await session.fail(caught.value)
        await session.sync()
        assert await _committed_keys(db) == [(1,)]
        session.close_prepared("p")
        await session.prepare("p", sql)
        session.bind("", "p")
        told = (await session.run_portal("", max_rows, final=final)).columns
        assert told == session.prepared.by_message["p"].columns
        await session.sync()

    run_async(run())


def test_prepared_statement_survives_ddl_that_keeps_its_result_columns() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.prepare("p", "SELECT * FROM t")
        for sql in (
            "DROP TABLE t",
            "CREATE TABLE t (a int PRIMARY KEY, b int)",
            "INSERT INTO t VALUES (1, 1)",
        ):
            await (await db.session()).execute(sql)
        session.bind("", "p")
        result = await session.run_portal("", final=True)
        assert (result.rows, result.columns) == ([(1, 1)], session.prepared.by_message["p"].columns)

    run_async(run())


def test_prepared_execute_command_fails_if_the_statement_it_runs_was_redefined_with_other_columns() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1) RETURNING a")
        await session.prepare("p", "EXECUTE ins(1)")
        await session.execute("DEALLOCATE ins")
        await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1) RETURNING a, b")
        session.bind("", "p")
        with pytest.raises(SqlError, match=_RESULT_TYPE_CHANGED):
            await session.run_portal("", final=True)
        assert await _committed_keys(db) == []

    run_async(run())


def test_sql_execute_fails_if_ddl_changed_its_result_columns() -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("PREPARE ins AS INSERT INTO t VALUES ($1) RETURNING *")
        await (await db.session()).execute("ALTER TABLE t ADD COLUMN z int")
        assert (await error_of(session, "EXECUTE ins(1)")).code == "0A000"
        assert await _committed_keys(db) == []

    run_async(run())


def test_named_portal_locks_its_rows_as_they_are_fetched() -> None:
    async def run() -> None:
        database = Database()
        session, other = await database.session(), await database.session()
        await session.execute("CREATE TABLE jobs AS SELECT generate_series(1, 9) AS id")
        await session.execute("BEGIN ISOLATION LEVEL READ COMMITTED")
        await session.prepare("take", "SELECT id FROM jobs ORDER BY id FOR UPDATE")
        session.bind("queue", "take")
        assert (await session.run_portal("queue", 2)).rows == [(1,), (2,)]
        await session.execute("DELETE FROM jobs WHERE id = 3")
        assert (await session.run_portal("queue", 1)).rows == [(4,)]
        free = await other.execute("SELECT min(id) FROM (SELECT id FROM jobs FOR UPDATE SKIP LOCKED) free")
        assert free.rows == [(5,)]
        assert (await session.execute("FETCH queue")).rows == [(5,)]

    run_async(run())
