"""The node that `--join` names may be gone: who knows other members asks those."""

from tests.support.cluster.lease_world import LeaseWorld


def test_a_newcomer_that_has_its_id_is_admitted_by_another_member():
    world = LeaseWorld(machines=4)
    newcomer = world.hosts[3]
    newcomer.start()
    while newcomer.core is None or not newcomer.core.node.node:
        world.loop.run_until_us(world.loop.now_us + 50)
    assert newcomer.core.node.identity.joining
    world.hosts[0].kill()
    world.wait(20)
    assert newcomer.ready


def test_a_member_that_starts_again_does_not_call_it_for_ever():
    world = LeaseWorld()
    world.hosts[0].kill()
    world.restart(3)
    world.wait(20)
    assert "announce" not in [task.get_name() for task in world.node(3)._tasks]
