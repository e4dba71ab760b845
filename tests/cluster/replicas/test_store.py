"""Tests of races in the loop that flushes a node's Raft log and applies committed entries.

They cover range splits, Raft snapshots, log truncation, timers and disk failures (rules P1 and P3 to P5).
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.cluster.store_world import FIRST, ME, TERM, THIRD, StoreWorld, descriptor, lead, split
from txndb.cluster.options import RaftOptions
from txndb.cluster.replicas.store.splits import EARLY_APPENDS_MAX
from txndb.encoding.keys import data_span
from txndb.exceptions import StoreError
from txndb.primitives.ids import AttemptId, RangeId, Timestamp
from txndb.raft.core import GATHER_BYTES_MAX
from txndb.raft.types import KIND_NORMAL, Append, AppendResponse, Entry, Heartbeat
from txndb.ranges.command import ForgetManyCommand, OnePhaseCommand, OutcomeGcCommand
from txndb.ranges.outputs import WakeIn
from txndb.ranges.state import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM
from txndb.resources.limits import (
    APPEND_BYTES_MAX,
    BULK_US,
    ELECTION_MAX_US,
    HEARTBEAT_MISSED_US,
    HEARTBEAT_US,
    INFLIGHT_BYTES_MAX,
    LOG_TRUNCATE_BYTES_MIN,
)
from txndb.storage.engine import WriteBatch

WHOLE = descriptor(1, b"a", b"z")
LEFT, RIGHT = descriptor(1, b"a", b"m", 2), descriptor(2, b"m", b"z", 2)


def filler(generation: int = 1) -> OutcomeGcCommand:
    """Return a Raft command with almost no effect, for filling the Raft log."""
    return OutcomeGcCommand(TERM, generation, Timestamp(1), b"a", b"b", 1)


# -- splits ----------------------------------------------------------------------------------------------------


def test_P5_vote_cast_before_a_split_applies_is_remembered() -> None:
    """A follower may be asked to vote for a split's new right-hand range before it has applied the split.

    The vote request creates an empty replica, which votes. The replica that the split then creates must remember that
    vote, or two leaders could be elected in one term.
    """
    world = StoreWorld(WHOLE)
    world.ask_vote(2, FIRST, TERM + 1)
    world.settle()
    assert world.votes(TERM + 1) == [FIRST]

    world.append(1)
    world.append(1, split(b"m", 2))
    world.settle()
    assert world.applied(2) == RAFT_INITIAL_INDEX
    world.wait_us(ELECTION_MAX_US)
    world.ask_vote(2, THIRD, TERM + 1)
    world.settle()
    assert world.votes(TERM + 1) == [FIRST]
    world.store.validate()


def test_P5_split_initializes_the_log_of_an_existing_uninitialized_replica() -> None:
    """Applying a split makes the right-hand range's log start after the initial Raft index, even if a Raft message
    had already created an empty replica of that range.
    """
    world = StoreWorld(WHOLE)
    world.ask_vote(2, FIRST, TERM + 1)
    world.settle()
    world.append(1)
    world.append(1, split(b"m", 2))
    world.settle()
    log = world.store.slots[RangeId(2)].log
    assert (log.first_index(), log.last_index()) == (RAFT_INITIAL_INDEX + 1, RAFT_INITIAL_INDEX)
    assert log.term(RAFT_INITIAL_INDEX) == RAFT_INITIAL_TERM


def first_append_of_right_half(world: StoreWorld) -> list[bool]:
    """Send range 2, the right-hand range of a split, its first Raft append, and return the `rejected` flag of each
    reply.

    The result is `[]` if the store ignores the append, `[False]` if it accepts it, and `[True]` if it rejects it.
    """
    world.sent.clear()
    entry = Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_NORMAL, b"")
    world.step(2, Append(ME, FIRST, TERM, RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, [entry], 0, 0))
    world.settle()
    return [message.rejected for message in world.sent if isinstance(message, AppendResponse)]


def test_follower_that_applies_a_split_late_needs_no_raft_snapshot() -> None:
    world = StoreWorld(WHOLE)
    assert first_append_of_right_half(world) == []
    world.append(1)
    world.append(1, split(b"m", 2))
    world.settle()
    assert first_append_of_right_half(world) == [False]


def test_follower_that_never_applies_a_split_eventually_requests_a_raft_snapshot() -> None:
    world = StoreWorld(WHOLE)
    answers = [first_append_of_right_half(world) for _ in range(EARLY_APPENDS_MAX + 1)]
    assert answers == [[]] * EARLY_APPENDS_MAX + [[True]]


def test_P5_replica_replaced_by_a_split_does_not_cause_a_double_vote() -> None:
    """An uninitialized replica must not vote in a Raft election while a range split is replacing it with an
    initialized replica. The replacement would not know of that vote, and could vote again in the same term.
    """
    world = StoreWorld(WHOLE)
    world.ask_vote(2, FIRST, TERM)
    world.settle()
    world.append(1)
    world.append(1, split(b"m", 2))
    world.until_waiting(world.engine_calls)

    world.engine_calls.finish()  # The split continues in the next loop iteration.
    world.ask_vote(2, FIRST, TERM + 1)
    world.settle()
    world.wait_us(ELECTION_MAX_US)
    world.ask_vote(2, THIRD, TERM + 1)
    world.settle()
    assert len(world.votes(TERM + 1)) == 1


def test_L3_replica_created_by_a_split_may_vote_immediately() -> None:
    """A replica created by a split has never acknowledged a leader, so its vote cannot break any leader's lease."""
    world = StoreWorld(WHOLE)
    world.append(1)
    world.append(1, split(b"m", 2))
    world.settle()
    world.ask_vote(2, THIRD, TERM + 1)
    world.settle()
    assert world.votes(TERM + 1) == [THIRD]


