"""Tests of the system columns `ctid` and `xmin`, for behavior that is not compared with PostgreSQL elsewhere."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, error_of, new_session, rows, run_async
from txndb.sql.types import tid
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import TID
from txndb.sql.types.textio import text_parser


def test_rows_with_colliding_key_hashes_get_distinct_ctids(monkeypatch):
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


@pytest.mark.slow
def test_conditions_on_ctid_are_planned_as_index_lookups():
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


def test_column_privileges_do_not_grant_access_to_ctid_or_xmin():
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


def test_ctids_are_distinct_across_an_inheritance_hierarchy():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE parent (k int PRIMARY KEY)")
        await session.execute("CREATE TABLE keyed (PRIMARY KEY (k)) INHERITS (parent)")
        await session.execute("CREATE TABLE keyless () INHERITS (parent)")
        for table in ("parent", "keyed", "keyless"):
            await session.execute(f"INSERT INTO {table} VALUES (1), (2)")
        assert await rows(session, "SELECT count(DISTINCT ctid) FROM parent") == [(6,)]

    run_async(run())


def test_partition_and_its_root_table_report_the_same_ctids_after_the_root_gains_a_primary_key():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE root (k int NOT NULL) PARTITION BY LIST (k)")
        await session.execute(
            "CREATE TABLE middle PARTITION OF root (PRIMARY KEY (k)) DEFAULT PARTITION BY LIST (k)"
        )
        await session.execute("CREATE TABLE leaf PARTITION OF middle DEFAULT")
        for change in ("INSERT INTO root VALUES (1)", "ALTER TABLE root ADD PRIMARY KEY (k)"):
            await session.execute(change)
            assert await rows(session, "SELECT ctid FROM leaf") == await rows(
                session, "SELECT ctid FROM root"
            )

    run_async(run())


def test_row_security_policy_of_a_partitioned_table_can_read_ctid_and_xmin():
    async def run():
        db = Database()
        owner = await db.session()
        for sql in (
            "CREATE TABLE t (k int) PARTITION BY LIST (k)",
            "CREATE TABLE part PARTITION OF t DEFAULT",
            "CREATE POLICY p ON t USING (xmin IS NOT NULL AND ctid IS NOT NULL)",
            "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
            "CREATE USER u",
            "GRANT ALL ON t TO u",
        ):
            await owner.execute(sql)
        user = await db.session(user="u")
        await user.execute("INSERT INTO t VALUES (1)")
        assert await rows(user, "UPDATE t SET k = 2 RETURNING k") == [(2,)]

    run_async(run())


def test_ctids_of_integer_keys_are_in_order_have_small_offsets_and_find_their_rows():
    keys = [(1,), (32_767,), (32_768,), (65_534,), (65_535,), (100_000,), (10**13,)]
    ctids = [tid.usual_ctid(tid.KeySpace(100), key) for key in keys]
    assert ctids == sorted(ctids) and all(ctid % 2**16 < 2**15 for ctid in ctids)
    assert [tid.Ctids().key_of(0, 100, ctid) for ctid in ctids] == keys
    assert tid.Ctids().key_of(0, 100, tid.parse("(1,34465)")) == (100_000,)  # Release 0.16 gave this out.


def test_hashed_ctid_survives_a_client_that_reads_its_block_and_offset_as_signed():
    for key in range(-50, 1):
        ctid = tid.usual_ctid(tid.KeySpace(100), (key,))
        block, offset = divmod(ctid, 2**16)
        assert offset < 2**15 and text_parser(TID)(f"({block - 2**32},{offset})", EvalContext()) == ctid


@pytest.mark.slow
@pytest.mark.parametrize(
    "query",
    [
        "SELECT max(xmin::text::bigint) FROM t",
        "SELECT * FROM t WHERE xmin::text::bigint > 5",
        "SELECT * FROM t WHERE xmin::varchar::bigint % 1000 BETWEEN 1 AND 5",
        "SELECT * FROM t ORDER BY xmin::text::bigint DESC LIMIT 1",
        "SELECT rank() OVER (ORDER BY xmin::text::int) FROM t",
        "SELECT * FROM versions WHERE version >= 5",
        "WITH w AS MATERIALIZED (TABLE versions UNION ALL SELECT 1) SELECT greatest(version, 1) FROM w",
        "DELETE FROM t WHERE xmin::text::bigint < 5",
    ],
)
def test_ordering_by_xmin_is_refused_but_equality_works(query):
    async def check():
        session = await new_session()
        await rows(session, "CREATE TABLE t AS SELECT 1 AS n")
        await rows(session, "CREATE VIEW versions AS SELECT xmin::text::bigint AS version FROM t")
        assert (await error_of(session, query)).code == "0A000"
        equal = "SELECT max(n) FROM t, versions WHERE xmin::text::bigint = version AND n > 0 HAVING count(xmin) > 0"
        assert await rows(session, equal) == [(1,)]

    run_async(check())
