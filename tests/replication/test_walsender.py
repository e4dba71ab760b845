"""Tests of replication connections: commands, confirmed LSNs, slot takeover and malformed messages."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.replication.consumer import CREATE_SLOT, Consumer, ServerError, changes, error_of
from txndb.cluster.feed.idle_ranges import IdleRanges
from txndb.encoding.keys import KEY_MAX, TABLES
from txndb.exceptions import UnavailableError
from txndb.pgwire import frontend
from txndb.sql.replication.positions import current_lsn
from txndb.sql.replication.sorting import SortedChanges
from txndb.sql.types.lsn import format_lsn
from txndb.storage.recent_changes import RecentChanges

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    made = LeaseWorld()
    made.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "ALTER TABLE t SPLIT AT VALUES (10), (20)", CREATE_SLOT)
    return made


def now(world):
    return current_lsn(world.node(2))


def keys(messages):
    return [int(line.rpartition(b":")[2]) for _, line in messages if line.startswith(b"table")]


def test_stream_started_in_mid_transaction_resends_the_whole_transaction_even_on_another_node(world):
    world.at(1, "INSERT INTO t VALUES (0)", "INSERT INTO t VALUES (1), (11), (21)")
    consumer = Consumer(world, 2).start()
    second = consumer.read_to(now(world))[3:]
    end = second[-1][0]
    assert [lsn - end for lsn, _ in second] == [-7, -7, -5, -3, 0]
    consumer.link.close()
    assert Consumer(world, 3).start(format_lsn(end - 5)).read_to(now(world)) == second


def test_lsn_confirmed_just_before_a_disconnect_is_kept(world):
    world.at(1, "INSERT INTO t VALUES (1)")
    consumer = Consumer(world, 2).start()
    consumer.read_to(now(world))
    consumer.confirm(consumer.position)
    consumer.link.close()
    assert changes(world, node=3) == []


def test_confirming_a_future_lsn_does_not_skip_later_changes(world):
    consumer = Consumer(world, 2).start()
    consumer.confirm(2**63)
    world.at(1, "INSERT INTO t VALUES (1)")
    world.wait(3)
    consumer.link.sendall(frontend.COPY_DONE)
    consumer.until(b"Z")
    assert changes(world) == ["BEGIN", "t: INSERT: k:1", "COMMIT"]


def test_consumer_on_a_paused_node_loses_its_slot_to_a_new_consumer_and_cannot_confirm_an_lsn(world):
    first = Consumer(world, 3).start()
    assert error_of(world, "SELECT pg_drop_replication_slot('s')").code == "55006"
    world.pause(3)
    second = Consumer(world, 2).start()
    world.at(1, "INSERT INTO t VALUES (1)")
    first.confirm(now(world))
    world.resume(3)
    with pytest.raises(ServerError, match="55006"):
        first.read_to(now(world))
    second.link.close()
    assert "t: INSERT: k:1" in changes(world)


def test_isolated_node_ends_its_replication_stream_with_an_error(world):
    consumer = Consumer(world, 3, wal_sender_timeout="0").start()
    world.isolate(3)
    world.wait(30)
    world.rejoin(3)
    with pytest.raises(ServerError, match="57P03"):
        consumer.read_to(now(world))


def test_replication_stream_continues_after_a_failover_and_a_split_without_scanning_the_table(
    world, monkeypatch
):
    consumer = Consumer(world, 2).start()
    # A list that is too short gives None, which would start a scan, and here fails instead.
    written_after = RecentChanges.written_after
    monkeypatch.setattr(RecentChanges, "written_after", lambda *arguments: list(written_after(*arguments)))
    world.at(1, "INSERT INTO t VALUES (1), (6)", "ALTER TABLE t SPLIT AT VALUES (5)")
    world.hosts[0].kill()
    world.at(2, "INSERT INTO t VALUES (7), (21)")
    assert keys(consumer.read_to(now(world))) == [1, 6, 7, 21]


def test_replication_stream_does_not_wake_quiesced_ranges(world):
    consumer = Consumer(world, 2).start()
    world.wait(12)
    replicas = [replica for replica in world.node(1).store.leaders() if replica.range_id > 1]
    for _ in range(10):
        assert consumer.read_to(now(world)) == []
        assert [replica.raft.quiesced for replica in replicas] == [True] * 3
    world.at(1, "INSERT INTO t VALUES (11)")
    assert keys(consumer.read_to(now(world))) == [11]


def test_deposed_leader_of_a_quiesced_range_does_not_report_the_range_as_unchanged(world):
    """An isolated leader does not notice that it was deposed, because a quiesced range has no heartbeats (rule X4)."""
    world.wait(12)
    node = world.node(1)
    idle_ranges = IdleRanges(node)

    def find():
        at = node.clock.earliest() - 1
        return world.finish(world.hosts[0].incarnation.spawn(idle_ranges.find((TABLES, KEY_MAX), at, at)))

    assert len(find()) == 3
    world.isolate(1)
    world.at(2, "INSERT INTO t VALUES (1), (11), (21)")
    assert sum(replica.range_id > 1 for replica in node.store.leaders()) == 3
    assert find() == []


def test_slot_snapshot_has_exactly_the_rows_that_the_stream_lacks(world):
    world.at(1, "SELECT pg_drop_replication_slot('s')", "INSERT INTO t VALUES (1)")
    consumer = Consumer(world, 2)
    _, _, snapshot, _ = consumer.query('CREATE_REPLICATION_SLOT "s" TEMPORARY LOGICAL test_decoding')
    world.at(1, "INSERT INTO t VALUES (2)")
    assert world.at(3, "BEGIN", f"SET TRANSACTION SNAPSHOT '{snapshot}'", "TABLE t") == [(1,)]
    assert keys(consumer.start().read_to(now(world))) == [2]
    consumer.link.close()
    world.wait(0.5)
    assert world.at(3, "TABLE pg_replication_slots") == []


def test_slot_lag_and_its_cause_are_visible_from_another_node(world):
    report = "SELECT lag_seconds > 2, held_back_by FROM txndb_internal.replication_slots"
    assert world.at(3, report) == [(False, "no consumer is connected")]
    consumer = Consumer(world, 2).start()
    world.wait(3)
    assert world.at(3, report) == [(False, None)]
    world.at(1, "INSERT INTO t VALUES (1)")
    world.wait(14)
    assert world.at(3, report) == [(True, "the consumer has not confirmed")]
    assert world.node(3).metrics()['txndb_slot_lag_seconds{"slot": "s"}'] > 2
    consumer.confirm(now(world))
    assert world.at(3, "SELECT state, flush_lag < '1s' FROM pg_stat_replication") == [("streaming", True)]


@pytest.mark.quick
def test_malformed_messages_end_the_connection_and_free_the_slot(world):
    for message in (
        frontend.copy_data(b""),
        frontend.copy_data(b"r123"),
        frontend.query("SELECT 1"),
        b"?\0\0\0\4",
    ):
        consumer = Consumer(world, 2).start()
        consumer.link.sendall(message)
        with pytest.raises(ServerError, match="FATAL 08P01"):
            consumer.until(b"Z")
        with pytest.raises(EOFError):
            consumer.until(b"Z")


def test_silent_consumer_is_disconnected_by_wal_sender_timeout_and_not_by_statement_timeout(world):
    consumer = Consumer(world, 2, wal_sender_timeout="3s", statement_timeout="1s").start()
    with pytest.raises(ServerError, match="FATAL 08006"):
        consumer.until(b"Z")


def test_invalid_replication_commands_fail_and_leave_the_connection_usable(world):
    consumer = Consumer(world, 2)
    consumer.query("CREATE_REPLICATION_SLOT p LOGICAL pgoutput (SNAPSHOT 'nothing');")
    start = "START_REPLICATION SLOT p LOGICAL 0/0"
    expected = {
        "BASE_BACKUP": "0A000",
        "CREATE_REPLICATION_SLOT x PHYSICAL": "0A000",
        "CREATE_REPLICATION_SLOT x LOGICAL pgoutput TWO_PHASE": "0A000",
        "CREATE_REPLICATION_SLOT x LOGICAL pgoutput USE_SNAPSHOT": "25000",
        "CREATE_REPLICATION_SLOT x LOGICAL wal2json": "58P01",
        'CREATE_REPLICATION_SLOT "X" LOGICAL pgoutput': "42602",
        "CREATE_REPLICATION_SLOT s LOGICAL pgoutput": "42710",
        "DROP_REPLICATION_SLOT x WAIT": "42704",
        "START_REPLICATION SLOT s LOGICAL FFFFFFFF/0": "55000",
        f"{start} (proto_version '": "42601",
        f"{start} (proto_version '5', publication_names 'a')": "0A000",
        f"{start} (proto_version '1', publication_names 'a', origin 'other')": "22023",
        f"{start} (proto_version '4', publication_names 'a', origin 'none')": "0A000",
        "CREATE_REPLICATION_SLOT x LOGICAL pgoutput (FAILOVER)": "0A000",
        "ALTER_REPLICATION_SLOT x (FAILOVER true)": "0A000",
        f"{start} (proto_version '1', publication_names 'a')": "42704",
    }
    for command, sqlstate in expected.items():
        with pytest.raises(ServerError, match=f"ERROR {sqlstate}"):
            consumer.query(command)
    assert consumer.query("SHOW wal_segment_size") == ["16MB"]
    assert consumer.query("SELECT bool_or(active) FROM pg_replication_slots") == ["f"]


def test_using_a_slot_requires_the_replication_role_attribute(world):
    world.at(1, "CREATE USER reader")
    assert (
        error_of(world, "SET ROLE reader", "SELECT pg_logical_slot_peek_changes('s', NULL, NULL)").code
        == "42501"
    )
    with pytest.raises(ServerError, match="FATAL 42501"):
        Consumer(world, 2, user="reader")
    world.at(1, "ALTER USER reader REPLICATION")
    assert Consumer(world, 2, user="reader").query("IDENTIFY_SYSTEM")[3] == "defaultdb"


def test_position_confirmed_ahead_of_the_stream_does_not_release_its_history(world, monkeypatch):
    world.at(1, "INSERT INTO t VALUES (1)")
    received_earlier = now(world)
    world.at(1, "INSERT INTO t VALUES (2)")

    async def fail(*args):
        raise UnavailableError("the range has no leader")

    with monkeypatch.context() as outage:
        outage.setattr(SortedChanges, "collect", fail)
        consumer = Consumer(world, 2).start()
        consumer.confirm(received_earlier)
        world.wait(10)
    assert keys(consumer.read_to(now(world))) == [1, 2]
    world.wait(2)
    confirmed = world.at(1, "SELECT confirmed_flush_lsn::text FROM pg_replication_slots")
    assert confirmed == [(format_lsn(received_earlier),)]
