"""Full disks and write stalls: leases move to other nodes, and the node recovers once space is freed."""

from __future__ import annotations

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import DiskFullError
from txndb.primitives.ids import Timestamp
from txndb.ranges.command import IngestCommand
from txndb.ranges.replica import brings_data
from txndb.resources.limits import CATALOG_LEASE_US, LOG_ROOM_BYTES_MIN
from txndb.sim.machine.disk import FREE_BYTES

pytestmark = pytest.mark.slow


def leader(world: LeaseWorld) -> int:
    return next(number for number in (1, 2, 3) if any(True for _ in world.node(number).store.leaders()))


def cluster_with_table() -> LeaseWorld:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k INT PRIMARY KEY, v TEXT)")
    return world


def test_leader_with_a_full_disk_transfers_its_leases_and_writes_continue() -> None:
    world = cluster_with_table()
    full = leader(world)
    set_free_space(world, full, LOG_ROOM_BYTES_MIN - 1)
    world.wait(5)
    assert leader(world) != full and not world.node(full).metrics()["txndb_disk_has_room"]
    for number in (1, 2, 3):
        assert world.at(number, f"INSERT INTO t VALUES ({number}, 'x') RETURNING k") == [(number,)]
    world.hosts[full - 1].disk.capacity_bytes = FREE_BYTES
    world.wait(5)
    assert world.node(full).metrics()["txndb_disk_has_room"]


def test_writes_fail_but_reads_continue_when_a_majority_of_disks_are_full() -> None:
    """The leader must refuse a write instead of proposing it to Raft. The entry would wait forever for the followers
    whose disks are full, and would block catalog lease renewals.
    """
    world = cluster_with_table()
    leads = leader(world)
    for number in (1, 2, 3):
        if number != leads:
            set_free_space(world, number, LOG_ROOM_BYTES_MIN - 1)
    world.wait(5)
    with pytest.raises(DiskFullError):
        world.at(leads, "INSERT INTO t VALUES (1, 'x')")
    for number in (1, 2, 3):
        assert world.at(number, "SELECT count(*) FROM t") == [(0,)]
        world.hosts[number - 1].disk.capacity_bytes = FREE_BYTES
    world.wait(5)
    assert world.at(leads, "INSERT INTO t VALUES (1, 'x') RETURNING k") == [(1,)]


def test_follower_with_a_full_disk_reserves_space_to_restart_and_catch_up() -> None:
    world = cluster_with_table()
    full = next(number for number in (1, 2, 3) if number != leader(world))
    set_free_space(world, full, LOG_ROOM_BYTES_MIN // 2 - 1)
    world.wait(2)
    free = world.hosts[full - 1].disk.free_bytes()
    for k in range(5):
        assert world.at(leader(world), f"INSERT INTO t VALUES ({k}, repeat('x', 500000)) RETURNING k") == [
            (k,)
        ]
    assert free - world.hosts[full - 1].disk.free_bytes() < 500_000
    world.restart(full)
    world.hosts[full - 1].disk.capacity_bytes = FREE_BYTES
    world.wait(10)
    digests = [world.node(number).replica_checksums() for number in (1, 2, 3)]
    assert digests[0] == digests[1] == digests[2]


@pytest.mark.quick
def test_p1_index_backfill_is_classified_as_a_write_that_a_full_disk_refuses() -> None:
    assert brings_data(IngestCommand(1, 1, Timestamp(1), [(b"\x80key", b"value")]))


@pytest.mark.parametrize("behind", ["leader", "followers"])
def test_storage_engine_backlog_stalls_writes_but_not_reads(behind: str, monkeypatch) -> None:
    world = cluster_with_table()
    first = leader(world)
    nodes = [world.node(n) for n in (1, 2, 3) if (n == first) == (behind == "leader")]
    connection = world.connect(first)
    with monkeypatch.context() as patch:
        for node in nodes:
            patch.setattr(node.engine, "is_behind", lambda: True)
        world.wait(0.2)
        insert = world.loop.create_task(connection.execute("INSERT INTO t VALUES (1, 'x')"))
        world.wait(1.5)
        assert not insert.done() and leader(world) == first
        assert world.at(first, "SELECT v FROM t WHERE k = 2") == []
        assert all(node.metrics()["txndb_write_stall_seconds_total"] > 1 for node in nodes)
    assert world.finish(insert).tag == "INSERT 0 1"


def test_reads_continue_during_a_write_stall_longer_than_the_catalog_lease(monkeypatch) -> None:
    world = cluster_with_table()
    first = leader(world)
    for number in (1, 2, 3):
        monkeypatch.setattr(world.node(number).engine, "is_behind", lambda: True)
    world.wait(2 * CATALOG_LEASE_US / 1e6)
    read = world.loop.create_task(world.connect(first).execute("SELECT v FROM t"))
    world.wait(1)
    assert read.done() and not read.exception()


def test_follower_with_a_full_disk_accepts_only_a_limited_amount_of_table_statistics(monkeypatch) -> None:
    monkeypatch.setattr("txndb.cluster.replicas.store.capacity.LATE_STATISTICS_BYTES_MAX", 100_000)
    world = cluster_with_table()
    world.at(1, "INSERT INTO t SELECT k, repeat('x', 900) || k FROM generate_series(1, 50) k")
    leads = leader(world)
    full = next(number for number in (1, 2, 3) if number != leads)
    world.wait(3)
    set_free_space(world, full, LOG_ROOM_BYTES_MIN // 2 - 1)
    world.wait(2)
    slot = world.node(full).store.slots[1]
    before = slot.log.log_bytes()
    for _ in range(10):
        world.at(leads, "ANALYZE t")
    assert 45_000 < slot.log.log_bytes() - before < 250_000
