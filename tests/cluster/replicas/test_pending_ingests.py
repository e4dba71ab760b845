"""Replicas gather the ingests in their logs into files, and nothing that needs those versions misses them (rule Z8)."""

import asyncio
import random
from itertools import count

import pytest

from tests.support.cluster.lease_world import TABLES_RANGE
from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.housekeeping.garbage import GarbageCollector
from txndb.cluster.options import RaftOptions
from txndb.cluster.quorum_recovery import QuorumRecovery
from txndb.cluster.replicas.store import ingest_writer
from txndb.encoding.keys import CLUSTER, KEY_MAX, TABLES
from txndb.encoding.locations import IndexLocation
from txndb.memory.budget import MemoryKind
from txndb.ranges import api
from txndb.ranges.command import ChecksumCommand, ClearCommand
from txndb.ranges.leaseholder.core import Leaseholder
from txndb.ranges.leaseholder.ingest_gate import pending_bytes_max
from txndb.sim.machine.engine import CrashEngine
from txndb.sim.machine.iosim import SimPool
from txndb.sim.options import SHORT_LOGS
from txndb.sim.watchers.placement import ClosedReads
from txndb.sql.ddl.index_data import backfill
from txndb.sql.ddl.index_data.garbage import count_garbage
from txndb.storage import mvcc
from txndb.txn.api import Lock

pytestmark = pytest.mark.slow

INDEX = IndexLocation(9_000, 9_001)
(SPAN,) = INDEX.spans
CHUNK_ROWS = 5
FEW = range(40)
"""These rows are enough for one file, but wait for more."""
MANY = range(200)


@pytest.fixture(autouse=True)
def small_files(monkeypatch):
    monkeypatch.setattr("txndb.storage.version_files.FILE_BYTES", 3_000)
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", CHUNK_ROWS)
    monkeypatch.setattr(backfill, "INGESTED_ROWS", CHUNK_ROWS)
    monkeypatch.setattr(backfill, "SORTED_ROWS", 4 * CHUNK_ROWS)


@pytest.fixture
def no_garbage_collection(monkeypatch):
    """Turn garbage collection off, because it stores the ingests below its threshold."""
    monkeypatch.setattr(GarbageCollector, "collect", lambda collector: asyncio.sleep(0))


def single_node():
    world = PlaceWorld(1)
    world.until(lambda: world.node(1).engine.is_migrated)
    return world


def row(number):
    return SPAN[0] + b"%05d" % number, b"%0100d" % number


async def send(node, chunks, at=None):
    txn = node.begin()
    for chunk in chunks:
        await txn.ingest(chunk, at)
    await txn.rollback()


def chunks_of(numbers):
    return [
        list(map(row, numbers[first : first + CHUNK_ROWS])) for first in range(0, len(numbers), CHUNK_ROWS)
    ]


def ingest(world, numbers):
    world.run(send(world.node(1), chunks_of(numbers)))
    world.wait(0.2)


def finish(world):
    async def run():
        txn = world.node(1).begin()
        await txn.finish_ingest([SPAN])
        await txn.rollback()

    world.run(run())


def stored(node):
    return mvcc.scan(node.engine, *SPAN).rows


def pending_bytes(node):
    return node.store.slots[TABLES_RANGE].replica.state.pending_ingests.size_bytes


def file_counts(world):
    return [node.metrics()["txndb_load_files_total"] for node in world.running()]


def assert_everywhere(world, numbers):
    world.assert_consistent()
    for node in world.running():
        assert stored(node) == list(map(row, numbers))
        assert not node.memory.bytes_by_kind[MemoryKind.WRITE_BUFFER]


def slow_down_files(monkeypatch, node, seconds):
    async def run_slowly(task):
        await asyncio.sleep(seconds)
        return task()

    monkeypatch.setattr(node.pool, "run", run_slowly)


def test_every_replica_stores_a_load_as_files():
    world = PlaceWorld()
    ingest(world, MANY)
    finish(world)
    assert stored(world.node(1)) == list(map(row, MANY))
    assert_everywhere(world, MANY)
    assert min(file_counts(world)) >= 4


