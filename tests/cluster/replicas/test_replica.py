"""Tests of how a replica handles redirects, a full disk and garbage collection."""

from __future__ import annotations

from typing import Any, cast

import pytest

from tests.support.cluster.store_world import StoreWorld, alone, descriptor
from tests.support.ranges.lock_script import make_txn
from txndb.cluster.housekeeping.garbage import GarbageCollector
from txndb.cluster.options import NodeOptions
from txndb.encoding.keys import CLUSTER, META
from txndb.primitives.ids import NodeId, RangeId, Timestamp, Token
from txndb.ranges import api, keys
from txndb.ranges.replica import Replica
from txndb.resources.limits import NodeLimits
from txndb.resources.scheduler import Scheduler

ALWAYS = Timestamp((1 << 63) - 1)
NOW = Timestamp(0)


def leader(world: StoreWorld, range_id: int = 1) -> Replica:
    """Wait until the store's replica of the range is serving as leaseholder, and return that replica."""
    world.settle()
    world.wait_us(1_000)
    replica = world.store.slots[RangeId(range_id)].replica
    assert replica.leaseholder is not None and replica.leaseholder.serving
    return replica


def lock(world: StoreWorld, name: str, *keys: bytes) -> tuple[api.TxnMeta, bytes]:
    txn = make_txn(name, 1)
    answer = world.ask(api.Get(txn, b"", list(keys), 2))
    assert isinstance(answer, api.Values)
    return txn, answer.token


def one_phase(world: StoreWorld, name: str, key: bytes, value: bytes = b"1") -> api.Response:
    txn, token = lock(world, name, key)
    now = world.store.clock.now()
    return world.ask(api.OnePhase(txn, Token(token), [], [(key, value)], key, now, NOW, ALWAYS))


def prepare(world: StoreWorld, name: str, key: bytes) -> api.Response:
    txn, token = lock(world, name, key)
    return world.ask(api.Prepare(txn, Token(token), [(key, None)], [(key, b"1")], key, NOW))


def fill_disk(world: StoreWorld) -> None:
    world.room.free = 0
    world.loop.create_task(world.store.capacity.check_disk())
    world.settle()


def test_R3_not_leaseholder_response_includes_the_range_descriptor() -> None:
    """The caller needs the current range descriptor, because its cached copy may list no current replica."""
    world = StoreWorld(descriptor(1, b"a", b"z"))
    answer = world.ask(api.Describe(b"b"))
    assert answer == api.NotLeaseholder(
        RangeId(1), world.store.slots[RangeId(1)].replica.leader, False, descriptor(1, b"a", b"z")
    )


# -- a full disk (P1) ------------------------------------------------------------------------------------------


def test_P1_full_disk_refuses_new_writes_but_lets_prepared_transactions_finish() -> None:
    """If a full disk also refused commits and aborts, prepared transactions would keep their locks for as long as
    the disk is full.
    """
    world = StoreWorld(alone())
    leader(world)
    assert isinstance(prepare(world, "A", b"b"), api.Prepared)
    assert isinstance(prepare(world, "B", b"c"), api.Prepared)
    fill_disk(world)

    for refused in (one_phase(world, "C", b"d"), prepare(world, "D", b"e")):
        assert isinstance(refused, api.Refused) and refused.sqlstate == "53100"
    txn = make_txn("A", 1)
    decided = world.ask(api.Decide(txn, b"b", Timestamp(5), [b"b", b"b"]))
    assert isinstance(decided, api.Outcome) and decided.status == api.OutcomeStatus.COMMITTED
    assert isinstance(world.ask(api.Forget(txn.attempt, b"b")), api.Ok)
    recovered = world.ask(api.Recover(make_txn("B", 1).attempt, b"c"))
    assert isinstance(recovered, api.Outcome) and recovered.status == api.OutcomeStatus.ABORTED


@pytest.mark.parametrize("prefix", [META, CLUSTER])
def test_P1_full_disk_still_accepts_writes_to_system_keys(prefix: bytes) -> None:
    """Catalog leases are stored under system keys, and even read-only queries need a catalog lease."""
    world = StoreWorld(alone())
    leader(world)
    fill_disk(world)
    answer = one_phase(world, "A", prefix + b"row")
    assert isinstance(answer, api.Outcome) and answer.status == api.OutcomeStatus.COMMITTED


def test_P1_writes_are_accepted_again_when_disk_space_is_freed() -> None:
    world = StoreWorld(alone())
    leader(world)
    free = world.room.free
    fill_disk(world)
    assert isinstance(one_phase(world, "A", b"b"), api.Refused)
    world.room.free = free
    world.loop.create_task(world.store.capacity.check_disk())
    world.settle()
    assert isinstance(one_phase(world, "B", b"c"), api.Outcome)


