"""Tests of columnar copies: the copies of tables that a node keeps in DuckDB for analytical queries.

They are built, updated, compacted and dropped automatically (rules V1 and V2).
"""

import asyncio
from random import Random

import pytest
from msgspec.structs import replace

from tests.support.cluster.columnar import ROWS, forced, on_columns, outcome, states, with_table
from txndb.cluster.columnar import copies, copy
from txndb.encoding.keys import TABLES, data_span
from txndb.exceptions import ColumnarError, SqlError
from txndb.sql.optimizer import columnar, costs
from txndb.storage.duck import DuckDatabase
from txndb.storage.engine import WriteBatch

pytestmark = pytest.mark.slow

TOTAL = "SELECT v % 2, sum(v) FROM t GROUP BY 1 ORDER BY 1"


@pytest.fixture
def low_columnar_thresholds(monkeypatch):
    monkeypatch.setattr(columnar, "TABLE_ROWS_MIN", 100)
    monkeypatch.setattr(costs, "COLUMNAR_QUERY", 200.0)
    monkeypatch.setattr(costs, "COLUMNAR_SCAN", 10.0)


def sizes(world):
    return world.at(
        1, "SELECT versions, pending_versions FROM txndb_internal.columnar_copies WHERE node_id = 1"
    )


def test_large_table_gets_a_columnar_copy_on_its_second_scan_and_the_unused_copy_is_dropped(
    low_columnar_thresholds, monkeypatch
):
    world = with_table(rows=10, started=1)
    connection = world.connect(1)
    world.execute(connection, "ANALYZE t", f"PREPARE total AS {TOTAL}")
    assert outcome(world, connection, "EXECUTE total") is None
    world.execute(connection, "INSERT INTO t SELECT g, g FROM generate_series(11, 400) g", "ANALYZE t")
    world.execute(connection, f"EXPLAIN {TOTAL}", f"EXPLAIN {TOTAL}")
    assert states(world) == []
    assert outcome(world, connection, "EXECUTE total") == "a table has no columnar copy yet"
    assert states(world) == [(1, "t", "wanted")]
    assert outcome(world, connection, "EXECUTE total") == "a columnar copy is being built"
    world.wait(1.0)
    assert states(world) == [(1, "t", "ready")]
    assert on_columns(world, connection, TOTAL) == [(0, 40200), (1, 40000)]
    assert outcome(world, connection, "SELECT sum(v) FROM t WHERE k = 3") is None
    monkeypatch.setattr(copies, "UNUSED_US", 2_000_000)
    world.wait(5.0)
    assert states(world) == []
    assert not world.node(1).sql.columnar.copies.workers.is_running


def test_storage_parameter_forces_or_forbids_a_columnar_copy():
    world = with_table(started=1)
    world.at(1, "ALTER TABLE t SET (columnar = true)", "TABLE t")
    world.wait(2.0)
    assert states(world) == [(1, "t", "ready")]
    assert world.at(1, "SELECT reloptions::text FROM pg_class WHERE relname = 't'") == [("{columnar=on}",)]
    world.at(1, "ALTER TABLE t SET (columnar = off)")
    assert outcome(world, forced(world), TOTAL) == 'the table "t" has columnar = off'
    world.wait(2.0)
    assert states(world) == []
    with pytest.raises(SqlError, match="invalid value"):
        world.at(1, "ALTER TABLE t SET (columnar = sometimes)")


def test_columnar_copy_stays_correct_under_writes_during_build_compaction_and_gc(monkeypatch):
    for name in ("STEP_VERSIONS", "INSERT_BYTES", "PENDING_VERSIONS_MIN", "COMPACT_VERSIONS_MIN"):
        monkeypatch.setattr(copy, name, 1)
    monkeypatch.setattr(copies, "HISTORY_US", 100_000)
    world, rng = with_table(rows=60, started=1), Random(1)
    reader, writer = forced(world), world.connect(1)
    building = world.start(reader.execute(ROWS))
    for turn in range(120):
        key = rng.randrange(70)
        changes = (
            f"DELETE FROM t WHERE k BETWEEN {key} AND {key + 3}",
            f"UPDATE t SET v = {turn} WHERE k % 7 = {key % 7}",
            f"INSERT INTO t SELECT g, {turn} FROM generate_series({key}, {key + 3}) g ON CONFLICT DO NOTHING",
        )
        world.execute(writer, rng.choice(changes))
        assert turn or not building.done()
        if building.done() and turn % 10 == 0:
            on_columns(world, reader)
            world.wait(0.5)
    world.wait(10.0)
    world.execute(writer, "UPDATE t SET v = 0")
    world.wait(1.0)
    world.execute(writer, "UPDATE t SET v = 1")
    world.wait(3.0)
    assert sizes(world)[0][0] <= 2 * len(on_columns(world, reader))


