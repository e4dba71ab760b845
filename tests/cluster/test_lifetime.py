"""A cluster goes on working when its counters pass their former limits, or wrap around."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.lifetime import lifetime_metrics
from txndb.cluster.options import FirstCounters
from txndb.primitives.ids import PROCESSES_MAX
from txndb.primitives.metric_labels import labeled
from txndb.ranges.descriptor import SEQUENCE_MAX
from txndb.sim.aging import AGED_COUNTERS


def begin_with(monkeypatch, counters):
    monkeypatch.setattr("txndb.sim.machine.process.FirstCounters", lambda: counters)


@pytest.mark.slow
def test_range_that_has_had_4095_replicas_replaces_a_dead_one(monkeypatch):
    begin_with(monkeypatch, AGED_COUNTERS)
    world = PlaceWorld(4, rebalance=False)
    world.sql("CREATE TABLE aged AS SELECT 7")
    world.hosts[2].kill()
    world.until(lambda: all(sorted(shape.sure_nodes()) == [1, 2, 4] for shape in world.node(1).descriptors()))
    assert world.node(1).descriptors()[0].next_sequence > 4095 + 2
    world.restart(4)
    world.hosts[0].kill()
    assert world.at(4, "TABLE aged") == [(7,)]


def test_metric_shows_that_a_cluster_runs_short_of_replica_ids(monkeypatch):
    begin_with(monkeypatch, FirstCounters(replica_sequence=SEQUENCE_MAX * 3 // 4))
    world = LeaseWorld(started=1)
    alerts = [
        name
        for name, share in lifetime_metrics(world.node(1), world.node(1).placement.store_pool.tally).items()
        if share > 0.5
    ]
    assert alerts == [labeled("txndb_lifetime_used_ratio", supply="replica_ids")]


def test_process_ids_wrap_around_without_giving_a_session_the_temporary_tables_of_another():
    world = LeaseWorld(started=1)
    for _ in range(3):
        world.node(1).sql.services.last_session = PROCESSES_MAX
        session = world.connect(1)
        world.execute(session, "CREATE TEMP TABLE own ()")
    assert world.execute(session, "SELECT count(*) FROM pg_class WHERE relname = 'own'") == [(3,)]
