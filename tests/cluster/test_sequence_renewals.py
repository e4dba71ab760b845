"""After `setval()`, no node may keep handing out the sequence values that it had cached.

A node may use its cached values only while it holds a lease on them. Renewing that lease in the background must not
extend it past a `setval()`.
"""

import pytest

from tests.support.cluster.lease_world import LeaseWorld


@pytest.mark.parametrize("pause_s", [0.0, 0.4, 0.8])
def test_node_that_misses_the_setval_notification_stops_using_its_cached_sequence_values(
    pause_s, monkeypatch
):
    async def unanswered(node, question):
        return None

    world = LeaseWorld()
    world.at(1, "CREATE SEQUENCE s")
    drawing = world.connect(2)
    monkeypatch.setattr(world.node(1).sql.services.sequences.peers, "ask", unanswered)
    for _ in range(8):
        world.execute(drawing, "SELECT nextval('s')")
        world.wait(0.3)
    world.wait(pause_s)
    setting = world.start(world.connect_later(1, "SELECT setval('s', 1000)"))
    world.wait(0.1)
    world.execute(drawing, "SELECT nextval('s')")  # Using the cached block makes it due for renewal.
    world.finish(setting)
    world.wait(0.05)
    assert world.execute(drawing, "SELECT nextval('s')")[0][0] > 1000
