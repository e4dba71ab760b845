"""Reads of the past at followers (G15)."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.errors import UnavailableError
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder
from txndb.sql.session.planning.planner import Planner

NEW = "SELECT count(*) FROM t AS OF SYSTEM TIME {} WHERE v = 'new'"
FOLLOWER, BOUNDED = NEW.format("follower_read_timestamp()"), NEW.format("with_max_staleness('10s')")


@pytest.fixture(autouse=True)
def versions_stay(monkeypatch):
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._versions", lambda *_: None)


def test_a_follower_answers_alone_once_a_read_has_woken_its_range():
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


def test_a_node_without_a_replica_asks_the_nearest():
    world = PlaceWorld(4, localities=("site=a", "site=b", "site=c", "site=c"))
    world.wait(5)
    world.sql("UPDATE t SET v = 'new'")
    world.wait(1.2)
    reader = world.connect(4)
    world.pause(1)
    world.pause(2)
    assert world.execute(reader, FOLLOWER) == [(0,)]


def test_no_follower_shows_half_a_transaction(monkeypatch):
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


def test_the_bound_is_kept():
    world = PlaceWorld()
    world.sql("UPDATE t SET v = 'new'")
    assert world.at(2, NEW.format("with_max_staleness(INTERVAL '1ms')")) == [(100,)]
    assert world.refusal(NEW.format("with_max_staleness('-1s')"))[0] == "22023"
    assert world.sql("SELECT now() - follower_read_timestamp() BETWEEN '3s' AND '5s'") == [(True,)]


def test_a_table_that_is_younger_than_what_is_closed_is_read_in_the_present():
    world = PlaceWorld()
    world.wait(2)
    assert world.sql(
        "CREATE TABLE u AS SELECT 1", "SELECT * FROM u AS OF SYSTEM TIME with_max_staleness('10s')"
    ) == [(1,)]


@pytest.mark.parametrize("time", ["with_max_staleness('100ms')", "'-100ms'"])
def test_a_clock_that_is_not_trusted_chooses_no_time_relative_to_now(time):
    world = PlaceWorld(3)
    world.wait(5)
    world.sql("UPDATE t SET v = 'new'")
    world.wait(0.5)
    reader = world.connect(3)
    assert world.execute(reader, NEW.format(time)) == [(100,)]
    clock = world.hosts[2].clock
    clock.lose_bound(5_000_000)
    clock.jump(-2_000_000)
    with pytest.raises(UnavailableError, match="clock"):
        world.execute(reader, NEW.format(time))


def test_the_past_shares_the_plans_of_the_present_while_the_catalog_is_the_same(monkeypatch):
    world = PlaceWorld()
    world.wait(5)
    reader = world.connect(2)
    world.execute(reader, "BEGIN AS OF SYSTEM TIME '-1s'", "TABLE t", "COMMIT", FOLLOWER)
    monkeypatch.delattr(Planner, "_plan")
    assert world.execute(reader, FOLLOWER) == [(0,)]
