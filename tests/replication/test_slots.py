"""A replication slot keeps the MVCC history that it needs, and fails rather than skip changes (rules X15 to X18)."""

import pytest
from msgspec.structs import replace

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.duties import set_period
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from tests.support.replication.consumer import CREATE_SLOT, changes, error_of
from txndb.cluster.feed import slot_monitor
from txndb.cluster.sql.layer import SqlNode
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.sql.replication.sorting import SortedChanges

pytestmark = pytest.mark.slow

PEEK = "SELECT count(*) FROM pg_logical_slot_peek_changes('s', NULL, NULL)"
STATUS = "SELECT wal_status FROM pg_replication_slots"


@pytest.fixture
def world(monkeypatch):
    set_period(monkeypatch, 1, "replication slots", "subscriptions")
    monkeypatch.setattr(slot_monitor, "NOTICE_US", 4_000_000)
    monkeypatch.setattr(slot_monitor, "ORPHAN_US", 2_000_000)
    made = LeaseWorld()
    made.at(1, "CREATE TABLE t (k int PRIMARY KEY)", CREATE_SLOT, "INSERT INTO t VALUES (1)")
    return made


def test_unread_slot_changes_survive_garbage_collection_and_restarts(world):
    world.at(1, "DELETE FROM t", "DROP TABLE t")
    world.wait(15)
    for number in (1, 2, 3):
        world.restart(number)
    assert changes(world) == ["BEGIN", "t: INSERT: k:1", "COMMIT", "BEGIN", "t: DELETE: k:1", "COMMIT"]


def test_reading_a_slot_fails_if_its_mvcc_versions_were_garbage_collected(world, monkeypatch):
    async def no_protections(self):
        return []

    monkeypatch.setattr(SqlNode, "slot_protections", no_protections)
    world.wait(10)
    assert error_of(world, PEEK).code == "55000"


def test_unread_slot_is_reported_as_at_risk_and_later_invalidated(world):
    node = world.node(3)
    node.limits = replace(node.limits, idle_slot_us=4_000_000)
    world.wait(5)
    assert node.metrics()['txndb_slot_at_risk{"slot": "s"}'] == 1
    assert world.at(1, STATUS) == [("reserved",)]
    world.wait(6)
    assert world.at(1, STATUS) == [("lost",)]
    assert "no reader" in error_of(world, PEEK).detail


def test_old_slot_is_invalidated_when_a_disk_is_nearly_full(world):
    set_free_space(world, 3, LOG_ROOM_BYTES_MIN + 1)
    world.wait(12)
    assert "the disk of node 3" in error_of(world, PEEK).detail


def test_temporary_slot_of_a_dead_node_is_dropped(world):
    world.at(3, "SELECT pg_copy_logical_replication_slot('s', 'brief', true)")
    world.wait(5)
    names = "SELECT slot_name FROM pg_replication_slots"
    assert world.at(1, names) == [("brief",), ("s",)]
    world.hosts[2].kill()
    world.wait(10)
    assert world.at(1, names) == [("s",)]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_slot_changes_are_consumed_only_if_the_reading_transaction_commits(world, level):
    get = PEEK.replace("peek", "get")
    session = world.connect(2)
    for end in ("ROLLBACK", "COMMIT"):
        assert world.execute(session, f"BEGIN ISOLATION LEVEL {level}", get) == [(3,)]
        assert world.execute(session, get) == [(0,)]
        world.execute(session, end)
    assert changes(world) == []


@pytest.mark.quick
def test_slot_belongs_to_its_database_and_is_dropped_with_it(world):
    world.at(1, "SELECT pg_drop_replication_slot('s')", "CREATE DATABASE other")
    world.execute(world.connect(1, "other"), CREATE_SLOT)
    assert error_of(world, PEEK).code == "55000"
    assert world.at(1, "DROP DATABASE other WITH (FORCE)", STATUS) == []


def test_range_with_the_history_of_a_slot_is_not_merged_with_a_garbage_collected_range():
    world = PlaceWorld(range_merge_after=1_000_000)
    world.at(
        1, "CREATE TABLE own (k int)", "CREATE DATABASE other", CREATE_SLOT, "INSERT INTO own VALUES (1)"
    )
    other = world.connect(1, "other")
    world.execute(other, "CREATE TABLE busy (k int PRIMARY KEY)", "ALTER TABLE busy SPLIT AT VALUES (1), (9)")
    world.execute(other, "INSERT INTO busy VALUES (5)")
    world.wait(8)
    range_count = len(world.ranges())
    world.execute(other, "ALTER TABLE busy UNSPLIT ALL", "DROP TABLE busy")
    world.wait(8)
    assert len(world.ranges()) == range_count
    assert world.at(1, PEEK) == [(3,)]


def test_peeking_at_a_slot_with_a_limit_reads_only_the_start_of_a_long_backlog(world, monkeypatch):
    session = world.connect(1)
    for batch in range(1, 41):
        world.execute(session, f"INSERT INTO t SELECT {1000 * batch} + generate_series(1, 500)")
    counts = []
    receive = SortedChanges._receive
    monkeypatch.setattr(
        SortedChanges, "_receive", lambda self, page: (counts.append(len(page)), receive(self, page))
    )
    assert world.at(1, PEEK.replace("NULL)", "1)")) == [(3,)]
    assert sum(counts) < 5000
