"""Follower reads: historical queries that are served by a replica other than the leaseholder (rule G15)."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from tests.support.waiting import do_nothing
from txndb.exceptions import UnavailableError
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder
from txndb.sql.session.planning.planner import Planner

pytestmark = pytest.mark.slow

COUNT_UPDATED = "SELECT count(*) FROM t AS OF SYSTEM TIME {} WHERE v = 'new'"
FOLLOWER, BOUNDED = (
    COUNT_UPDATED.format("follower_read_timestamp()"),
    COUNT_UPDATED.format("with_max_staleness('10s')"),
)


@pytest.fixture(autouse=True)
def disable_mvcc_gc(monkeypatch):
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._collect_versions", do_nothing)


def test_isolated_follower_serves_reads_after_a_read_unquiesced_its_range():
    world = PlaceWorld(3, 2, rebalance=False)
    world.wait(8)
    reader = world.connect(3)
    assert world.execute(reader, FOLLOWER) == [(0,)]
    world.sql("UPDATE t SET v = 'new'")
    world.wait(1.2)
    world.execute(reader, "SELECT 1")
    world.isolate(3)
    began_us = world.loop.now_us
    assert world.execute(reader, FOLLOWER) == [(0,)]
    assert world.execute(reader, BOUNDED) == [(100,)]
    block = ("BEGIN AS OF SYSTEM TIME follower_read_timestamp()", "SELECT count(*) FROM t")
    assert world.execute(reader, *block) == [(100,)]
    assert world.loop.now_us - began_us < 100_000


def test_node_without_a_replica_reads_from_the_nearest_replica():
    world = PlaceWorld(4, localities=("site=a", "site=b", "site=c", "site=c"))
    world.wait(5)
    world.sql("UPDATE t SET v = 'new'")
    world.wait(1.2)
    reader = world.connect(4)
    world.pause(1)
    world.pause(2)
    assert world.execute(reader, FOLLOWER) == [(0,)]


def test_follower_read_never_sees_a_partial_transaction(monkeypatch):
    world = PlaceWorld(3, 2)
    world.wait(5)
    reader, handle = world.connect(3), Leaseholder.handle
    world.execute(reader, FOLLOWER)
    with monkeypatch.context() as patched:
        patched.setattr(
            Leaseholder,
            "handle",
            lambda self, request, who: (
                self._redirect() if type(request) is api.Resolve else handle(self, request, who)
            ),
        )
        world.sql("UPDATE t SET v = 'new'")
        world.wait(5)
        assert world.execute(reader, BOUNDED) == [(0,)]
        waiting = world.start(reader.execute(FOLLOWER))
        world.wait(1)
        assert not waiting.done()
    assert world.finish(waiting).rows == [(100,)]


@pytest.mark.quick
def test_historical_reads_respect_their_staleness_bound():
    world = PlaceWorld()
    world.sql("UPDATE t SET v = 'new'")
    assert world.at(2, COUNT_UPDATED.format("with_max_staleness(INTERVAL '1ms')")) == [(100,)]
    assert world.refusal(COUNT_UPDATED.format("with_max_staleness('-1s')"))[0] == "22023"
    assert world.sql("SELECT now() - follower_read_timestamp() BETWEEN '3s' AND '5s'") == [(True,)]


def test_bounded_staleness_read_sees_a_table_created_after_the_closed_timestamp():
    world = PlaceWorld()
    world.wait(2)
    assert world.sql(
        "CREATE TABLE u AS SELECT 1", "SELECT * FROM u AS OF SYSTEM TIME with_max_staleness('10s')"
    ) == [(1,)]


@pytest.mark.parametrize("time", ["with_max_staleness('100ms')", "'-100ms'"])
def test_as_of_system_time_reads_relative_to_now_are_refused_while_the_clock_is_untrusted(time):
    world = PlaceWorld(3)
    world.wait(5)
    world.sql("UPDATE t SET v = 'new'")
    world.wait(0.5)
    reader = world.connect(3)
    assert world.execute(reader, COUNT_UPDATED.format(time)) == [(100,)]
    clock = world.hosts[2].clock
    clock.lose_bound(5_000_000)
    clock.jump(-2_000_000)
    with pytest.raises(UnavailableError, match="clock"):
        world.execute(reader, COUNT_UPDATED.format(time))


def test_historical_query_reuses_its_cached_plan_while_the_catalog_is_unchanged(monkeypatch):
    world = PlaceWorld()
    world.wait(5)
    reader = world.connect(2)
    world.execute(reader, "BEGIN AS OF SYSTEM TIME '-1s'", "TABLE t", "COMMIT", FOLLOWER)
    monkeypatch.delattr(Planner, "_plan")
    assert world.execute(reader, FOLLOWER) == [(0,)]
