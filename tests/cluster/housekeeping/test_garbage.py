"""Tests that garbage collection is cheap: it deletes a dropped table's whole key span in one storage operation, and
does not rescan data needlessly.
"""

from __future__ import annotations

import dataclasses

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.duties import without_garbage_collection
from tests.support.cluster.lease_world import OUTCOME_TTL_US, TABLES_RANGE, LeaseWorld
from tests.support.waiting import do_nothing
from txndb.cluster.housekeeping.garbage import GarbageCollector
from txndb.cluster.replicas.store import Store
from txndb.encoding.keys import TABLES, data_span, decode_data_key, prefix_end
from txndb.exceptions import SnapshotTooOldError
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.ranges import keys
from txndb.ranges.command import IngestCommand, OutcomeGcCommand, RemoveVersionsCommand
from txndb.ranges.state import apply
from txndb.sim.machine.disk import FREE_BYTES
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, ProtectedTimestamps
from txndb.sql.catalog.store import garbage_span
from txndb.storage import mvcc
from txndb.storage.versioned import VersionedEngine
from txndb.storage.views import KeysWithHistory

pytestmark = pytest.mark.slow

ROWS = 40


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("txndb.sql.ddl.index_data.garbage.GARBAGE_CHUNK_KEYS", 10)


def with_table(world: LeaseWorld) -> LeaseWorld:
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY)",
        "CREATE TABLE kept AS SELECT 7",
        f"INSERT INTO t SELECT generate_series(1, {ROWS})",
    )
    return world


def versions(world: LeaseWorld) -> set[int]:
    """Count the stored MVCC versions of table rows on each of the three nodes, and return the set of counts.

    The single row of the table `kept` is not counted. For example, `{0}` means that no node stores any other row.
    """
    span = data_span(TABLES, prefix_end(TABLES))
    return {len(list(world.node(number).engine.iterate(*span))) - 1 for number in (1, 2, 3)}


def count_keys(world: LeaseWorld, start: bytes, end: bytes, at=None) -> int:
    async def count() -> int:
        return sum([len(page) async for page in world.node(1).snapshot(at).scan(start, end)])

    return world.run(count())


@pytest.mark.parametrize("statement", ["DROP TABLE t", "TRUNCATE t"])
def test_dropped_large_table_is_readable_until_gc_removes_it_without_tombstones(statement: str) -> None:
    world = with_table(LeaseWorld())
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (20)")
    before = world.node(1).snapshot().fix()
    world.at(1, statement, "VACUUM")
    world.wait(2)
    assert versions(world) == {ROWS}
    assert count_keys(world, TABLES, prefix_end(TABLES), before) == ROWS + 1

    world.wait(5)
    assert versions(world) == {0} and count_keys(world, *garbage_span()) == 0
    assert world.at(1, "SELECT * FROM kept") == [(7,)]
    with pytest.raises(SnapshotTooOldError):
        count_keys(world, TABLES, prefix_end(TABLES), before)