# -- snapshots -------------------------------------------------------------------------------------------------


def test_P5_raft_snapshot_overlapping_a_split_in_progress_is_refused() -> None:
    """During a split, the right-hand range's keys are in the storage engine, but no initialized replica owns them
    yet. A snapshot must not overwrite them.
    """
    world = StoreWorld(WHOLE)
    world.ask_vote(2, FIRST, TERM)  # Create a replica that could accept a snapshot.
    world.settle()
    world.append(1)
    world.append(1, split(b"m", 2))
    world.until_waiting(world.engine_calls)
    assert not world.offer(descriptor(3, b"p", b"q", 3), 20)
    assert not world.offer(RIGHT, 20), "a snapshot of the right half itself must be refused too"
    world.settle()
    assert world.descriptors[2] == RIGHT


def test_P5_raft_snapshot_overlapping_another_being_installed_is_refused() -> None:
    """Once Raft accepts a snapshot, the store reserves its key span and refuses snapshots that overlap the span."""
    world = StoreWorld()
    assert world.offer(RIGHT, 20)
    world.until_waiting(world.engine_calls)
    assert not world.offer(WHOLE, 30)
    world.settle()
    assert not world.offer(WHOLE, 30)
    assert world.offer(LEFT, 30)
    world.settle()
    assert (world.applied(1), world.applied(2)) == (30, 20)


@pytest.mark.parametrize("voting", [False, True], ids=["new", "voting"])
def test_P5_raft_snapshot_overlapping_another_that_raft_has_not_processed_is_refused(voting: bool) -> None:
    """The store receives two overlapping Raft snapshots: one of a range before it split, and one of the new right half.

    Both are valid, but the second to arrive must be refused, even though Raft has not yet processed the first.
    """
    world = StoreWorld()
    if voting:  # Raft processes the snapshot only after the new term is flushed.
        world.ask_vote(2, FIRST, TERM)
        world.turn()
    assert world.offer(RIGHT, 20)
    assert not world.offer(WHOLE, 15)
    assert world.offer(LEFT, 15)
    world.settle()
    assert not world.failures and (world.applied(1), world.applied(2)) == (15, 20)


def test_log_truncation_and_validation_skip_a_range_that_is_installing_a_raft_snapshot() -> None:
    """Log truncation and the invariant checks must leave a range alone while it installs a Raft snapshot.

    During the installation, the range's Raft log, its stored data and its in-memory state are inconsistent with each
    other.
    """
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 300)
    world.settle()
    assert world.offer(descriptor(1, b"a", b"z", 2), 900)
    world.until_waiting(world.engine_calls)
    world.store.validate()
    world.loop.create_task(world.store.compactor.compact())
    world.settle()
    assert world.store.slots[RangeId(1)].log.first_index() == 901
    assert world.applied(1) == 900
    world.store.validate()


def test_stale_raft_snapshot_rejected_by_raft_does_not_block_the_next_one() -> None:
    """A follower receives a Raft snapshot older than its applied index, and then a newer one that it must install."""
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 30)
    world.settle()
    assert world.applied(1) == 40
    world.append(1, filler())  # This entry is being flushed when the stale snapshot arrives.
    world.turn()
    assert world.offer(WHOLE, 25)
    world.settle()
    assert world.offer(descriptor(1, b"a", b"z", 2), 900)
    world.settle()
    assert world.applied(1) == 900