def test_simulator_takes_no_ingest_that_is_stored_late_for_a_write_below_the_closed_timestamp(
    monkeypatch, no_garbage_collection
):
    world = PlaceWorld()
    node, handle = world.node(1), Leaseholder.handle

    def leave_prepared(self, request, who):
        return self._redirect() if type(request) in (api.Resolve, api.Settle) else handle(self, request, who)

    async def write_to_both_ranges():
        txn = node.begin()
        for key in (CLUSTER + b"anchor", row(0)[0]):
            await txn.get([key], Lock.EXCLUSIVE)
            txn.put(key, b"")
        await txn.commit()

    ingest(world, FEW)
    replica = node.store.slots[TABLES_RANGE].replica
    (queue,) = replica.state.pending_ingests.queues.values()
    world.until(lambda: replica.state.closed_ts > queue.oldest_ts)
    monkeypatch.setattr(Leaseholder, "handle", leave_prepared)
    world.run(write_to_both_ranges())
    world.wait(0.1)
    watcher = ClosedReads()
    assert replica.state.prepares and not stored(node) and not list(watcher.judge(replica))
    finish(world)
    assert stored(node) and not list(watcher.judge(replica))


STATEMENTS = (
    "CREATE TABLE wide AS SELECT k, repeat('w', 3000) || k AS w FROM t",
    "ALTER TABLE wide ADD PRIMARY KEY (k)",
    "CREATE INDEX ascending ON t (v, k)",
    "CREATE INDEX shuffled ON t (md5(k::text)) INCLUDE (v)",
    "CREATE INDEX periodic ON t ((k % 7)) INCLUDE (v)",
    "ALTER TABLE t ADD COLUMN serial_number serial",
    "BACKUP TABLE t INTO 'b'",
    "DELETE FROM t WHERE k % 10 = 3",
    "BACKUP TABLE t INTO LATEST IN 'b'",
    "RESTORE TABLE t FROM LATEST IN 'b' WITH new_table_name = 'restored'",
)


def test_statements_store_the_same_with_and_without_files(monkeypatch):
    def run():
        world = single_node()
        growth = []
        for statement in STATEMENTS:
            (before,) = file_counts(world)
            world.sql(statement)
            growth.append(file_counts(world)[0] > before)
        assert world.sql("INSPECT DATABASE defaultdb") == []
        return growth, [world.sql(f"SELECT * FROM {name} ORDER BY k") for name in ("t", "wide", "restored")]

    growth, with_files = run()
    assert growth == [False, True, True, True, True, True, False, False, False, True]
    monkeypatch.setattr(SimPool, "has_workers", lambda pool: False)
    assert run() == ([False] * len(STATEMENTS), with_files)


@pytest.mark.parametrize("seed", range(1, 21))
def test_any_order_of_ingests_leaves_the_last_value_of_each_version(seed):
    draw = random.Random(seed)
    chunks = chunks_of(MANY)
    for _ in range(6):
        at = draw.randrange(len(chunks) - 1)
        chunks[at : at + 2] = chunks[at + 1], chunks[at]
    for _ in range(3):
        at = draw.randrange(len(chunks))
        changed = [(key, draw.choice([None, b"", b"\0", b"other"])) for key, _ in chunks[at]]
        chunks.insert(at + draw.choice([1, 20]), changed)
    world = PlaceWorld()
    world.run(send(world.node(1), chunks, at=world.node(1).clock.now()))
    finish(world)
    world.assert_consistent()
    last = {key: value for chunk in chunks for key, value in chunk}
    assert stored(world.node(2)) == sorted(pair for pair in last.items() if pair[1] is not None)


STEPS = range(1, 40)


@pytest.mark.parametrize("step", STEPS)
def test_power_loss_after_any_step_loses_no_ingest(monkeypatch, step):
    world = PlaceWorld()
    engine = world.node(3).engine.physical
    steps = count(1)

    def counting(call):
        def counted(self, *arguments):
            result = call(self, *arguments)
            if self is engine and next(steps) == step:
                world.loop.call_soon(world.hosts[2].power_off)
            return result

        return counted

    for name in ("write", "sync", "flush_memtables", "ingest"):
        monkeypatch.setattr(CrashEngine, name, counting(getattr(CrashEngine, name)))
    ingest(world, MANY)
    finish(world)
    world.until(lambda: not world.hosts[2].ready)
    world.hosts[2].start()
    world.until(lambda: world.hosts[2].ready)
    assert_everywhere(world, MANY)


@pytest.mark.parametrize("step", STEPS)
def test_power_loss_loses_no_ingest_in_an_engine_without_files(monkeypatch, step):
    monkeypatch.setattr(CrashEngine, "new_file", lambda engine: None)
    test_power_loss_after_any_step_loses_no_ingest(monkeypatch, step)