# -- garbage ---------------------------------------------------------------------------------------------------


def test_mvcc_gc_continues_in_chunks_until_all_old_versions_are_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = StoreWorld(alone())
    replica = leader(world)
    for number in range(20):
        assert isinstance(one_phase(world, f"T{number}", b"k%d" % (number % 2), b"%d" % number), api.Outcome)
    assert replica.state is not None
    versions = replica.state.spans()[-1]
    assert len(list(world.engine.iterate(*versions))) == 20
    collect(world, monkeypatch)
    assert len(list(world.engine.iterate(*versions))) == 2


def test_gc_removes_all_transaction_outcome_records_stored_under_one_key_in_several_chunks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Twenty records of transaction outcomes are stored under the same key, and GC examines three per batch.

    Each batch must therefore resume after the previous batch's last record, not merely at its key.
    """
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.make_timestamp", lambda us: ALWAYS)
    world = StoreWorld(alone())
    replica = leader(world)
    for number in range(20):
        assert isinstance(one_phase(world, f"T{number}", b"k", b"%d" % number), api.Outcome)
    assert replica.state is not None
    span = keys.outcome_span(replica.state.descriptor.start, replica.state.descriptor.end)
    assert len(list(world.engine.iterate(*span))) == 20
    collect(world, monkeypatch)
    assert list(world.engine.iterate(*span)) == []


def test_gc_skips_a_range_without_writes_since_its_last_gc(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Skipping GC lets an idle range quiesce, and avoids rescanning large amounts of unchanged data."""
    # Disable outcome GC, because this test's attempt ids contain no timestamps.
    monkeypatch.setattr(GarbageCollector, "_outcomes", lambda *_: None)
    world = StoreWorld(alone())
    replica = leader(world)
    one_phase(world, "T", b"k", b"1")
    collector = collect(world, monkeypatch)
    applied = world.applied(1)
    collect(world, monkeypatch, collector)
    assert world.applied(1) == applied
    one_phase(world, "U", b"k", b"2")
    assert replica.state is not None
    collect(world, monkeypatch, collector)
    assert len(list(world.engine.iterate(*replica.state.spans()[-1]))) == 1


def test_gc_processes_one_range_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """If GC commands for many ranges were proposed together, applying them would block the event loop for a long
    time.
    """
    world = StoreWorld(alone(1, b"a", b"h"), alone(2, b"h", b"p"), alone(3, b"p", b"z"))
    for range_id in (1, 2, 3):
        leader(world, range_id)
    proposed: list[int] = []
    monkeypatch.setattr(Replica, "propose", lambda self, command: proposed.append(self.range_id))
    collector = new_collector(world, monkeypatch)
    world.spawn(collector.collect(), "round")
    world.turn()
    assert proposed == [1]
    world.wait_us(10_000_001)  # The command never applies, so GC times out and moves on.
    assert proposed == [1, 2]


def collect(
    world: StoreWorld, monkeypatch: pytest.MonkeyPatch, collector: GarbageCollector | None = None
) -> GarbageCollector:
    """Run one complete round of garbage collection in small chunks."""
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.ROWS_MAX", 3)
    collector = collector or new_collector(world, monkeypatch)
    world.collected = collector.on_collected
    world.wait_us(1_000_000)
    work = world.spawn(collector.collect(), "round")
    for _ in range(60):
        world.settle()
        world.wait_us(50_000)
    assert work.done()
    return collector


class StubNode:
    """A stand-in for `Node` with only the attributes that the garbage collector uses."""

    def __init__(self, world: StoreWorld) -> None:
        self.scheduler = Scheduler(lambda: world.loop.now_us)
        self.store = world.store
        self.engine = world.engine
        self.node = NodeId(2)
        self.env = world
        self.clock = world.store.clock
        self.spawn = world.spawn
        self.options = NodeOptions(outcome_ttl_us=0)
        self.limits = NodeLimits(versions_us=0)
        self.policy = self.options.policy


def new_collector(world: StoreWorld, monkeypatch: pytest.MonkeyPatch) -> GarbageCollector:
    """Return a collector for a store without system rows, whose commands never name the versions to remove."""

    async def read_nothing(_: GarbageCollector) -> list:
        return []

    monkeypatch.setattr(GarbageCollector, "_read_protected_timestamps", read_nothing)
    monkeypatch.setattr(GarbageCollector, "_read_retired", read_nothing)
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.NAMED_BYTES_MAX", 0)
    return GarbageCollector(cast(Any, StubNode(world)))
