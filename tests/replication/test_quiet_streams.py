"""Streams with nothing to send sleep, and still deliver each change in the round after its commit."""

import pytest

from tests.support.calls import count_calls
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.replication.consumer import Consumer
from txndb.cluster.feed.rounds import ROUND_S
from txndb.cluster.feed.walsender import SLEEP_S_MAX
from txndb.pgwire import frontend
from txndb.ranges import api
from txndb.sql.replication.positions import LSNS_PER_S, current_lsn
from txndb.sql.replication.stream import Stream
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

NAMES = ("a", "b")


def now(world):
    return current_lsn(world.node(2))


@pytest.fixture
def streams():
    world = LeaseWorld()
    consumers = []
    for name in NAMES:
        world.at(
            1,
            f"CREATE TABLE {name} (k int PRIMARY KEY)",
            f"ALTER TABLE {name} SPLIT AT VALUES (10)",
            f"CREATE PUBLICATION {name} FOR TABLE {name}",
            f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')",
        )
        consumer = Consumer(world, 2, wal_sender_timeout="0")
        options = f"proto_version '1', publication_names '{name}'"
        consumer.link.sendall(frontend.query(f"START_REPLICATION SLOT {name} LOGICAL 0/0 ({options})"))
        consumer.until(b"W")
        consumers.append(consumer)
    world.wait(12)
    for consumer in consumers:
        consumer.read_to(now(world))
    return world, *consumers


def assert_prompt_delivery(world, consumer, sql):
    world.at(1, sql)
    committed = now(world)
    assert [message[:1] for _, message in consumer.read_to(committed)].count(b"I") == 1
    assert now(world) - committed < 2 * ROUND_S * LSNS_PER_S


@pytest.mark.quick
def test_change_wakes_its_own_stream_at_once_and_no_other(streams, monkeypatch):
    world, a, _ = streams
    woken = []
    advance = Stream.advance
    monkeypatch.setattr(
        Stream, "advance", lambda self, *rest: woken.append(self._slot_name) or advance(self, *rest)
    )
    assert_prompt_delivery(world, a, "INSERT INTO a VALUES (1)")
    assert set(woken) == {"a"}


def test_table_that_joins_a_publication_wakes_the_stream(streams):
    world, _, b = streams
    world.at(1, "ALTER PUBLICATION b ADD TABLE a")
    assert_prompt_delivery(world, b, "INSERT INTO a VALUES (1)")


def test_range_that_does_not_answer_delays_no_other_stream(streams):
    world, a, b = streams
    held = []

    def reads_first_range(request):
        if isinstance(request, api.ReadChanges) and not held:
            held.append(request.spans[0])
        return isinstance(request, api.ReadChanges) and held[0] in request.spans

    answering = world.hold_requests(2, reads_first_range)
    world.at(1, "INSERT INTO a VALUES (1)")
    world.wait(ROUND_S)
    assert held
    assert_prompt_delivery(world, b, "INSERT INTO b VALUES (11)")
    answering.set()
    assert a.read_to(now(world))


def test_sleeping_stream_shows_no_lag_and_still_advances(streams):
    world, a, _ = streams
    began = now(world)
    world.wait(2.5)
    assert max(world.at(1, "SELECT lag_seconds FROM txndb_internal.replication_slots"))[0] < 1
    a.read_to(began)
    assert now(world) - began < (SLEEP_S_MAX + 2 * ROUND_S) * LSNS_PER_S


def test_idle_subscription_makes_few_calls_and_is_reported_as_current():
    with SimulatedCluster(nodes=1) as world:
        publisher = world.connect(database="postgres", autocommit=True)
        subscriber = world.connect(autocommit=True)
        publisher.execute("CREATE TABLE t (k int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t")
        subscriber.execute("CREATE TABLE t (k int PRIMARY KEY)")
        calls = []
        for names in ("a", "bc"):
            for name in names:
                source = "host=node1 dbname=postgres user=root password=sesame"
                subscriber.execute(f"CREATE SUBSCRIPTION {name} CONNECTION '{source}' PUBLICATION p")
            world.wait(20)
            calls.append(count_calls(lambda: world.wait(10)) / 10)
        assert (calls[1] - calls[0]) / 2 < 2000
        for _ in range(6):
            world.wait(0.7)
            query = "SELECT DISTINCT state, lag_seconds FROM txndb_internal.subscriptions"
            assert subscriber.execute(query).fetchall() == [("streaming", 0)]
