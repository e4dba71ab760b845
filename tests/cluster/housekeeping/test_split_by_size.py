"""A range that exceeds its maximum size is split near its middle without losing data."""

from __future__ import annotations

import msgspec
import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.waiting import do_nothing
from txndb.encoding.keys import DATA, KEY_MAX, META, META_END, TABLES
from txndb.exceptions import OutcomeUnknownError, SqlError
from txndb.primitives.ids import RangeId
from txndb.sim.machine.process import NodeCore
from txndb.storage import extent_map as extents
from txndb.storage.extents import sizes as extent_sizes
from txndb.txn.routing import encode_descriptor, meta_key

pytestmark = pytest.mark.slow


def _set_max_range_bytes(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr(
        "txndb.cluster.housekeeping.split_queue.SplitQueue._bytes_max", lambda self, state: size
    )


def test_a_range_that_grows_is_split_by_size(monkeypatch: pytest.MonkeyPatch) -> None:
    _set_max_range_bytes(monkeypatch, 40_000)
    world = LeaseWorld()
    connection = world.connect(1)
    world.execute(connection, "CREATE TABLE t (k int PRIMARY KEY, v text)")
    for first in range(0, 400, 50):
        values = ", ".join(f"({k}, repeat('x', 300))" for k in range(first, first + 50))
        world.execute(connection, f"INSERT INTO t VALUES {values}")
    for _ in range(100):
        ranges = world.execute(connection, "SHOW RANGES FROM TABLE t")
        if len(ranges) >= 3:
            break
        world.wait(0.2)
    assert len(ranges) >= 3, ranges
    expected = [(400, sum(range(400)), 400 * 300)]
    for number in (1, 2, 3):
        assert world.at(number, "SELECT count(*), sum(k), sum(length(v)) FROM t") == expected


@pytest.mark.quick
def test_a_range_that_is_loaded_in_bulk_is_split_evenly_without_a_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    _set_max_range_bytes(monkeypatch, 400_000)
    monkeypatch.setattr(extents, "EXTENT_BYTES", 20_000)
    world = LeaseWorld(started=1)
    world.wait(1)
    node, scanned, measure = world.node(1), [], extent_sizes._measure_beginning
    monkeypatch.setattr(
        extent_sizes, "_measure_beginning", lambda *args: scanned.append(args[1].start) or measure(*args)
    )

    async def load() -> None:
        txn = node.begin()
        for first in range(0, 1400, 20):
            await txn.ingest([(TABLES + b"%05d" % key, b"x" * 1000) for key in range(first, first + 20)])
        await txn.finish_ingest([(TABLES, KEY_MAX)])
        await txn.rollback()

    world.run(load())
    world.wait(3)
    states = [slot.replica.state for range_id, slot in node.store.slots.items() if range_id != 1]
    sizes = [sum(len(value) for _, value in node.engine.iterate(*state.spans()[-1])) for state in states]
    assert len(sizes) == 4 and 300_000 < min(sizes) <= max(sizes) < 400_000
    assert all(start < DATA + TABLES for start in scanned)


def test_split_waits_for_a_long_running_transaction_in_the_range(monkeypatch: pytest.MonkeyPatch) -> None:
    """A split by size is postponed while a long-running transaction holds locks in the range.

    Another node might lead the new range, and the transaction would then lose its locks there.
    """
    _set_max_range_bytes(monkeypatch, 40_000)
    world = LeaseWorld()
    worker, writer = world.connect(1), world.connect(2)
    world.execute(writer, "CREATE TABLE t (k int PRIMARY KEY, v text)", "CREATE TABLE u (k int)")
    world.execute(worker, "BEGIN", "SELECT count(*) FROM t", "INSERT INTO u VALUES (1)")
    world.wait(4.0)
    for first in range(0, 200, 50):
        values = ", ".join(f"({k}, repeat('x', 300))" for k in range(first, first + 50))
        world.execute(writer, f"CREATE TABLE t{first} (k int PRIMARY KEY, v text)")
        world.execute(writer, f"INSERT INTO t{first} VALUES {values}")
    world.wait(5.0)
    (range_of_t,) = world.execute(writer, "SHOW RANGES FROM TABLE t")
    assert world.execute(writer, "SHOW RANGES FROM TABLE t0") == [range_of_t]
    world.execute(worker, "COMMIT")
    world.wait(10.0)
    assert world.execute(writer, "SHOW RANGES FROM TABLE t150") != [range_of_t]


def test_meta_index_is_never_split(monkeypatch: pytest.MonkeyPatch) -> None:
    """The meta index, which maps keys to ranges, must stay in range 1, because nodes look for it only there."""
    world = LeaseWorld()
    node, process = world.node(1), world.hosts[0].incarnation
    assert process is not None
    for cut in (META, meta_key(KEY_MAX)):
        with pytest.raises(SqlError, match="the index of ranges must stay in one range"):
            world.finish(process.spawn(node.split_queue.split(cut)))
    _set_max_range_bytes(monkeypatch, 1)
    (first,) = [slot.replica for slot in node.store.slots.values() if slot.replica.range_id == 1]
    assert first.state is not None
    world.finish(process.spawn(node.split_queue.check_size(first, first.state)))
    world.wait(1.0)
    assert META_END <= first.state.descriptor.end < TABLES


def _fill(world: LeaseWorld, rows: int) -> None:
    connection = world.connect(1)
    world.execute(connection, "CREATE TABLE t (k int PRIMARY KEY, v text)")
    for first in range(0, rows, 50):
        values = ", ".join(f"({k}, repeat('x', 300))" for k in range(first, first + 50))
        world.execute(connection, f"INSERT INTO t VALUES {values}")


def _largest_range_bytes(world: LeaseWorld) -> int:
    node = world.node(1)
    states = [slot.replica.state for slot in node.store.slots.values()]
    return max(node.engine.approximate_bytes(*state.spans()[-1]) for state in states if state is not None)


def test_ranges_are_split_in_a_single_node_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    _set_max_range_bytes(monkeypatch, 40_000)
    world = LeaseWorld(started=1)
    _fill(world, 400)
    world.wait(10.0)
    assert _largest_range_bytes(world) <= 40_000


def test_old_mvcc_versions_cause_a_split_only_at_eight_times_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    _set_max_range_bytes(monkeypatch, 80_000)
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._collect_versions", do_nothing)
    world = LeaseWorld(started=1)
    _fill(world, 100)
    connection = world.connect(1)
    for ranges in (1, 2):
        world.execute(connection, *["UPDATE t SET v = substr(v, 2) || 'y'"] * 8)
        world.wait(5.0)
        assert len(world.execute(connection, "SHOW RANGES FROM TABLE t")) == ranges


def test_ranges_with_two_replicas_get_a_third_before_other_ranges_get_a_second_replica(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A range with two replicas loses its quorum if either fails, so few ranges should be in that state at once."""
    _set_max_range_bytes(monkeypatch, 10_000)
    world = LeaseWorld(started=1)
    _fill(world, 400)
    world.wait(5.0)
    for host in world.hosts[1:]:
        host.start()
    pairs: list[int] = []
    for _ in range(200):
        world.loop.run_until_us(world.loop.now_us + 200_000)
        pairs.append([len(each.replicas) for each in world.node(1).descriptors()].count(2))
    assert len(world.node(1).descriptors()) > 10 and _replica_counts(world) == {3}
    assert max(pairs) <= 2


def _replica_counts(world: LeaseWorld) -> set[int]:
    return {len(descriptor.replicas) for descriptor in world.node(1).descriptors()}


@pytest.mark.quick
def test_meta_index_write_with_an_unknown_outcome_is_retried(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The write of a range's entry in the meta index (the map from keys to ranges) is repeated if it may have failed.

    Without that entry, nodes that have no replica of the range could not find it until its leader changed.
    """
    world = LeaseWorld(started=1)
    node, process = world.node(1), world.hosts[0].incarnation
    assert process is not None
    world.wait(1.0)
    descriptor = node.descriptors()[-1]
    grown = msgspec.structs.replace(descriptor, generation=descriptor.generation + 1)

    async def lose(*arguments: object, **options: object) -> None:
        raise OutcomeUnknownError("no quorum answers what became of it")

    with monkeypatch.context() as patched:
        patched.setattr("txndb.cluster.housekeeping.index.run", lose)
        process.call_soon(node.background_tasks.index.publish, grown)
        world.wait(0.2)
    world.wait(1.0)
    assert world.finish(process.spawn(node.snapshot().get([meta_key(grown.end)]))) == [
        encode_descriptor(grown)
    ]


def test_node_gets_no_replica_until_it_has_joined() -> None:
    """Regression test for a deadlock in new clusters: a range made a joining node a Raft voter and waited for its
    reply. The node could not reply until it had joined, and joining required a write to that same range.
    """
    world = LeaseWorld(started=1)
    world.wait(1.0)
    host, process = world.hosts[1], world.hosts[0].incarnation
    assert process is not None
    host.start()
    for _ in range(100_000):
        process.call_soon(
            world.node(1).placement.replicate_queue.survey
        )  # Try to add a replica at every point of the join.
        world.loop.run_until_us(world.loop.now_us + 50)
        if host.ready:
            break
    assert host.ready
    world.wait(1.0)
    assert _replica_counts(world) == {2}


@pytest.mark.quick
def test_joining_node_does_not_become_a_voter_early_when_its_seed_node_restarts() -> None:
    """A node is killed halfway through joining, and restarts after its seed node (the member that it joins through) has
    restarted too.

    The seed node must not mistake it for a live member and make it a Raft voter before the join is complete.
    """
    world = LeaseWorld(started=1)
    world.wait(1.0)
    host = world.hosts[1]
    host.start()
    while not (isinstance(host.core, NodeCore) and host.core.node.node):
        world.loop.run_until_us(world.loop.now_us + 50)
    assert host.core.node.identity.joining
    host.kill()
    world.restart(1)
    host.start()
    process = world.hosts[0].incarnation
    assert process is not None
    while not host.ready and len(world.node(1).store.slots[RangeId(1)].replica.raft.config.voters) == 1:
        process.call_soon(world.node(1).placement.replicate_queue.survey)
        world.loop.run_until_us(world.loop.now_us + 50)
    world.restart(2)
    world.wait(2.0)
    assert world.at(2, "SELECT 1") == [(1,)] and _replica_counts(world) == {2}
