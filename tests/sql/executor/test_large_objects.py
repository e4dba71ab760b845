"""Large objects beside concurrent transactions, in old clusters, and after their database is dropped."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.ddl.index_data.garbage import collect_garbage


def test_creating_and_granting_a_large_object_changes_no_catalog_version() -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        version = (await db.catalog()).version
        await session.execute("SELECT lo_from_bytea(7, 'a')")
        await session.execute("GRANT SELECT ON LARGE OBJECT 7 TO PUBLIC")
        assert (await db.catalog()).version == version

    run_async(run())


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_reader_keeps_its_snapshot_and_writer_follows_its_isolation_level(level: str) -> None:
    async def run() -> None:
        db = Database()
        first = await db.postgres18_session()
        second = await db.postgres18_session()
        await first.execute("SELECT lo_from_bytea(7, 'old')")
        await first.execute(f"BEGIN ISOLATION LEVEL {level}")
        await first.execute("SELECT lo_open(7, 262144)")
        await second.execute("SELECT lo_put(7, 0, 'newer')")
        assert await rows(first, "SELECT loread(0, 9)") == [(b"old",)]
        if level == "REPEATABLE READ":
            assert await rows(first, "SELECT lo_get(7)") == [(b"old",)]
            assert (await error_of(first, "SELECT lo_put(7, 0, 'N')")).code == "40001"
        else:
            assert await rows(first, "SELECT lo_put(7, 0, 'N'), lo_get(7)") == [("", b"Newer")]

    run_async(run())


def test_restarted_statement_reads_from_the_same_position() -> None:
    async def run() -> None:
        db = Database()
        first = await db.postgres18_session()
        second = await db.postgres18_session()
        await first.execute("CREATE TABLE t AS SELECT lo_from_bytea(7, 'abc'), 0 AS n, ''::bytea AS b")
        for session in (first, second):
            await session.execute("BEGIN")
        await first.execute("SELECT lo_open(7, 262144)")
        await second.execute("UPDATE t SET n = 1")
        update = asyncio.create_task(rows(first, "UPDATE t SET b = r FROM loread(0, 1) r RETURNING n, b"))
        while not (update.done() or first.transactions.current.txn.waits.pending_request):  # noqa: ASYNC110
            await asyncio.sleep(0)
        await second.execute("COMMIT")
        assert await update == [(1, b"a")]

    run_async(run())


def test_missing_chunk_is_an_error_and_dropping_the_database_deletes_the_rest() -> None:
    async def run() -> None:
        db = Database()
        first = await db.session()
        await first.execute("CREATE DATABASE x")
        second = await db.session("x")
        await second.execute("SELECT lo_from_bytea(7, repeat('a', 40000)::bytea)")
        database = (await db.catalog()).database("x")
        (span,) = database.large_object_location.spans
        keys = [key async for page in db.kv.snapshot().scan(*span) for key, _ in page]
        txn = db.kv.begin()
        txn.delete(keys[-1])
        await txn.commit()
        assert (await error_of(second, "SELECT lo_get(7)")).code == "XX001"
        await first.execute("DROP DATABASE x WITH (FORCE)")
        await collect_garbage(db.kv)
        assert await LargeObjectStore(database).is_empty(db.kv.snapshot())

    run_async(run())


def test_files_are_refused_and_so_is_a_partition_key_of_regclass() -> None:
    async def run() -> None:
        session = await Database().session()
        for sql in (
            "SELECT lo_import('f')",
            "SELECT lo_export(1, 'f')",
            "CREATE TABLE p (c regclass) PARTITION BY LIST (c)",
        ):
            assert (await error_of(session, sql)).code == "0A000"

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "oid", "may_read"),
    [
        ("REVOKE SELECT ON LARGE OBJECT 7 FROM clerk", 7, False),
        ("SELECT lo_unlink(7)", 7, False),
        ("SELECT lo_unlink(8); SET ROLE clerk; SELECT lo_create(8)", 8, False),
        ("GRANT SELECT ON LARGE OBJECT 8 TO clerk", 8, False),
        ("GRANT UPDATE ON LARGE OBJECT 7 TO clerk", 7, True),
    ],
)
def test_historical_read_needs_the_privileges_of_then_and_now(change: str, oid: int, may_read: bool) -> None:
    async def run() -> None:
        db = Database()
        root = await db.session()
        await root.execute("CREATE USER clerk")
        await root.execute("SELECT lo_from_bytea(7, 'a'), lo_from_bytea(8, 'b')")
        await root.execute("GRANT SELECT ON LARGE OBJECT 7 TO clerk")
        past = f"AS OF SYSTEM TIME {db.services.wall_us()}"
        assert not (await outcome(root, change)).error
        clerk = await db.session(user="clerk")
        inquiry = f"SELECT has_largeobject_privilege({oid}, 'SELECT') FROM (SELECT) one {past}"
        assert await rows(clerk, inquiry) == [(may_read,)]
        for call in (f"lo_get({oid})", f"lo_open({oid}, 262144)"):
            await clerk.execute(f"BEGIN {past}")
            assert ((await outcome(clerk, f"SELECT {call}")).error or "") == ("" if may_read else "42501")
            await clerk.execute("ROLLBACK")

    run_async(run())
