"""The shared Raft log stays within its size limit, even if an idle range still needs old entries (rule P8)."""

from __future__ import annotations

import pytest

from tests.support.cluster.store_world import FIRST, ME, TERM, THIRD, StoreWorld, descriptor, lead
from txndb.cluster.options import RaftOptions
from txndb.primitives.ids import AttemptId, RangeId, Timestamp
from txndb.raft.types import AppendResponse
from txndb.ranges.command import OnePhaseCommand
from txndb.resources.limits import HEARTBEAT_MISSED_US

OPTIONS = RaftOptions(segment_bytes=16_000, log_bytes_max=320_000)
WRITE_BYTES = 4_000
IDLE = RangeId(1)
BUSY = RangeId(2)


def key_of(range_id: int) -> bytes:
    return bytes([ord("a") + range_id])


def new_world(ranges: int = 2) -> StoreWorld:
    descriptors = [descriptor(number, key_of(number), key_of(number + 1)) for number in range(1, ranges + 1)]
    return StoreWorld(*descriptors, options=OPTIONS)


def write(range_id: int) -> OnePhaseCommand:
    key = key_of(range_id)
    return OnePhaseCommand(TERM, 1, AttemptId(bytes(16)), Timestamp(9), key, [(key, bytes(WRITE_BYTES))])


def grow_and_compact(world: StoreWorld, size: int = 2 * OPTIONS.log_bytes_max) -> int:
    """Write `size` bytes to the range `BUSY`, compact the Raft log once, and return the log's size on disk."""
    for _ in range(size // WRITE_BYTES):
        world.append(BUSY, write(BUSY))
        world.settle()
    compaction = world.loop.create_task(world.store.compactor.compact())
    world.settle()
    compaction.result()
    disk = world.log_disk
    return sum(disk.open(name).size() for name in disk.list() if name.endswith(".log"))


def with_proposals(count: int, *, are_committed: bool) -> StoreWorld:
    """Return a simulated store with two ranges, which has proposed `count` writes as leader of the range `IDLE`.

    One follower never acknowledges the writes. The other does so only if `are_committed` is true, which commits them.
    """
    world = new_world()
    lead(world)
    replica = world.store.slots[IDLE].replica
    world.step(IDLE, AppendResponse(ME, THIRD, TERM, replica.raft.last_index, world.loop.now_us))
    for _ in range(count):
        replica.propose(write(IDLE))
    world.settle()
    if are_committed:
        world.step(IDLE, AppendResponse(ME, FIRST, TERM, replica.raft.last_index, world.loop.now_us))
        world.settle()
    return world


def idle_entries(world: StoreWorld) -> list[int]:
    log = world.store.slots[IDLE].log
    return [entry.index for entry in log.entries(log.first_index(), log.last_index() + 1) if entry.data]


@pytest.mark.slow
@pytest.mark.parametrize("ranges", [2, 20])
@pytest.mark.parametrize("restarts", [False, True])
def test_idle_ranges_do_not_pin_old_raft_log_segments(ranges: int, restarts: bool) -> None:
    world = new_world(ranges)
    for range_id in [*range(1, ranges + 1), *[BUSY] * 30]:
        world.append(range_id, write(range_id))
        world.settle()
    if restarts:
        world.restart()
    assert grow_and_compact(world, size=0) <= OPTIONS.recent_log_bytes


def test_removed_replica_does_not_pin_raft_log_segments() -> None:
    world = with_proposals(30, are_committed=False)
    world.loop.call_soon(world.store.lifecycle.destroy, world.store.slots[IDLE])
    world.settle()
    assert grow_and_compact(world, size=0) <= OPTIONS.segment_bytes


@pytest.mark.slow
@pytest.mark.parametrize("silence_us", [0, HEARTBEAT_MISSED_US + 1], ids=["lagging", "dead"])
def test_raft_entries_are_kept_for_a_follower_only_within_the_log_size_limit(silence_us: int) -> None:
    world = with_proposals(3, are_committed=True)
    world.wait_us(silence_us)
    grow_and_compact(world, size=OPTIONS.log_bytes_max // 2)
    assert len(idle_entries(world)) == 3
    assert grow_and_compact(world) <= OPTIONS.recent_log_bytes
    assert idle_entries(world) == []


@pytest.mark.slow
@pytest.mark.parametrize("sends_snapshot", [False, True], ids=["uncommitted", "behind a snapshot"])
def test_raft_log_compaction_moves_entries_that_are_still_needed_out_of_old_segments(
    sends_snapshot: bool,
) -> None:
    world = with_proposals(3, are_committed=sends_snapshot)
    world.store.slots[IDLE].replica.is_sending_snapshot = sends_snapshot
    entries = idle_entries(world)
    assert grow_and_compact(world) <= OPTIONS.recent_log_bytes
    world.restart()
    assert idle_entries(world) == entries


def test_raft_log_compaction_does_not_repeatedly_rewrite_entries_that_exceed_the_size_limit() -> None:
    world = with_proposals(100, are_committed=False)
    grow_and_compact(world)
    flushes = world.store.flush_loop.flush_count
    grow_and_compact(world, size=0)
    assert world.store.flush_loop.flush_count == flushes


def test_raft_log_compaction_does_not_rewrite_entries_on_a_full_disk() -> None:
    world = with_proposals(3, are_committed=False)
    world.store.capacity.free_bytes = 0
    grow_and_compact(world)
    assert world.store.log.moved_bytes() == 0