def test_P4_intent_to_install_a_raft_snapshot_is_logged_before_any_data_is_replaced() -> None:
    """Before it installs a Raft snapshot, the store writes a record to the Raft log that announces the installation.

    If the node crashes between writing the snapshot's data and resetting the Raft log, that record lets recovery finish
    the installation.
    """
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 3)
    world.settle()
    world.story.clear()
    assert world.offer(descriptor(1, b"a", b"z", 2), 900, (data_span(b"a", b"z")[0], b"x"))
    world.turn()
    log = world.store.slots[RangeId(1)].log
    assert log.intent == (900, TERM) and "write" not in world.story
    world.log_calls.finish()
    world.turn()
    assert "write" in world.story and log.first_index() == 1 + RAFT_INITIAL_INDEX
    world.settle()
    assert log.intent is None and log.first_index() == 901


# -- durability (P1) -------------------------------------------------------------------------------------------


def test_P1_raft_append_is_not_acknowledged_before_it_is_durable() -> None:
    world = StoreWorld(WHOLE)
    world.append(1)
    world.turn()
    assert not [m for m in world.sent if isinstance(m, AppendResponse)]
    world.log_calls.finish()
    world.turn()
    assert [m.index for m in world.sent if isinstance(m, AppendResponse)] == [RAFT_INITIAL_INDEX + 1]


def test_P1_failed_log_flush_stops_the_node_and_sends_nothing() -> None:
    world = StoreWorld(WHOLE)
    world.append(1)
    world.turn()
    world.log_calls.finish(OSError("no more"))
    world.turn()
    assert [str(error) for error in world.failures] == ["no more"]
    assert not world.sent


def test_flush_failure_during_close_is_not_reported_by_the_flush_loop() -> None:
    """A node that is shutting down sees the disk error in its final Raft log flush. The flush loop must not report
    the same error again through an unawaited future.
    """
    world = StoreWorld(WHOLE)
    world.append(1)
    world.turn()
    world.store.close()
    world.log_calls.finish(OSError("no more"))
    world.turn()
    gc.collect()
    assert not world.failures and not world.sent and not world.loop.problems