def test_log_keeps_pending_ingests_through_truncations_and_a_restart(no_garbage_collection):
    world = PlaceWorld(raft=RaftOptions(**SHORT_LOGS))
    ingest(world, FEW)
    for _ in range(30):
        world.sql("UPDATE t SET v = 'y' WHERE k = 1")
    world.wait(6)
    world.restart(2)
    assert pending_bytes(world.node(2)) and not stored(world.node(2))
    finish(world)
    assert_everywhere(world, FEW)


def test_load_that_is_given_up_is_stored_after_a_while_even_across_a_restart(
    monkeypatch, no_garbage_collection
):
    monkeypatch.setattr(ingest_writer, "WAIT_S_MAX", 4)
    world = PlaceWorld()
    ingest(world, FEW)
    world.restart(3)
    assert_everywhere(world, FEW)


@pytest.mark.quick
def test_ingests_that_keep_much_of_the_log_are_stored(monkeypatch, no_garbage_collection):
    monkeypatch.setattr(ingest_writer, "HURRIED_LOG_BYTES", 10_000)
    world = single_node()
    ingest(world, FEW)
    world.wait(2)
    assert pending_bytes(world.node(1))
    world.sql("UPDATE t SET v = v || 'y'")
    world.wait(2)
    assert not pending_bytes(world.node(1))


def test_follower_that_takes_the_lease_serves_only_once_it_has_stored_a_finished_load(monkeypatch):
    world = PlaceWorld(rebalance=False)
    slow_down_files(monkeypatch, world.node(2), seconds=2)
    ingest(world, FEW)
    finish(world)
    assert not stored(world.node(2))
    sender = world.node(1).sender
    world.run(sender.send(SPAN[0], api.TransferLease(key=SPAN[0], target=2), sender.deadline_us()))
    world.until(lambda: world.node(2).store.slots[TABLES_RANGE].replica.is_serving, step_s=0.01)
    assert stored(world.node(2)) == list(map(row, FEW))


def test_leader_that_does_not_serve_yet_stores_its_ingests_without_a_proposal(monkeypatch):
    """It may have to send a snapshot, which waits for them."""
    world = PlaceWorld(rebalance=False)
    ingest(world, FEW)
    monkeypatch.setattr(Leaseholder, "_serving_delay_us", lambda holder: 1_000_000)
    sender, store = world.node(1).sender, world.node(2).store
    replica = store.slots[TABLES_RANGE].replica
    world.start(sender.send(SPAN[0], api.TransferLease(key=SPAN[0], target=2), sender.deadline_us()))
    world.until(lambda: replica.leaseholder is not None, step_s=0.01)
    last_index = replica.raft.last_index
    assert pending_bytes(world.node(2))
    world.run(store.wait_for_ingests(replica, *SPAN))
    assert stored(world.node(2)) == list(map(row, FEW))
    assert not replica.is_serving and replica.raft.last_index == last_index


def test_split_divides_pending_ingests_without_delaying_other_writes(monkeypatch):
    world = PlaceWorld()
    for node in world.running():
        slow_down_files(monkeypatch, node, seconds=2)
    ingest(world, FEW)
    splitting = world.start(world.node(1).background_tasks.split_queue.split(row(20)[0]))
    world.wait(0.5)
    began_us = world.loop.now_us
    world.sql("UPDATE t SET v = 'y' WHERE k = 1")
    assert world.loop.now_us - began_us < 200_000 and not splitting.done()
    world.finish(splitting)
    assert_everywhere(world, FEW)
    assert len(world.ranges()) == 2
    assert not any(
        node.placement.metrics()["txndb_snapshot_sent_bytes_total"] for node in world.running()[1:]
    )


def test_snapshot_has_the_pending_ingests_and_replaces_those_of_its_receiver():
    world = PlaceWorld(raft=RaftOptions(**SHORT_LOGS), node_dead_after=60_000_000)
    ingest(world, FEW[:20])
    world.isolate(3)
    finish(world)
    for _ in range(30):
        world.sql("UPDATE t SET v = 'y' WHERE k = 1")
    world.wait(6)
    ingest(world, FEW[20:])
    sent_bytes = world.node(1).placement.metrics()["txndb_snapshot_sent_bytes_total"]
    world.rejoin(3)
    world.until(lambda: stored(world.node(3)), seconds=8)
    assert world.node(1).placement.metrics()["txndb_snapshot_sent_bytes_total"] > sent_bytes
    world.restart(3)
    assert_everywhere(world, FEW)


def propose(world, kind, *arguments):
    replica = world.node(1).store.slots[TABLES_RANGE].replica
    command = kind(replica.raft.term, replica.state.descriptor.generation, *arguments)

    async def run():
        world.node(1).store.propose(replica, command)

    world.run(run())