def test_rewritten_mvcc_versions_neither_duplicate_rows_nor_revive_deleted_ones(monkeypatch):
    monkeypatch.setattr(copies, "HISTORY_US", 0)
    world = with_table(started=1)
    engine, again = world.node(1).engine, WriteBatch()
    for key, value in engine.iterate(*data_span(TABLES, b"\xff")):
        again.put(key, value)
    world.at(1, "DELETE FROM t WHERE k <= 5", "UPDATE t SET v = 0 WHERE k = 20")
    world.wait(0.1)
    reader = forced(world)
    before = on_columns(world, reader)
    world.at(1, "DELETE FROM t WHERE k = 6")
    for _ in range(2):
        engine.write(again)
        assert on_columns(world, reader) == before[1:]


def test_columnar_copy_stays_correct_across_schema_changes():
    world = with_table(rows=3, started=1)
    reader = forced(world)
    for change in (
        "ALTER TABLE t ADD n numeric DEFAULT 1.50",
        "INSERT INTO t VALUES (4, 4, 2.125)",
        "ALTER TABLE t ALTER v TYPE text",
        "ALTER TABLE t DROP n, ADD n date DEFAULT '2020-02-02'",
        "TRUNCATE t; INSERT INTO t VALUES (9, 'x')",
    ):
        world.at(1, *change.split("; "))
        assert on_columns(world, reader, "SELECT * FROM t ORDER BY k")
    world.at(1, "DROP TABLE t", "SELECT 1")
    world.wait(2.0)
    assert not world.node(1).engine.dispatcher.groups


def test_unrepresentable_value_excludes_only_its_column_from_the_columnar_copy():
    world = with_table(started=1)
    world.at(1, "ALTER TABLE t ADD n numeric, ADD f float8", "UPDATE t SET n = k, f = k")
    reader = forced(world)
    on_columns(world, reader, "SELECT sum(n), sum(f) FROM t")
    world.at(1, "UPDATE t SET n = 'NaN', f = '-0' WHERE k = 1")
    for column in "nf":
        reason = outcome(world, reader, f"SELECT sum({column}) FROM t")
        assert reason == f'column "{column}" of "t" has a value that DuckDB cannot store'
    on_columns(world, reader)


def test_least_recently_used_columnar_copy_is_evicted():
    world = with_table(rows=100, started=1)
    world.at(1, "CREATE TABLE u AS TABLE t", "CREATE TABLE huge AS SELECT generate_series(1, 500) AS k")
    node, reader = world.node(1), forced(world)
    node.limits = replace(node.limits, columnar_bytes=8000)
    on_columns(world, reader)
    assert "outgrown" in outcome(world, reader, "SELECT count(*) FROM huge")
    assert states(world) == [(1, "huge", "dropped"), (1, "t", "ready")]
    on_columns(world, reader, "SELECT count(*) FROM u")
    assert states(world) == [(1, "huge", "dropped"), (1, "t", "dropped"), (1, "u", "ready")]
    assert len(world.execute(reader, ROWS)) == 100


@pytest.fixture
def slow_builds(low_columnar_thresholds, monkeypatch):
    """Return a world whose table takes 20 steps of half a second to copy, and the list of those steps."""
    monkeypatch.setattr(copy, "STEP_VERSIONS", 20)
    monkeypatch.setattr(copy, "INSERT_BYTES", 1)
    monkeypatch.setattr(copies, "BUILD_CREDIT_US", 1_000_000)
    steps, build_more = [], copy.Copy.build_more

    async def build_slowly(self):
        steps.append(self)
        await asyncio.sleep(0.5)
        await build_more(self)

    monkeypatch.setattr(copy.Copy, "build_more", build_slowly)
    world = with_table(rows=390, started=1)
    world.at(1, "ANALYZE t")
    return world, steps


