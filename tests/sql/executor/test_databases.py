"""Tests of sessions whose database has been dropped, and of CREATE DATABASE with a TEMPLATE."""

from __future__ import annotations

from tests.support.sql.harness import Database, error_of, run_async


async def _objects(db: Database) -> list[int]:
    return list((await db.catalog()).descriptors)


def test_create_table_fails_in_a_dropped_database() -> None:
    """A session that is still connected to a dropped database cannot create tables in it.

    This cannot happen in PostgreSQL, which refuses to drop a database that has open sessions (SQLSTATE 55006). txndb
    allows the drop, because no node knows all sessions in the cluster.
    """

    async def run() -> None:
        db = Database()
        first = await db.session()
        await first.execute("CREATE DATABASE x")
        second = await db.session("x")
        await second.execute("CREATE TABLE t (id serial)")
        await first.execute("DROP DATABASE x")
        before = await _objects(db)
        assert (await error_of(second, "CREATE TABLE orphan (id serial)")).code == "3D000"
        assert await _objects(db) == before
        await first.execute("CREATE DATABASE x")
        third = await db.session("x")
        await third.execute("CREATE TABLE orphan (id serial)")

    run_async(run())


def test_create_database_rejects_a_nonempty_template() -> None:
    async def run() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int)")
        assert (await error_of(session, "CREATE DATABASE x TEMPLATE defaultdb")).code == "0A000"
        await session.execute("CREATE DATABASE x TEMPLATE template0")
        await session.execute("CREATE DATABASE y TEMPLATE x")

    run_async(run())
