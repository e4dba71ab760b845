"""If the seed node given by `--join` is down, a node contacts the other members that it knows."""

from tests.support.cluster.lease_world import LeaseWorld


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
