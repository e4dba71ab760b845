"""Tests of two commit optimizations, on three simulated nodes.

A commit request can acquire its own write locks, which saves a round trip (rule K2). In a parallel commit, a
transaction is committed as soon as all its ranges have prepared (rule M8).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.policy import ClusterSettings, Policy
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import KeyExistsError, OutcomeUnknownError, UnavailableError
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.txn import recovery
from txndb.txn.api import Lock, Txn
from txndb.txn.finishing import FORGET_AFTER_S
from txndb.txn.routing import RangeCache

pytestmark = pytest.mark.slow

PREFIX = IndexLocation(9_000, 1).prefixes[0]
A, B, Y, Z = (PREFIX + letter for letter in (b"a", b"b", b"y", b"z"))
"""A and B lie in one range, and Y and Z in the next."""


class Cluster(LeaseWorld):
    """A simulated cluster that records the requests that node 2, the gateway, sends for the test keys.

    Set `held_back` to a request type and a key to block matching requests forever.
    """

    def __init__(self, policy: Policy = Policy()) -> None:
        super().__init__(policy=policy)
        for cut in (PREFIX, PREFIX + b"m"):
            self.run(self.node(1).split_queue.split(cut))
        self.read(2)
        self.sent: list[str] = []
        self.held_back: tuple[type, bytes] | None = None
        sender: Any = self.node(2).sender
        send = sender.send

        async def watched(key: bytes, request: api.Request, *rest: Any) -> Any:
            if key.startswith(PREFIX):
                self.sent.append(type(request).__name__)
            if (type(request), key) == self.held_back:
                await asyncio.Event().wait()
            return await send(key, request, *rest)

        sender.send = watched

    def begin_with_writes(self, *keys: bytes, read: tuple[bytes, ...] = ()) -> Txn:
        txn = self.node(2).begin()
        self.run(txn.get(read, Lock.EXCLUSIVE))
        for key in keys:
            txn.put(key, b"1")
        return txn

    def read(self, number: int = 3) -> list[bytes | None]:
        return self.run(self.node(number).snapshot().get([A, B, Y, Z]))

    def assert_nothing_pending(self) -> None:
        self.wait(FORGET_AFTER_S + 0.4)
        assert [self.node(number).pending() for number in (1, 2, 3)] == [[], [], []]


@pytest.fixture
def world() -> Iterator[Cluster]:
    cluster = Cluster()
    yield cluster
    cluster.loop.dispose()
    cluster.loop.close()


@pytest.mark.quick
def test_an_insert_into_one_range_commits_with_a_single_request(world: Cluster) -> None:
    txn = world.begin_with_writes(A, B)
    txn.expect_absent([A])
    world.run(txn.commit())
    assert world.sent == ["OnePhase"]
    assert world.read() == [b"1", b"1", None, None]


@pytest.mark.parametrize("written", [(A, B), (A, Y), (B,), ()], ids=["1PC", "2PC", "unwritten", "no write"])
def test_duplicate_key_fails_the_whole_commit(world: Cluster, written: tuple[bytes, ...]) -> None:
    world.run(world.begin_with_writes(A).commit())
    txn = world.begin_with_writes(*written)
    txn.expect_absent([A])
    with pytest.raises(KeyExistsError):
        world.run(txn.commit())
    assert world.read() == [b"1", None, None, None]
    world.assert_nothing_pending()


@pytest.mark.parametrize(
    ("read", "written"),
    [((), (Z,)), ((Y,), (Y, Z)), ((A,), (A, Z)), ((A, B), (A, Z))],
    ids=["no locks", "1PC", "parallel", "validated"],
)
def test_commit_waiting_for_a_locked_key_keeps_its_locks_and_prepares_nothing(
    world: Cluster, read: tuple[bytes, ...], written: tuple[bytes, ...]
) -> None:
    holder = world.node(3).begin()
    world.run(holder.get([Z]))
    committing = world.start(world.begin_with_writes(*written, read=read).commit())
    world.wait(4)
    assert not committing.done()
    assert world.read() == [None] * 4
    rival = world.node(1).begin()
    assert world.run(rival.get_free(read, Lock.SHARED)) == {}
    world.run(rival.rollback())
    world.run(holder.rollback())
    world.finish(committing)
    assert world.read() == [b"1" if key in written else None for key in (A, B, Y, Z)]
    world.assert_nothing_pending()


def test_M8_parallel_commits_prepare_separately_and_batch_their_cleanup(world: Cluster) -> None:
    transfers = [world.begin_with_writes(A, Y), world.begin_with_writes(B, Z)]
    for committing in [world.start(txn.commit()) for txn in transfers]:
        world.finish(committing)
    world.assert_nothing_pending()
    assert world.sent == ["Prepare"] * 4 + ["Settle"] * 2 + ["ForgetMany"]
    assert world.read() == [b"1"] * 4


def test_M8_acknowledged_commit_survives_a_gateway_crash_before_the_decision_is_recorded(
    world: Cluster,
) -> None:
    world.held_back = (api.Settle, A)
    at = world.run(world.begin_with_writes(A, Y).commit())
    assert world.sent == ["Prepare", "Prepare", "Settle"]
    world.restart(2)
    assert world.read() == [b"1", None, b"1", None]
    for moment, value in ((at, b"1"), (at - 1, None)):
        assert world.run(world.node(3).snapshot(moment).get([A, Y])) == [value] * 2  # type: ignore[arg-type]


@pytest.mark.parametrize("missing", [A, Y], ids=["the anchor", "another"])
def test_M8_a_gateway_that_dies_between_its_prepare_requests_commits_nothing(
    world: Cluster, missing: bytes
) -> None:
    world.held_back = (api.Prepare, missing)
    committing = world.start(world.begin_with_writes(A, Y).commit())
    world.wait(0.5)
    assert not committing.done()
    world.restart(2)
    assert world.read() == [None] * 4


def test_M8_a_cancel_between_prepare_requests_is_reported_only_when_the_abort_is_recorded(
    world: Cluster,
) -> None:
    world.held_back = (api.Prepare, Y)
    txn = world.begin_with_writes(A, Y)
    committing = world.start(txn.commit())
    world.wait(0.5)
    assert txn.sealed
    committing.add_done_callback(lambda _: world.sent.append("answer"))
    committing.cancel()
    world.assert_nothing_pending()
    assert committing.cancelled()
    assert world.sent[:3] == ["Prepare", "Prepare", "Recover"] and "answer" in world.sent[3:]
    assert world.read() == [None] * 4


@pytest.mark.parametrize("written", [(A,), (A, Y)], ids=["1PC", "parallel"])
@pytest.mark.parametrize("leads", [False, True], ids=["follower", "quiesced leader"])
def test_M7_commit_that_no_leader_accepted_fails_unambiguously(
    world: Cluster, written: tuple[bytes, ...], leads: bool
) -> None:
    survivor = world.node(1 if leads else 2)
    world.wait(5)
    route = survivor.cache.find(A)
    assert route is not None
    raft = survivor.store.slots[route.descriptor.range_id].replica.raft
    assert raft.quiesced and (raft.leader == raft.id) == leads
    for number in (2 if leads else 1, 3):
        world.hosts[number - 1].kill()
    world._until(lambda: not survivor.live_peers)
    txn = survivor.begin()
    for key in written:
        txn.put(key, b"1")
    deadline_us = survivor.sender.deadline_us
    survivor.sender.deadline_us = lambda timeout_us=5_000_000: deadline_us(timeout_us)  # type: ignore[method-assign]
    with pytest.raises(UnavailableError):
        world.run(txn.commit())


def test_M7_commit_proposed_after_quorum_loss_has_an_unknown_outcome(world: Cluster) -> None:
    """A leader that has just lost its quorum still holds the range lease, so it proposes the write to Raft. The write
    may commit later, so reporting a definite failure would be wrong.
    """
    leader = world.node(1)
    for number in (2, 3):
        world.hosts[number - 1].kill()
    txn = leader.begin()
    txn.put(A, b"1")
    deadline_us = leader.sender.deadline_us
    leader.sender.deadline_us = lambda timeout_us=5_000_000: deadline_us(timeout_us)  # type: ignore[method-assign]
    with pytest.raises(OutcomeUnknownError):
        world.run(txn.commit())
    world.restart(2)
    assert world.read(1) == [b"1", None, None, None]


@pytest.mark.parametrize(
    "step", [api.TransferLocks, api.Recover, api.Release], ids=lambda step: step.__name__
)
def test_K2_commit_that_waits_for_a_write_lock_succeeds_despite_a_concurrent_split(
    world: Cluster, step: type
) -> None:
    holder = world.node(3).begin()
    world.run(holder.get([Z]))
    txn = world.begin_with_writes(Z, read=(A, B))
    sender: Any = world.node(2).sender
    send, steps = sender.send, [step]

    async def splitting(key: bytes, request: api.Request, *rest: Any) -> Any:
        if type(request) in steps:
            steps.clear()
            await world.node(1).split_queue.split(B)
        return await send(key, request, *rest)

    sender.send = splitting
    committing = world.start(txn.commit())
    world.wait(0.5)
    assert not steps and not committing.done()
    world.run(holder.rollback())
    world.finish(committing)
    world.assert_nothing_pending()


@pytest.mark.parametrize("exists", [False, True], ids=["busy", "exists"])
def test_K2_commit_succeeds_if_its_request_is_declined_but_a_duplicate_request_committed(
    world: Cluster, exists: bool
) -> None:
    sender: Any = world.node(2).sender
    send = sender.send

    async def declining(key: bytes, request: api.Request, *rest: Any) -> Any:
        answer = await send(key, request, *rest)
        return api.Declined(exists) if isinstance(request, api.OnePhase) else answer

    sender.send = declining
    txn = world.begin_with_writes(A)
    txn.expect_absent([A])
    world.run(txn.commit())
    assert world.sent == ["OnePhase", "Recover"]


def test_M8_a_historical_read_waits_for_a_commit_that_is_only_prepared(world: Cluster) -> None:
    world.held_back = (api.Settle, A)
    txn, follower = world.begin_with_writes(A, Y), world.node(3)
    at = world.run(txn.commit())
    world.start(follower.snapshot(at).get([Z]))
    (state,) = [
        s for slot in follower.store.slots.values() if (s := slot.replica.state) and s.descriptor.contains(Y)
    ]
    world._until(lambda: state.closed_ts > at)
    reading = world.start(follower.snapshot(at).get([Y]))
    world.wait(0.1)
    assert not reading.done()
    world.run(recovery.recover(follower.sender, txn.attempt_id, A, (Y, Y), follower.sender.deadline_us()))
    assert world.finish(reading) == [b"1"]


def merge(world: Cluster) -> None:
    """Merge the two test ranges without updating the gateway's range cache."""
    left, right = (world.node(2).sender.cached(key) for key in (A, Y))
    assert left is not None and right is not None
    sender = world.node(1).sender
    world.run(sender.send(right.start, api.SetMergeable(right.start, True), sender.deadline_us()))
    world._until(lambda: all(right.range_id not in world.node(n).store.slots for n in (1, 2, 3)))
    world.wait(0.5)
    cache = world.node(2).cache
    RangeCache.__init__(cache)
    for descriptor in (world.node(1).sender.cached(b""), left, right):
        assert descriptor is not None
        cache.insert(descriptor)


def test_M8_abort_recorded_by_recovery_still_rejects_a_late_prepare_after_a_range_merge() -> None:
    world = Cluster(Policy(settings=ClusterSettings(range_merge_after=1)))
    txn, sender = world.begin_with_writes(A, Y), world.node(3).sender
    assert world.run(recovery.fence(sender, txn.attempt_id, [Y], sender.deadline_us())) is None
    merge(world)
    meta = txn.attempt.meta
    late = api.Prepare(meta, b"", [], [(Y, b"1")], A, txn.start, False, [Y], [], True, TIMESTAMP_MAX)
    assert world.run(sender.send(Y, late, sender.deadline_us())) == api.Wounded("it was aborted by recovery")


def test_M8_a_gateway_that_has_missed_a_range_merge_commits_at_one_timestamp() -> None:
    world = Cluster(Policy(settings=ClusterSettings(range_merge_after=1)))
    merge(world)
    at = world.run(world.begin_with_writes(A, Y).commit())
    assert world.sent.count("Prepare") > 1
    for moment, value in ((at, b"1"), (at - 1, None)):
        assert world.run(world.node(3).snapshot(moment).get([A, Y])) == [value] * 2  # type: ignore[arg-type]
    world.assert_nothing_pending()
