"""Multi-chunk Raft snapshots are written directly to the store, rate-limited and resumable (rules G8 and G9)."""

from itertools import pairwise

import pytest

from tests.support.cluster.lease_world import TABLES_RANGE
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.options import RaftOptions
from txndb.encoding.keys import KEY_MAX, KEY_MIN, data_span
from txndb.sim.options import SHORT_LOGS

pytestmark = pytest.mark.slow

RATE = 5_000


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr("txndb.cluster.replicas.snapshots.CHUNK_BYTES", 300)
    monkeypatch.setattr("txndb.cluster.replicas.receiving.GATHERED_BYTES_MAX", 0)
    monkeypatch.setattr("txndb.storage.version_files.FILE_BYTES", 600)


def wait_for_partial_snapshot(world, number):
    receiver = world.node(number).placement.receiver
    world.until(lambda: receiver.transfer and receiver.transfer.incoming.chunk_count > 18, step_s=0.001)
    assert not receiver.transfer.incoming.pairs and stored_key_count(world, number)
    return receiver.transfer.incoming


def stored_key_count(world, number):
    return len(list(world.node(number).engine.iterate(*data_span(KEY_MIN, KEY_MAX))))


def start_adding_replica(**options):
    """Return a cluster that is about to copy the table's range, and no other, to node 4."""
    world = PlaceWorld(4, snapshot_rate=RATE, node_dead_after=60_000_000, rebalance=False, **options)
    world.node(1).placement.sender.sent_bytes = 0
    queue = world.node(1).placement.replicate_queue
    candidates = queue._candidates
    queue._candidates = lambda: [one for one in candidates() if one.range_id == TABLES_RANGE]
    world.sql("ALTER RANGE default CONFIGURE ZONE USING num_replicas = 4")
    return world


def test_interrupted_raft_snapshot_resumes_and_does_not_block_commits():
    world = start_adding_replica()
    began_us, incoming = world.loop.now_us, wait_for_partial_snapshot(world, 4)
    assert incoming.size_bytes < 1.2 * RATE * (world.loop.now_us - began_us) / 1e6
    assert world.sql("UPDATE t SET v = 'new'", "SHOW RANGES FROM TABLE t WITH DETAILS")[0][-3:] == (
        "{}",
        "{4}",
        1,
    )
    assert world.sql("SELECT node_id, queue FROM txndb_internal.queues") == [
        (1, "replicate"),
        (1, "snapshot"),
        (4, "snapshot"),
    ]
    world.isolate(4)
    world.wait(1)
    world.rejoin(4)
    world.assert_consistent()
    sender = world.node(1).placement.sender
    assert world.holders() == [[1, 2, 3, 4]]
    assert sender.resumed_count == 1 and sender.sent_bytes < 1.2 * incoming.size_bytes


@pytest.mark.parametrize("number", [1, 4], ids=["sender", "receiver"])
def test_raft_snapshot_restarts_after_the_sender_or_receiver_crashes(number):
    world = start_adding_replica()
    wait_for_partial_snapshot(world, 4)
    world.hosts[number - 1].power_off()
    world.restart(number)
    world.until(lambda: world.holders() == [[1, 2, 3, 4]])
    world.assert_consistent()


@pytest.mark.quick
def test_partial_raft_snapshot_is_deleted_when_the_replica_change_is_cancelled():
    world = start_adding_replica()
    wait_for_partial_snapshot(world, 4)
    world.sql("ALTER RANGE default CONFIGURE ZONE DISCARD")
    world.until(lambda: not stored_key_count(world, 4) and not world.node(4).store.slots, 3)


def test_voter_restarted_during_a_raft_snapshot_can_still_vote():
    world = PlaceWorld(raft=RaftOptions(**SHORT_LOGS), snapshot_rate=RATE)
    world.isolate(3)
    world.sql(*["UPDATE t SET v = v"] * 2)
    world.wait(4)
    world.rejoin(3)
    wait_for_partial_snapshot(world, 3)
    world.hosts[0].kill()
    world.restart(3)
    world.assert_consistent()


def test_writes_are_throttled_so_that_a_raft_snapshot_need_not_be_resent(monkeypatch):
    world = start_adding_replica(
        raft=RaftOptions(keep_bytes=20_000, compact_every_us=100_000, truncate_entries_min=1)
    )
    incoming = wait_for_partial_snapshot(world, 4)
    monkeypatch.setattr(world.network, "delay_us", lambda *link: 100_000 if 4 in link else 100)
    world.until(
        lambda: world.sql("UPDATE t SET v = v WHERE k = 1") or len(world.holders()[0]) == 4, 0.3, 0.001
    )
    assert world.node(1).placement.sender.sent_bytes < 1.2 * incoming.size_bytes


def test_writes_are_not_throttled_for_a_raft_snapshot_whose_answer_is_lost(monkeypatch):
    async def send_in_vain(to, header, chunks):
        async for _ in chunks:
            pass
        await world.loop.create_future()

    world = start_adding_replica(raft=RaftOptions(keep_bytes=200))
    monkeypatch.setattr(world.node(1), "send_snapshot", send_in_vain)
    replica = world.node(1).store.slots[TABLES_RANGE].replica
    write = "UPDATE t SET v = v WHERE k = 1"
    world.until(lambda: world.sql(write) or replica.pace_bytes_per_s, step_s=0.01)
    world.wait(3)
    began_us = world.loop.now_us
    world.sql(*[write] * 4)
    assert replica.is_sending_snapshot and world.loop.now_us - began_us < 500_000


def test_replica_that_is_catching_up_applies_entries_in_bounded_batches():
    world = PlaceWorld(node_dead_after=60_000_000)
    world.isolate(3)
    world.sql(*["UPDATE t SET v = v WHERE k = 1"] * 400)
    store, counts = world.node(3).store, []
    pump = store.flush_loop._pump

    def counting():
        counts.append(store.flush_loop.applied_count)
        pump()
        counts.append(store.flush_loop.applied_count)

    store.flush_loop._pump = counting
    world.rejoin(3)
    world.assert_consistent()
    assert counts[-1] - counts[0] >= 400
    assert max(later - earlier for earlier, later in pairwise(counts)) <= 128
