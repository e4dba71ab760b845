"""Sets the free space of a simulated disk."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld


def set_free_space(world: LeaseWorld, number: int, free_bytes: int) -> None:
    disk = world.hosts[number - 1].disk
    disk.capacity_bytes = disk.capacity_bytes - disk.free_bytes() + free_bytes
