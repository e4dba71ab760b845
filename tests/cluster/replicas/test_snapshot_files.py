"""A large Raft snapshot enters the engine as files, whatever happens between its steps (rule Z6)."""

import asyncio
import errno
from itertools import count

import pytest

from tests.support.cluster.lease_world import TABLES_RANGE
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.options import RaftOptions
from txndb.cluster.replicas.receiving import IDLE_US
from txndb.cluster.replicas.store.pieces import PieceWriter
from txndb.encoding.keys import KEY_MAX, TABLES, data_span
from txndb.ranges import api
from txndb.sim.machine.engine import CrashEngine
from txndb.sim.options import SHORT_LOGS
from txndb.storage.memory import MemoryFile

pytestmark = pytest.mark.slow

TABLES_SPAN = data_span(TABLES, KEY_MAX)
STEPS = range(1, 18)
"""The writes, syncs, flushes and ingestions of the snapshot, before it is installed."""


@pytest.fixture(autouse=True)
def small_files(monkeypatch):
    monkeypatch.setattr("txndb.cluster.replicas.snapshots.CHUNK_BYTES", 1_000)
    monkeypatch.setattr("txndb.cluster.replicas.receiving.GATHERED_BYTES_MAX", 0)
    monkeypatch.setattr("txndb.storage.version_files.FILE_BYTES", 2_500)


def lagging_world():
    """Return a cluster whose node 3 is about to get a snapshot that replaces its rows."""
    world = PlaceWorld(raft=RaftOptions(**SHORT_LOGS), node_dead_after=60_000_000)
    world.isolate(3)
    world.sql("INSERT INTO t VALUES (-1, 'gone')", "UPDATE t SET v = v || 'y' WHERE k % 4 = 0")
    world.sql("DELETE FROM t WHERE k = -1")
    world.wait(4)
    world.rejoin(3)
    return world


def file_count(world):
    return world.node(3).placement.receiver.ingested_file_count


def after_step(monkeypatch, world, step, act):
    """Call `act` once node 3's engine has made this many calls since the table's snapshot began to arrive."""
    engine = world.node(3).engine.physical
    slot = world.node(3).store.slots[TABLES_RANGE]
    steps = count(1)
    acted = []

    def counting(call):
        def counted(self, *arguments):
            result = call(self, *arguments)
            if self is engine and slot.partial is not None and next(steps) == step:
                acted.append(world.loop.call_soon(act))
            return result

        return counted

    for name in ("write", "sync", "flush_memtables", "ingest"):
        monkeypatch.setattr(CrashEngine, name, counting(getattr(CrashEngine, name)))
    world.until(lambda: acted, step_s=0.01)
    world.wait(0.01)


def test_snapshot_is_ingested_as_files():
    world = lagging_world()
    world.assert_consistent()
    assert file_count(world) >= 3
    assert not world.node(3).memory.bytes_by_kind["network buffers"]


@pytest.mark.parametrize("step", STEPS)
def test_power_loss_after_any_step_leaves_no_rows_of_the_partial_snapshot(monkeypatch, step):
    world = lagging_world()
    old_versions = list(world.node(3).engine.iterate(*TABLES_SPAN))
    after_step(monkeypatch, world, step, world.hosts[2].power_off)
    world.isolate(3)
    world.hosts[2].start()
    world.until(lambda: world.hosts[2].core is not None and world.node(3).store.slots, step_s=0.01)
    assert list(world.node(3).engine.iterate(*TABLES_SPAN)) in ([], old_versions)
    world.rejoin(3)
    world.until(lambda: world.hosts[2].ready)
    world.assert_consistent()


@pytest.mark.parametrize("step", range(1, 11))
def test_power_loss_leaves_no_rows_of_the_partial_snapshot_in_an_engine_without_files(monkeypatch, step):
    monkeypatch.setattr(CrashEngine, "new_file", lambda engine: None)
    test_power_loss_after_any_step_leaves_no_rows_of_the_partial_snapshot(monkeypatch, step)


@pytest.mark.parametrize("step", STEPS)
def test_snapshot_that_is_discarded_after_any_step_writes_nothing_more(monkeypatch, step):
    world = lagging_world()

    def discard():
        world.isolate(3)
        world.node(3).placement.receiver._discard_transfer()

    after_step(monkeypatch, world, step, discard)
    world.wait(2)
    assert not list(world.node(3).engine.physical.iterate(*TABLES_SPAN))
    assert not list(world.node(3).engine.iterate(*TABLES_SPAN))
    assert not world.node(3).memory.bytes_by_kind["network buffers"]
    world.rejoin(3)
    world.assert_consistent()


def test_snapshot_is_written_in_batches_if_its_files_cannot_be_written(monkeypatch):
    def fail(file, pairs):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(MemoryFile, "write", fail)
    world = lagging_world()
    world.assert_consistent()
    assert not file_count(world) and world.log_lines_with("is written in batches")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("txndb.sim.machine.iosim.SimPool.has_workers", lambda pool: False),
        ("txndb.cluster.replicas.store.pieces.BLOCK_BYTES_MAX", 100),
    ],
    ids=["no worker", "huge values"],
)
def test_no_file_is_built_if_that_could_block_the_node_or_overfill_a_worker(monkeypatch, name, value):
    monkeypatch.setattr(name, value)
    world = lagging_world()
    world.assert_consistent()
    assert not file_count(world)


class Watcher:
    start, end = TABLES_SPAN

    def __init__(self):
        self.keys = set()

    def record(self, op):
        self.keys.add(op[1])


def test_watcher_that_appears_while_a_file_is_built_sees_all_versions(monkeypatch):
    world = lagging_world()
    engine = world.node(3).engine
    watcher = Watcher()
    install = PieceWriter._install

    def watch_and_install(loader, *arguments):
        engine.dispatcher.set_watchers(watcher, [watcher], lambda: None)
        return install(loader, *arguments)

    monkeypatch.setattr(PieceWriter, "_install", watch_and_install)
    world.assert_consistent()
    assert watcher.keys >= {key for key, _ in engine.iterate(*TABLES_SPAN)}


@pytest.mark.quick
def test_node_that_has_not_joined_yet_counts_no_files():
    world = PlaceWorld(1, spare=1)
    world.isolate(2)
    world.hosts[1].start()
    world.until(lambda: world.hosts[1].core is not None)
    assert world.node(2).placement.metrics()["txndb_snapshot_files_total"] == 0


def test_snapshots_from_two_leaders_do_not_displace_each_other_while_their_files_are_built(monkeypatch):
    monkeypatch.setattr("txndb.storage.version_files.FILE_BYTES", 8_000)
    world = PlaceWorld(ranges=2, raft=RaftOptions(**SHORT_LOGS), node_dead_after=600_000_000, rebalance=False)
    sender = world.node(1).sender
    start = world.ranges()[-1].start
    world.run(sender.send(start, api.TransferLease(key=start, target=2), sender.deadline_us()))
    world.isolate(3)
    for _ in range(2):
        world.sql("UPDATE t SET v = v || 'y' WHERE k % 10 = 0")
    world.wait(4)

    async def run_slowly(task):
        await asyncio.sleep(IDLE_US / 1e6 + 2)
        return task()

    monkeypatch.setattr(world.node(3).pool, "run", run_slowly)
    world.rejoin(3)
    world.assert_consistent()
    assert file_count(world) >= 2