def test_checksum_waits_for_pending_ingests(monkeypatch):
    world = PlaceWorld()
    slow_down_files(monkeypatch, world.node(2), seconds=1)
    ingest(world, MANY)
    propose(world, ChecksumCommand)
    checker = world.node(1).placement.consistency
    world.until(lambda: checker.checked_count)
    assert not checker.differing_count


def test_range_deletion_removes_pending_ingests():
    world = PlaceWorld()
    ingest(world, FEW)
    propose(world, ClearCommand, 1, *SPAN)
    assert_everywhere(world, ())


@pytest.mark.quick
def test_rows_of_a_failed_index_build_are_collected(monkeypatch):
    monkeypatch.setattr(backfill, "PAGE_ROWS", 10)
    world = single_node()
    node = world.node(1)
    world.sql("UPDATE t SET v = lpad(least(k, 45)::text, 100)")
    assert world.refusal("CREATE UNIQUE INDEX ON t (v)")[0] == "23505"
    assert pending_bytes(node)
    world.until(lambda: not world.run(count_garbage(node)), seconds=15)
    assert not pending_bytes(node) and len(mvcc.scan(node.engine, TABLES, KEY_MAX).rows) == ROWS


async def delete(node, numbers):
    txn = node.begin()
    for number in numbers:
        txn.delete(row(number)[0])
    await txn.commit()


def test_rows_that_are_deleted_while_a_follower_builds_their_file_stay_deleted(monkeypatch):
    world = PlaceWorld(rebalance=False)
    slow_down_files(monkeypatch, world.node(3), seconds=1)
    ingest(world, range(100))
    assert stored(world.node(1)) and not stored(world.node(3))
    world.run(delete(world.node(1), range(10)))
    finish(world)
    assert_everywhere(world, range(10, 100))


def test_late_ingest_that_is_pending_during_garbage_collection_brings_back_no_deleted_row():
    world = single_node()
    node = world.node(1)
    early = node.clock.now()
    world.wait(0.01)
    ingest(world, [1])
    finish(world)
    world.run(delete(node, [1]))
    world.run(send(node, [[row(1)]], at=early))
    world.wait(30)
    assert not pending_bytes(node)
    assert world.run(node.snapshot().get([row(1)[0]])) == [None]


@pytest.mark.quick
def test_write_examines_none_of_the_indexes_with_pending_ingests(monkeypatch):
    world = single_node()
    prefixes = [IndexLocation(9_000, 9_001 + number).prefixes[0] for number in range(50)]
    world.run(send(world.node(1), [[(prefix + b"k", b"v")] for prefix in prefixes]))
    examined = []
    monkeypatch.setattr(ingest_writer.IngestWriter, "_due_count", lambda _, queue: examined.append(queue))
    world.sql("UPDATE t SET v = 'y' WHERE k = 1")
    assert pending_bytes(world.node(1)) and not examined


def test_load_waits_for_a_slow_leaseholder_for_any_time(monkeypatch, no_garbage_collection):
    world = single_node()
    slow_down_files(monkeypatch, world.node(1), seconds=15)
    loading = world.start(send(world.node(1), chunks_of(range(140))))
    world.wait(12)
    assert pending_bytes_max() <= pending_bytes(world.node(1)) < pending_bytes_max() + 1_000
    world.finish(loading)
    finish(world)
    assert_everywhere(world, range(140))


def test_follower_that_is_far_behind_with_its_ingests_accepts_no_more(monkeypatch):
    monkeypatch.setattr(ingest_writer, "KEPT_LOG_BYTES_MAX", 15_000)
    world = PlaceWorld(node_dead_after=60_000_000)
    slow_down_files(monkeypatch, world.node(3), seconds=5)
    ingest(world, MANY)
    world.wait(1.5)
    before = pending_bytes(world.node(3))
    ingest(world, range(200, 300))
    assert pending_bytes(world.node(3)) == before
    finish(world)
    assert_everywhere(world, range(300))


def test_recovery_from_a_lost_quorum_applies_a_log_that_waits_for_ingests(monkeypatch):
    world = PlaceWorld()
    survivor = world.node(3)
    slow_down_files(monkeypatch, survivor, seconds=30)
    ingest(world, FEW)
    finish(world)
    world.wait(0.2)
    world.pause(3)
    assert TABLES_RANGE in QuorumRecovery(survivor.env, survivor.engine, [1, 2]).recover()
    assert stored(survivor) == list(map(row, FEW))
