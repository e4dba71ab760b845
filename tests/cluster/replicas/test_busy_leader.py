"""A leader whose process is only paused keeps its ranges, while one whose process has ended is replaced soon."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld


def terms(world: LeaseWorld) -> list[int]:
    return [
        slot.replica.raft.term for number in (1, 2, 3) for slot in world.node(number).store.slots.values()
    ]


def test_pause_beyond_the_election_timeout_causes_no_election_and_writes_resume_soon_after_a_kill() -> None:
    world = LeaseWorld()
    session = world.connect(2)
    world.execute(session, "CREATE TABLE t (k int PRIMARY KEY)")
    assert len(list(world.node(1).store.leaders())) == 2
    before = terms(world)
    for key in range(3):
        world.pause(1)
        insert = world.start(session.execute(f"INSERT INTO t VALUES ({key})"))
        world.wait(1.3)
        world.resume(1)
        world.finish(insert)
        world.wait(1)  # With one pause right after another, the node would be slow, and transfer its leases.
    assert terms(world) == before
    world.hosts[0].kill()
    world.run(session.execute("INSERT INTO t VALUES (10)"), bound_s=5)