def test_bulk_deletion_of_a_dropped_table_makes_earlier_snapshots_too_old_even_without_mvcc_gc(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(GarbageCollector, "_collect_versions", do_nothing)
    world = with_table(LeaseWorld())
    before = world.node(1).snapshot().fix()
    world.at(1, "DROP TABLE t", "VACUUM")
    world.wait(5)
    assert versions(world) == {0}
    with pytest.raises(SnapshotTooOldError):
        count_keys(world, TABLES, prefix_end(TABLES), before)


def test_protected_timestamp_delays_removal_of_a_dropped_table() -> None:
    world = with_table(LeaseWorld())
    before = world.node(1).snapshot().fix()
    world.run(ProtectedTimestamps(world.node(1), "backups").add(ProtectedTimestamp(before, ())))
    world.at(1, "DROP TABLE t", "VACUUM")
    world.wait(5.5)
    assert count_keys(world, TABLES, prefix_end(TABLES), before) == ROWS + 1
    world.wait(3)
    assert versions(world) == {0}


def test_cluster_startup_and_splits_do_not_trigger_an_extra_gc_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.ROUNDS_PER_TTL", 1)
    walks, gc = [], mvcc.gc

    def counted(reader, batch, start, end, *others, **limits):
        walks.extend([start] * (start < end))
        return gc(reader, batch, start, end, *others, **limits)

    monkeypatch.setattr(mvcc, "gc", counted)
    world = with_table(LeaseWorld())
    period_s = world.node(1).limits.versions_us / 1e6
    world.at(1, "UPDATE t SET k = k")
    world.wait(period_s - world.loop.now_us / 1e6)
    assert not walks
    for _ in range(round(20 * period_s)):
        if not walks:
            world.wait(0.1)
    assert walks
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (20)")
    walks.clear()
    world.wait(period_s / 2)
    assert not walks
    world.wait(period_s)
    assert 0 < len(set(walks)) <= 3 and versions(world) == {ROWS}


def test_gc_does_not_rescan_a_range_until_an_mvcc_version_can_have_expired(monkeypatch):
    scanned_thresholds = set()
    gc = mvcc.gc

    def counted(reader, batch, start, end, threshold, **limits):
        if TABLES <= start < end:
            scanned_thresholds.add(threshold)
        return gc(reader, batch, start, end, threshold, **limits)

    monkeypatch.setattr(mvcc, "gc", counted)
    world = with_table(LeaseWorld())
    ttl_s = world.node(1).limits.versions_us / 1e6
    world.wait(2 * ttl_s)
    scanned_thresholds.clear()
    world.at(1, "UPDATE t SET k = k")
    world.wait(0.4 * ttl_s)
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (20)")
    world.wait(0.4 * ttl_s)
    assert len(scanned_thresholds) <= 1 and versions(world) == {2 * ROWS}
    world.wait(0.7 * ttl_s)
    assert versions(world) == {ROWS}


def test_transaction_outcome_records_are_scanned_for_gc_once_per_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    walks, handler = [], apply.HANDLERS[OutcomeGcCommand]

    def counted(state, *args):
        walks.append(state.range_id)
        return handler.apply(state, *args)

    monkeypatch.setitem(apply.HANDLERS, OutcomeGcCommand, dataclasses.replace(handler, apply=counted))
    world = with_table(LeaseWorld(started=1))
    span = keys.outcome_span(TABLES, prefix_end(TABLES))
    assert list(world.node(1).engine.iterate(*span))
    world.wait(2.5 * OUTCOME_TTL_US / 1e6)
    assert (
        walks.count(1) == 3
        and walks.count(TABLES_RANGE) == 2
        and not list(world.node(1).engine.iterate(*span))
    )


def test_round_wakes_few_ranges_that_have_nothing_to_remove(monkeypatch):
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.EMPTY_BATCHES_MAX", 2)
    without_garbage_collection(monkeypatch)
    world = LeaseWorld(started=1)
    world.at(1, "CREATE TABLE s (k int PRIMARY KEY)", "ALTER TABLE s SPLIT AT VALUES (1), (2), (3), (4), (5)")
    world.wait(1)
    node = world.node(1)
    states = [replica.state for replica in node.store.leaders()]
    for extent in node.engine.extents:
        extent.summary.due_ts = TIMESTAMP_MAX
    for expected in (2, 4):
        world.finish(world.hosts[0].incarnation.spawn(node.background_tasks.garbage.collect()))
        assert sum(state.gc_threshold > 0 for state in states) == expected


def test_z4_restarted_node_reads_none_of_its_rows(monkeypatch):
    world = with_table(LeaseWorld(started=1))
    world.at(1, "UPDATE t SET k = k", "ALTER TABLE t SPLIT AT VALUES (20)", "ANALYZE")
    world.wait(3 * world.node(1).limits.versions_us / 1e6)
    world.node(1).engine.sync()
    sizes = [replica.state.size_bytes for replica in world.node(1).store.leaders()][1:]
    world.hosts[0].kill()
    starts = []
    iterate = VersionedEngine.iterate
    monkeypatch.setattr(
        VersionedEngine, "iterate", lambda self, start, end: starts.append(start) or iterate(self, start, end)
    )
    monkeypatch.setattr(KeysWithHistory, "iterate", lambda self, start, end: starts.append(start) or iter(()))
    world.restart(1)
    world.wait(5)
    assert not [start for start in starts if start >= data_span(TABLES, TABLES)[0]]
    assert [replica.state.measured_bytes for replica in world.node(1).store.leaders()][1:] == sizes


@pytest.mark.quick
def test_z4_late_ingest_does_not_bring_back_a_row_whose_tombstone_is_being_collected(monkeypatch):
    without_garbage_collection(monkeypatch)
    world = LeaseWorld()
    node = world.node(1)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    replica = node.store.slots[TABLES_RANGE].replica
    [(engine_key, stored)] = node.engine.iterate(*replica.state.spans()[-1])
    key, ts = decode_data_key(engine_key)
    world.at(1, "DELETE FROM t")
    world.wait(node.limits.versions_us / 1e6 + 1)
    collect_versions = GarbageCollector._collect_versions

    async def after_proposing_an_ingest(collector, collected, holder):
        if collected is replica:
            older = mvcc.versions([(key, mvcc.decode_value(stored))], ts - 1)
            generation = replica.state.descriptor.generation
            ingest = IngestCommand(
                holder.term, generation, ts - 1, writes=[], versions=older, lowest=key, highest=key
            )
            node.store.propose(replica, ingest)
        await collect_versions(collector, collected, holder)

    monkeypatch.setattr(GarbageCollector, "_collect_versions", after_proposing_an_ingest)
    world.finish(world.hosts[0].incarnation.spawn(node.background_tasks.garbage.collect()))
    assert list(node.engine.iterate(*replica.state.spans()[-1])) == []


@pytest.mark.parametrize(("key_bytes", "free_bytes"), [(10, 4 << 20), (2_000, FREE_BYTES)])
def test_z4_log_gets_no_list_of_keys_if_they_are_long_or_a_disk_is_full(key_bytes, free_bytes, monkeypatch):
    world = LeaseWorld()
    world.at(
        1,
        "CREATE TABLE t (k text PRIMARY KEY)",
        "CREATE TABLE kept AS SELECT 7",
        f"INSERT INTO t SELECT g || repeat('x', {key_bytes}) FROM generate_series(1, 60) g",
        "DELETE FROM t",
    )
    set_free_space(world, 3, free_bytes)
    named = []
    propose = Store.propose

    def record(store, replica, command):
        if replica.range_id == TABLES_RANGE:
            named.append(isinstance(command, RemoveVersionsCommand))
        propose(store, replica, command)

    monkeypatch.setattr(Store, "propose", record)
    world.wait(2 * world.node(1).limits.versions_us / 1e6)
    assert versions(world) == {0} and not any(named)