@pytest.mark.parametrize(
    "error", [StoreError("a write failed: EIO"), OSError("no more")], ids=["store", "system"]
)
def test_P1_storage_engine_failure_while_applying_entries_stops_the_node(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A storage engine error must stop the node, and not merely fail a log compaction task that is waiting for the
    same Raft log flush.
    """
    world = StoreWorld(WHOLE)
    world.append(1, filler(), filler())
    world.settle()
    last = world.last[RangeId(1)]
    world.step(1, Append(ME, FIRST, TERM, last, TERM, [Entry(last + 1, TERM, KIND_NORMAL, b"")], last, 0))
    world.settle()
    world.engine.grown = True
    compaction = world.loop.create_task(world.store.compactor.compact())
    for _ in ("sync", "memtable flush"):
        world.until_waiting(world.engine_calls)
        world.engine_calls.finish()
    # The heartbeat commits the entry, which is then applied without a flush.
    world.step(1, Heartbeat(ME, FIRST, TERM, last + 1, 0, 0))

    def fail(batch: WriteBatch) -> None:
        raise error

    monkeypatch.setattr(world.engine, "write", fail)
    world.turn()
    assert world.failures == [error]
    assert not compaction.done() or compaction.exception() is None


# -- catching up -----------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_appends_to_a_lagging_follower_respect_the_inflight_byte_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A leader limits how many bytes of unacknowledged entries it sends to a follower that is catching up.

    All Raft messages sent to a peer in one event loop iteration travel in one network frame, and an oversized frame
    would be dropped entirely.
    """
    world = StoreWorld(WHOLE)
    replica = lead(world)
    monkeypatch.setattr(replica, "apply", lambda entries: None)
    for _ in range(40):
        replica.raft.propose(bytes(APPEND_BYTES_MAX), world.loop.now_us)
        world.store.mark(replica)
        world.settle()
        last = replica.raft.last_index
        world.step(1, AppendResponse(ME, FIRST, TERM, last, world.loop.now_us))
        world.settle()
    world.sent.clear()
    for held in (RAFT_INITIAL_INDEX + 1, RAFT_INITIAL_INDEX + 1 + 8, RAFT_INITIAL_INDEX + 1 + 16):
        world.step(1, AppendResponse(ME, THIRD, TERM, held, world.loop.now_us))
        world.settle()
        burst = [m.entries[0].index for m in world.sent if isinstance(m, Append) and m.to == THIRD]
        assert burst == list(range(held + 1, held + 1 + INFLIGHT_BYTES_MAX // APPEND_BYTES_MAX))
        world.sent.clear()


# -- sending and applying (B5) ---------------------------------------------------------------------------------


def propose_and_turn(world: StoreWorld) -> int:
    replica = world.store.slots[RangeId(1)].replica
    world.store.propose(replica, ForgetManyCommand(TERM, 1, []))
    world.turn()
    return replica.raft.last_index


def test_B5_leader_with_a_hung_disk_stops_sending_and_applying_after_one_append() -> None:
    world = StoreWorld(WHOLE)
    lead(world)
    world.sent.clear()
    index = propose_and_turn(world)
    assert [type(message) for message in world.sent] == [Append] and world.log_calls.waiting
    for follower in (FIRST, THIRD):
        world.step(1, AppendResponse(ME, follower, TERM, index, 0))
    propose_and_turn(world)
    for _ in range(2):
        world.wait_us(HEARTBEAT_US)
        world.store.flush_loop.tick()
    world.turn()
    assert len(world.sent) == 1 and world.applied(1) == index - 1

    world.log_calls.finish()
    world.turn()
    assert world.applied(1) == index


def test_committed_raft_entry_is_applied_without_waiting_for_the_fsync_of_a_later_entry() -> None:
    world = StoreWorld(WHOLE)
    replica = lead(world)
    index = propose_and_turn(world)
    world.settle()
    replica.raft.propose(bytes(GATHER_BYTES_MAX), world.loop.now_us)
    world.store.mark(replica)
    world.turn()
    assert world.log_calls.waiting
    world.step(1, AppendResponse(ME, FIRST, TERM, index, 0))
    world.turn()
    assert world.applied(1) == index


def test_follower_not_needed_for_quorum_gets_entries_after_a_short_delay() -> None:
    world = StoreWorld(WHOLE)
    replica = lead(world)
    world.step(1, AppendResponse(ME, THIRD, TERM, replica.raft.last_index, 0))
    world.settle()
    world.sent.clear()
    propose_and_turn(world)
    world.settle()
    assert [message.to for message in world.sent] == [FIRST]
    world.wait_us(BULK_US)
    assert [message.to for message in world.sent] == [FIRST, THIRD]


# -- log truncation (P3) ---------------------------------------------------------------------------------------


def test_P3_log_is_truncated_only_up_to_the_index_applied_before_the_storage_engine_sync() -> None:
    """Entries applied while the storage engine syncs to disk may not be durable, so the Raft log must keep them."""
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 300)
    world.settle()
    world.story.clear()
    world.loop.create_task(world.store.compactor.compact())
    world.until_waiting(world.engine_calls)
    log = world.store.slots[RangeId(1)].log
    assert log.first_index() == 11 and "sync" not in world.story
    world.append(1, *[filler()] * 300)
    world.until_waiting(world.log_calls)
    world.log_calls.finish()
    world.turn()
    assert world.applied(1) == 610
    world.settle()
    assert "sync" in world.story and log.first_index() == 311


def test_P3_memtable_flush_runs_in_the_worker_while_no_entries_are_applied() -> None:
    """A write during the flush's last sync would have to wait for the disk on the event loop."""
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 3)
    world.settle()
    world.engine.grown = True
    world.loop.create_task(world.store.compactor.compact())
    world.until_waiting(world.engine_calls)
    world.append(1, *[filler()] * 3)
    world.until_waiting(world.log_calls)
    world.engine_calls.finish()
    world.until_waiting(world.engine_calls)
    world.story.clear()
    world.log_calls.finish()  # The entries could be applied now.
    world.turn()
    assert world.story == []
    world.settle()
    assert world.story[0] == "flush memtables" and "write" in world.story
    assert not world.engine.grown


def test_raft_log_of_a_constantly_busy_range_is_truncated() -> None:
    """Under load, a range always has Raft output (a `Ready`) that is still being flushed to disk.

    Log truncation therefore cannot wait for the range to be idle.
    """
    world = StoreWorld(WHOLE)
    world.append(1, *[filler()] * 300)
    world.settle()
    world.append(1, filler())
    world.turn()
    slot = world.store.slots[RangeId(1)]
    assert slot.outstanding is not None
    work = world.loop.create_task(world.store.compactor.compact())
    world.settle()
    assert work.done() and slot.log.first_index() == 311


# -- timers ----------------------------------------------------------------------------------------------------


def test_replica_keeps_only_its_earliest_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each time a replica's timer fires, the replica requests timers for all its deadlines again.

    If the store kept them all, the number of timers would grow exponentially.
    """
    world = StoreWorld(WHOLE)
    replica = world.store.slots[RangeId(1)].replica
    woken: list[int] = []

    def on_time() -> None:
        woken.append(world.loop.now_us)
        if len(woken) < 10:
            for delay_us in (3_000, 1_000, 2_000):
                replica.out.append(WakeIn(delay_us))

    monkeypatch.setattr(replica, "on_time", on_time)
    replica.out.append(WakeIn(1_000))
    world.store.process_outputs(replica)
    world.wait_us(100_000)
    assert woken == [1_000 * i for i in range(1, 11)]


def test_store_accepts_the_plain_handle_that_uvloop_returns_for_short_timers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression test: the store must not call `when()` on the object that `loop.call_at` returns.

    For delays under 0.5 ms, uvloop returns a plain `asyncio.Handle`, which lacks that method. Calling it crashed the
    node.
    """
    world = StoreWorld(WHOLE)
    replica = world.store.slots[RangeId(1)].replica
    call_at = world.loop.call_at

    def call_at_of_uvloop(when: float, callback: Callable[..., object], *args: Any) -> object:
        if when - world.loop.time() >= 0.000_5:
            return call_at(when, callback, *args)
        handle = asyncio.Handle(callback, args, world.loop)
        world.loop.call_soon(handle._run)
        return handle

    woken: list[int] = []
    monkeypatch.setattr(world.loop, "call_at", call_at_of_uvloop)
    monkeypatch.setattr(replica, "on_time", lambda: woken.append(world.loop.now_us))
    for delay_us in (400, 300, 5_000):
        replica.out.append(WakeIn(delay_us))
    world.store.process_outputs(replica)
    world.wait_us(10_000)
    assert len(woken) == 1


# -- log retention for lagging followers -----------------------------------------------------------------------


def _commit_entries(world: StoreWorld, third: int) -> int:
    """Commit 300 Raft entries while one follower lags at log index `third`, and return the last entry's index."""
    replica = world.store.slots[RangeId(1)].replica
    for _ in range(300):
        replica.propose(filler())
    world.settle()
    last = replica.raft.last_index
    for held, peer in ((last, FIRST), (third, THIRD)):
        world.step(1, AppendResponse(ME, peer, TERM, held, world.loop.now_us))
    world.settle()
    assert world.applied(1) == last
    return last


def _compact(world: StoreWorld) -> int:
    """Compact the Raft log of range 1, and return the index of its first remaining entry."""
    world.loop.create_task(world.store.compactor.compact())
    world.settle()
    first: int = world.store.slots[RangeId(1)].log.first_index()
    return first


def _leader_world(monkeypatch: pytest.MonkeyPatch, keep_bytes: int = 1_000_000) -> StoreWorld:
    world = StoreWorld(WHOLE)
    lead(world)
    options = RaftOptions(keep_entries=10, keep_bytes=keep_bytes, truncate_entries_min=1)
    monkeypatch.setattr(world.store.compactor, "_options", options)
    return world


def test_log_truncation_keeps_entries_that_a_responsive_follower_needs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If the leader truncated entries that a slow follower needs, it would have to send snapshots.

    Under load, each would be outdated on arrival, and the follower would never catch up.
    """
    world = _leader_world(monkeypatch)
    _commit_entries(world, third=20)
    assert _compact(world) == 21


def test_log_truncation_keeps_only_recent_entries_for_an_unresponsive_follower(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = _leader_world(monkeypatch)
    last = _commit_entries(world, third=20)
    world.wait_us(HEARTBEAT_MISSED_US + 1)
    assert _compact(world) == last - 10 + 1


def test_entries_kept_for_a_lagging_follower_are_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    world = _leader_world(monkeypatch, keep_bytes=5_000)
    last = _commit_entries(world, third=20)
    log = world.store.slots[RangeId(1)].log
    assert 20 < _compact(world) < last - 10
    assert 4_900 < log.log_bytes() <= 5_000


def test_a_few_large_entries_trigger_log_truncation() -> None:
    world = StoreWorld(WHOLE)
    long = OnePhaseCommand(
        TERM, 1, AttemptId(bytes(16)), Timestamp(9), b"b", [(b"b", bytes(LOG_TRUNCATE_BYTES_MIN // 4))]
    )
    world.append(1, *[long] * 2)
    world.settle()
    assert _compact(world) == 11
    world.append(1, *[long] * 2)
    world.settle()
    assert _compact(world) == 15
