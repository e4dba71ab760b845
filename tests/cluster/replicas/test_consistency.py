"""Replicas that differ are found, and rebuilt where a quorum knows better."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.encoding.keys import KEY_MAX, TABLES, data_span
from txndb.storage.engine import WriteBatch


def lose_a_row(world, number):
    engine, batch = world.node(number).engine, WriteBatch()
    batch.delete(list(engine.iterate(*data_span(TABLES, KEY_MAX)))[number][0])
    engine.write(batch)


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
def test_one_that_differs_is_rebuilt(number):
    world = PlaceWorld(consistency_check_interval=1_000_000)
    world.until(lambda: world.node(1).metrics()["txndb_consistency_checks_total"])
    assert not world.told("differ")
    lose_a_row(world, number)
    world.must_be_sound()
    quarantined = {node.node: node.metrics()["txndb_replicas_quarantined_total"] for node in world.running()}
    assert quarantined == {1: 0, 2: 0, 3: 0, number: 1}


def test_where_all_differ_none_is_touched():
    world = PlaceWorld(consistency_check_interval=1_000_000)
    for number in (1, 2):
        lose_a_row(world, number)
    world.until(lambda: world.told("no quorum agrees"))
    world.wait(1)
    assert not world.told("quarantined")
