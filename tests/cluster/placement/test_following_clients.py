"""A lease moves to the gateway that sends most of its range's requests, and stays there."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.resources.scheduler import Scheduler

RANGES = 3
ONE_ROW_OF_EACH_RANGE = f"SELECT k FROM t WHERE k IN (0, {ROWS // 2}, {ROWS - 1})"


def read_from(world, gateways, seconds):
    connections = [world.connect(gateway) for gateway in gateways]

    async def read():
        for turn in range(30 * seconds):
            await connections[turn % len(connections)].execute(ONE_ROW_OF_EACH_RANGE)
            await asyncio.sleep(1 / 30)

    world.run(read())


def leases(world):
    """Return the node and the Raft term of each table range's leaseholder."""
    tables = {descriptor.range_id for descriptor in world.ranges()}
    return {
        replica.range_id: (node.node, replica.leaseholder.term)
        for node in world.running()
        for replica in node.store.leaders()
        if replica.range_id in tables
    }


def leaseholders(world):
    return {node for node, _ in leases(world).values()}


@pytest.mark.slow
def test_leases_move_to_the_only_busy_gateway_and_are_rebalanced_when_clients_use_all_gateways():
    world = PlaceWorld(ranges=RANGES)
    read_from(world, [3], 22)
    assert leaseholders(world) == {3}

    settled = leases(world)
    world.wait(15)
    read_from(world, [3, 3, 1], 6)
    assert leases(world) == settled

    read_from(world, [1, 2, 3], 7)
    assert leaseholders(world) != {3}


def test_lease_preferences_keep_leases_from_moving_to_the_busiest_gateway():
    world = PlaceWorld(localities=("zone=a", "zone=b", "zone=c"))
    world.sql("ALTER RANGE default CONFIGURE ZONE USING lease_preferences = '[[+zone=a]]'")
    world.wait(12)
    settled = leases(world)
    read_from(world, [3], 6)
    assert leases(world) == settled
    assert leaseholders(world) == {1}


@pytest.mark.slow
def test_leases_do_not_move_to_a_gateway_that_was_recently_overloaded(monkeypatch):
    world = PlaceWorld(ranges=RANGES)
    with monkeypatch.context() as patch:  # Statements take no virtual time, so no queue would form by itself.
        patch.setattr(Scheduler, "has_long_queue", True)
        world.wait(7)
    world.wait(20)
    settled = leases(world)
    read_from(world, [3], 6)
    assert leases(world) == settled
