"""ANALYZE reads only windows of a large table, and its statistics are about as good as those from a scan."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.sql.statistics import sampling
from txndb.storage import extent_map as extents
from txndb.txn.reads.snapshots import SnapshotReads

pytestmark = pytest.mark.slow

ROWS = 40_000
COLUMNS = {
    "k": "g",
    "in_runs": "g / 4",
    "in_long_runs": "g / 100",
    "periodic": "g % 250",
    "scattered": "hashint4(g) % 500",
    "skewed": "CASE WHEN g < 8000 THEN 0 WHEN g % 2 = 0 THEN g END",
}


def loaded_world(monkeypatch, rows, **options):
    """Return a node whose table was loaded in batches of one period. Its early rows are the wider ones."""
    monkeypatch.setattr(extents, "EXTENT_BYTES", rows // 2)
    monkeypatch.setattr(sampling, "WINDOWS", 150)
    world = LeaseWorld(started=1, machines=1, **options)
    columns = ", ".join(f"{name} int" for name in COLUMNS)
    world.at(1, f"CREATE TABLE t ({columns}, pad text, PRIMARY KEY (k)) WITH (autovacuum_enabled = off)")
    values = ", ".join([*COLUMNS.values(), "repeat('x', CASE WHEN g < 8000 THEN 200 ELSE 10 END)"])
    for first in range(0, rows, 1000):
        world.at(1, f"INSERT INTO t SELECT {values} FROM generate_series({first}, {first + 999}) g")
    world.at(1, f"ALTER TABLE t SPLIT AT VALUES ({rows // 3})")
    world.wait(3)
    return world


@pytest.fixture
def world(monkeypatch):
    return loaded_world(monkeypatch, ROWS)


@pytest.fixture
def read_bytes(monkeypatch):
    """The sizes of the batches that snapshots have scanned."""
    sizes = []
    scan = SnapshotReads.scan

    async def counting_scan(*arguments, **options):
        async for batch in scan(*arguments, **options):
            sizes.append(sum(len(value) for _, value in batch))
            yield batch

    monkeypatch.setattr(SnapshotReads, "scan", counting_scan)
    return sizes


def analyze(world):
    world.at(1, "SET default_statistics_target = 10", "ANALYZE t")
    statistics = world.node(1).sql.services.statistics
    return statistics.cache.of(world.run(statistics.reading()).catalog.table(100, "t"))


def test_windows_give_good_statistics_of_clustered_periodic_and_skewed_columns(world, read_bytes):
    found = analyze(world)
    assert 0 < sum(read_bytes) < 0.2 * ROWS * found.row_bytes
    assert found.rows == ROWS
    key, in_runs, in_long_runs, periodic, scattered, skewed = (found.columns[at] for at in range(6))
    assert key.distinct == -1 and key.correlation == 1
    assert key.histogram == pytest.approx(range(0, ROWS + 1, ROWS // 10), abs=ROWS / 50)
    assert in_runs.distinct == pytest.approx(-0.25, rel=0.2) and not in_runs.common_values
    assert in_long_runs.distinct == pytest.approx(400, rel=0.5) and not in_long_runs.common_values
    assert periodic.distinct == pytest.approx(250, rel=0.1)
    assert periodic.histogram == pytest.approx(range(0, 251, 25), abs=30)
    assert scattered.distinct == pytest.approx(999, rel=0.1)
    assert skewed.null_fraction == pytest.approx(0.4, abs=0.02) and skewed.common_values == (0,)
    assert skewed.common_frequencies == pytest.approx((0.2,), abs=0.02)


def test_uncommitted_rows_are_sampled_too(world):
    insert = f"INSERT INTO t (k) SELECT generate_series({ROWS}, {ROWS + 99})"
    delete = "DELETE FROM t WHERE k BETWEEN 20000 AND 20999"
    count = "SELECT reltuples FROM pg_class WHERE relname = 't'"
    assert world.at(1, "BEGIN", insert, delete, "ANALYZE t", count) == [(ROWS - 900,)]


def test_count_of_a_large_table_follows_its_changes_without_a_scan(world, monkeypatch):
    world.at(1, "DELETE FROM t WHERE k BETWEEN 30000 AND 30999", "UPDATE t SET pad = '' WHERE k < 500")
    counted_spans = []
    scan = SnapshotReads.scan
    monkeypatch.setattr(
        SnapshotReads,
        "scan",
        lambda view, *span, **options: counted_spans.append(span) or scan(view, *span, **options),
    )
    statistics = world.node(1).sql.services.statistics
    reading = world.run(statistics.reading())
    counted = world.run(statistics.count(reading, reading.catalog.table(100, "t")))
    assert (counted.size.rows, counted.size.ranges) == (ROWS - 1000, 2)
    assert len(counted_spans) <= 3