@pytest.mark.parametrize(
    "demand",
    [("SET txndb.columnar = on", TOTAL), ("ALTER TABLE t SET (columnar = on)",)],
    ids=["query", "table"],
)
def test_automatic_build_keeps_to_its_share_until_a_user_asks_for_the_copy(slow_builds, demand):
    world, steps = slow_builds
    world.at(1, TOTAL, TOTAL)
    world.wait(12)
    assert 6 <= len(steps) <= 9
    began_us = world.loop.now_us
    world.at(1, *demand)
    while states(world) != [(1, "t", "ready")]:
        world.wait(0.5)
    assert world.loop.now_us - began_us < 10_000_000


def test_copy_that_is_too_large_is_rebuilt_seldom_unless_a_query_waits(slow_builds, monkeypatch):
    monkeypatch.setattr(copies, "REFUSED_US", 1_000_000)
    world, steps = slow_builds
    node = world.node(1)
    node.limits = replace(node.limits, columnar_bytes=4000)
    world.at(1, "ALTER TABLE t SET (columnar = on)", "TABLE t")
    world.wait(30)
    assert len(set(steps)) == 1
    assert "outgrown" in outcome(world, forced(world), TOTAL)
    assert len(set(steps)) == 2
    for _ in range(len(steps)):
        world.wait(6)
    assert len(set(steps)) == 3


def test_columnar_copies_are_disabled_when_disk_space_is_low(monkeypatch):
    world = with_table(started=1)
    reader = forced(world)
    on_columns(world, reader)
    monkeypatch.setattr(copies, "ROOM_BYTES_MIN", world.node(1).store.capacity.free_bytes * 2)
    world.wait(2.0)
    assert outcome(world, reader, ROWS) == "the disk has no room for columnar copies"
    assert not world.node(1).sql.columnar.copies.workers.is_running


def test_columnar_copy_is_correct_when_a_new_column_reuses_a_rolled_back_columns_position():
    world = with_table(rows=1, started=1)
    reader = forced(world)
    world.execute(
        reader, "BEGIN ISOLATION LEVEL READ COMMITTED", "ALTER TABLE t ADD n numeric", ROWS, "ROLLBACK"
    )
    world.at(1, "ALTER TABLE t ADD j json", """INSERT INTO t VALUES (2, 2, '{"name": "Eve"}')""")
    assert len(on_columns(world, reader)) == 2


@pytest.mark.parametrize("error", [MemoryError, asyncio.CancelledError])
def test_columnar_copy_is_not_read_after_applying_changes_to_it_failed(error, monkeypatch):
    world = with_table(started=1)
    reader = forced(world)
    on_columns(world, reader)
    world.at(1, "DELETE FROM t WHERE k > 1")

    async def fail(*_):
        raise error

    monkeypatch.setattr(copy.Copy, "_add", fail)
    assert world.execute(reader, ROWS) == [(1, 1)]


@pytest.mark.quick
def test_duckdb_checkpoint_does_not_disturb_an_open_reader():
    database = DuckDatabase(None, 1 << 26, 0, in_memory=True)
    database.connect().write([("CREATE TABLE copies.t AS SELECT range AS k FROM range(10)", {})], {})
    with database._connection.cursor() as reader:
        reader.execute("BEGIN; FROM copies.t")
        changes = [("UPDATE copies.t SET k = 0 WHERE k = 1", {}), ("DELETE FROM copies.t WHERE k = 2", {})]
        assert database.connect().write(changes, {}) == [1, 1]
        database.connect().checkpoint()
        assert reader.execute("SELECT sum(k) FROM copies.t").fetchone() == (45,)
    with pytest.raises(ColumnarError, match="PermissionException"):
        database.connect().query(("FROM read_text($name)", {"name": __file__}), 1 << 20)
    database.close()
