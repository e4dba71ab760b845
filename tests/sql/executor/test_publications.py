"""Tests of publication behavior that `postgres/publications.txt` cannot compare with PostgreSQL."""

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.encoding.keys import data_span, prefix_end, table_prefix
from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writes.transient_rows import decode_transient
from txndb.sql.replication.published import publishing, row_filter
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.txn.buffer import write_buffer

SCHEMA = """CREATE TABLE parent (id int PRIMARY KEY);
    CREATE TABLE t (k int PRIMARY KEY, v text, parent int REFERENCES parent ON DELETE CASCADE);
    CREATE UNIQUE INDEX ON t (lower(v)) WHERE k > 1;
    CREATE PUBLICATION p FOR TABLE t;
    INSERT INTO parent VALUES (1);
    INSERT INTO t VALUES (1, 'stored')"""


async def database_after(*scripts):
    db = Database()
    session = await db.session()
    for script in scripts:
        result = await outcome(session, script)
        assert not result.error, result.message
    return db, session


async def images_of(db):
    codec = TableCodec((await db.catalog()).table(DEFAULTDB_ID, "t"))
    pages = db.kv.snapshot().scan(*codec.table.transient_location.spans[0])
    return codec, [decode_transient(value) async for page in pages for _, value in page]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("transaction", "expected"),
    [
        (
            "INSERT INTO t VALUES (2, 'a'), (3, 'b'); DELETE FROM t WHERE k = 3; DELETE FROM t",
            [(3, "b"), (2, "a")],
        ),
        ("UPDATE t SET v = 'a'; DELETE FROM t", []),
        ("UPDATE t SET k = 2; DELETE FROM t", []),
        ("DELETE FROM t; INSERT INTO t VALUES (1, 'a'); DELETE FROM t", [(1, "a")]),
        (
            "INSERT INTO t VALUES (2, 'a'); DELETE FROM t WHERE k = 2; UPDATE t SET k = 2; DELETE FROM t",
            [(2, "a")],
        ),
        ("INSERT INTO t VALUES (2, 'a'); UPDATE t SET k = k - 1, v = v || '!'; DELETE FROM t", [(1, "a!")]),
        (
            "INSERT INTO t VALUES (1, 'a'), (1, 'b') ON CONFLICT (k) DO UPDATE SET k = 5; DELETE FROM t",
            [(1, "b")],
        ),
        ("INSERT INTO t VALUES (2, 'a', 1); DELETE FROM parent", [(2, "a")]),
        (
            "INSERT INTO t VALUES (2, 'a'); MERGE INTO t USING parent ON true WHEN MATCHED THEN DELETE",
            [(2, "a")],
        ),
        ("INSERT INTO t VALUES (2, 'a'); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s", []),
        (
            "INSERT INTO t VALUES (2, 'a'); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s; DELETE FROM t",
            [(2, "a")],
        ),
        ("SAVEPOINT s; DELETE FROM t; INSERT INTO t VALUES (1, 'a'); ROLLBACK TO s; DELETE FROM t", []),
        ("DROP PUBLICATION p; INSERT INTO t VALUES (2, 'a'); DELETE FROM t", []),
    ],
)
def test_x11_only_rows_inserted_and_deleted_in_one_transaction_are_saved_separately_for_replication(
    transaction, expected
):
    async def run():
        db, _ = await database_after(SCHEMA, f"BEGIN; {transaction}; COMMIT")
        codec, images = await images_of(db)
        assert [codec.decode(image.value)[:2] for image in images] == expected
        for image, row in zip(images, expected, strict=True):
            assert image.key == codec.key_of(row)
            assert len(image.unique_keys) == (row[0] > 1)

    run_async(run())


@pytest.mark.slow
def test_x11_rows_inserted_and_deleted_in_one_transaction_are_saved_for_replication_after_a_spill(
    monkeypatch,
):
    monkeypatch.setattr(write_buffer, "MEMTABLE_VERSIONS_MAX", 100)

    async def run():
        db, session = await database_after(SCHEMA, "BEGIN; INSERT INTO t SELECT generate_series(2, 1001)")
        assert session.transactions.current.txn.notes().has_spilled
        await outcome(session, "DELETE FROM t; COMMIT")
        codec, images = await images_of(db)
        assert [codec.decode(image.value)[0] for image in images] == list(range(2, 1002))

    run_async(run())


def test_x11_deleted_rows_saved_for_replication_are_removed_once_the_gc_threshold_passes_them():
    async def run():
        small_and_large = "INSERT INTO t VALUES (2, 'a'), (3, repeat('b', 900)); DELETE FROM t WHERE k > 1"
        db, session = await database_after(SCHEMA, small_and_large)
        threshold = db.kv.snapshot().fix()
        await outcome(session, "INSERT INTO t VALUES (4, 'later'); DELETE FROM t WHERE k > 1")
        codec, images = await images_of(db)
        prefix = table_prefix(codec.table.id)
        batch = WriteBatch()
        mvcc.gc(db.kv.engine, batch, prefix, prefix_end(prefix), threshold, rows_max=100)
        db.kv.engine.write(batch)
        assert (await images_of(db))[1] == images[2:]
        assert len(list(db.kv.engine.iterate(*data_span(*codec.table.transient_location.spans[0])))) == 1
        assert await rows(session, "SELECT k FROM t") == [(1,)]

    run_async(run())


def test_combined_publications_use_the_topmost_published_ancestor_and_the_row_filters_of_each_action():
    async def run():
        db, session = await database_after(
            """CREATE TABLE top (a int, b text) PARTITION BY LIST (a);
            CREATE TABLE leaf (b text, a int);
            ALTER TABLE top ATTACH PARTITION leaf DEFAULT;
            CREATE PUBLICATION plain FOR TABLE leaf WITH (publish = 'insert, truncate');
            CREATE PUBLICATION narrow FOR TABLE leaf (a) WHERE (a = 2);
            CREATE PUBLICATION low FOR TABLE top WHERE (a < 2) WITH (publish_via_partition_root, publish = insert);
            CREATE PUBLICATION high FOR TABLE top WHERE (a > 2) WITH (publish_via_partition_root)"""
        )
        catalog = await db.catalog()
        leaf = catalog.table(DEFAULTDB_ID, "leaf")

        def sent(names, action):
            combined = publishing(
                catalog, [catalog.publication(DEFAULTDB_ID, name) for name in names.split()], leaf
            )
            passes = row_filter(
                catalog, combined, leaf, action, session.context.info, db.services.virtual, session.env
            )
            values = [a for a in (1, 2, 3, None) if passes is None or passes(("b", a, 0))]
            return combined.relation.name, [column.name for column in combined.columns], values

        assert sent("plain", "insert") == ("leaf", ["b", "a"], [1, 2, 3, None])
        assert sent("narrow", "insert") == ("leaf", ["a"], [2])
        assert sent("plain low high", "insert") == ("top", ["a", "b"], [1, 3])
        assert sent("low high", "delete") == ("top", ["a", "b"], [3])
        with pytest.raises(FeatureNotSupportedError, match="different column lists"):
            sent("plain narrow", "insert")

    run_async(run())


def test_dropping_a_database_drops_its_publications():
    async def run():
        db, session = await database_after("CREATE DATABASE other")
        await (await db.session("other")).execute("CREATE PUBLICATION p FOR ALL TABLES")
        assert await rows(session, "SELECT * FROM pg_publication") == []
        await session.execute("DROP DATABASE other WITH (FORCE)")
        assert "p" not in [descriptor.name for descriptor in (await db.catalog()).descriptors.values()]

    run_async(run())
