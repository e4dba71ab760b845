"""A joining node contacts other members if its seed node is down, and is refused if they cannot reach it."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.node import Node


@pytest.mark.slow
def test_join_is_completed_by_another_member_if_the_seed_node_dies():
    world = LeaseWorld(machines=4)
    newcomer = world.hosts[3]
    newcomer.start()
    while newcomer.core is None or not newcomer.core.node.node:
        world.loop.run_until_us(world.loop.now_us + 50)
    assert newcomer.core.node.identity.joining
    world.hosts[0].kill()
    world.wait(20)
    assert newcomer.ready


def test_restarted_member_stops_announcing_itself_to_a_dead_seed_node():
    world = LeaseWorld()
    world.hosts[0].kill()
    world.restart(3)
    world.wait(20)
    assert "announce" not in [task.get_name() for task in world.node(3)._tasks]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["no node is listening", "another node answers there (node 2 "])
def test_node_is_refused_until_its_advertised_address_reaches_it(cause, monkeypatch):
    world = LeaseWorld(machines=4)
    newcomer = world.hosts[3]
    wrong = world.hosts[1].address if "another" in cause else "nowhere:7433"
    errors = []
    newcomer.on_fatal = lambda host, error: errors.append(error)
    start = Node.start
    with monkeypatch.context() as patch:
        patch.setattr(Node, "start", lambda node, join, advertise: start(node, join, wrong))
        newcomer.start()
        world.wait(5)
    (error,) = errors
    assert f"cannot reach this node at its advertised address {wrong}: {cause}" in error.message
    assert "--advertise" in error.hint
    assert sorted(world.node(1).membership.members) == [1, 2, 3]
    newcomer.start()
    world.wait(5)
    assert newcomer.ready
