"""The consistency checker detects a diverged replica, and rebuilds it if a quorum of replicas agree."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.encoding.keys import KEY_MAX, LIVE, TABLES
from txndb.storage.engine import WriteBatch


def lose_a_row(world, number):
    engine, batch = world.node(number).engine.physical, WriteBatch()
    batch.delete(list(engine.iterate(LIVE + TABLES, KEY_MAX))[number][0])
    engine.write(batch)


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
def test_diverged_replica_is_quarantined_and_rebuilt(number):
    world = PlaceWorld(consistency_check_interval=1_000_000)
    world.until(lambda: world.node(1).metrics()["txndb_consistency_checks_total"])
    assert not world.log_lines_with("differ")
    lose_a_row(world, number)
    world.assert_consistent()
    quarantined = {node.node: node.metrics()["txndb_replicas_quarantined_total"] for node in world.running()}
    assert quarantined == {1: 0, 2: 0, 3: 0, number: 1}


def test_no_replica_is_quarantined_if_no_quorum_agrees():
    world = PlaceWorld(consistency_check_interval=1_000_000)
    for number in (1, 2):
        lose_a_row(world, number)
    world.until(lambda: world.log_lines_with("no majority has the same checksum"))
    world.wait(1)
    assert not world.log_lines_with("quarantined")
