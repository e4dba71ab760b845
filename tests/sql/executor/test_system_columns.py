"""What `ctid` and `xmin` promise beyond PostgreSQL's answers."""

from __future__ import annotations

from tests.sql.harness import Database, error_of, rows, run_async
from txndb.sql.types import tid


def test_colliding_hashes_name_different_rows(monkeypatch):
    real = tid._hash
    monkeypatch.setattr(tid, "_hash", lambda seed, key: real(seed, key) if seed > 2**40 else 7)

    async def run():
        db = Database()
        session, other = await db.session(), await db.session()
        await session.execute("CREATE TABLE t (k text PRIMARY KEY)")
        await session.execute("INSERT INTO t VALUES ('a'), ('b'), ('c')")
        places = dict(await rows(session, "SELECT k, ctid::text FROM t"))
        assert len(set(places.values())) == 3
        delete = f"DELETE FROM t WHERE ctid = '{places['b']}' RETURNING k"
        assert (await error_of(other, delete)).code == "55000"
        assert await rows(session, delete) == [("b",)]

    run_async(run())


def test_conditions_on_ctid_are_lookups_by_key():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (k uuid PRIMARY KEY, n int)")
        await session.execute("INSERT INTO t SELECT md5(g::text)::uuid, g FROM generate_series(1, 3000) g")
        await session.execute("ANALYZE t")
        for test in (
            "= '(0,1)'",
            "IN (SELECT ctid FROM t LIMIT 2)",
            "= ANY (ARRAY(SELECT ctid FROM t LIMIT 2))",
        ):
            plan = await rows(session, f"EXPLAIN DELETE FROM t WHERE ctid {test}")
            assert any("Index Cond" in line for (line,) in plan), plan

    run_async(run())


def test_they_reveal_nothing_of_columns_that_may_not_be_read():
    async def run():
        db = Database()
        owner = await db.session()
        for sql in (
            "CREATE TABLE t (k int PRIMARY KEY, n int)",
            "CREATE USER u",
            "GRANT SELECT (n) ON t TO u",
        ):
            await owner.execute(sql)
        user = await db.session(user="u")
        for column in ("ctid", "xmin"):
            assert (await error_of(user, f"SELECT n, {column} FROM t")).code == "42501"

    run_async(run())
