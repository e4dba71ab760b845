"""Network faults: various partitions, slow and stalled links, corrupted messages and broken connections."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.network import Link
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import NODES_MIN

_DAMAGED: Final = 0.01
"""The share of frames that the `corrupt` fault damages. For RPC calls and snapshots it is many times higher."""


async def _block(scene: Scene, what: str, links: list[Link]) -> None:
    scene.note(f"{what} blocked")
    scene.network.block(links)
    try:
        await scene.lasts()
    finally:
        scene.network.unblock(links)
        scene.note(f"{what} unblocked")


def _machines(scene: Scene) -> list[int]:
    machines = [host.machine for host in scene.hosts]
    scene.rng.shuffle(machines)
    return machines


def _around(scene: Scene, host: SimHost) -> list[Link]:
    """All links of one machine, both ways."""
    others = [other.machine for other in scene.hosts if other is not host]
    return [link for other in others for link in both(host.machine, other)]


async def cut_off(scene: Scene, host: SimHost) -> None:
    """Isolate `host` from all other machines for the duration of a fault."""
    await _block(scene, f"n{host.machine} isolated", _around(scene, host))


async def isolate(scene: Scene) -> None:
    """Isolate a random machine from all others."""
    await cut_off(scene, scene.any_host())


async def isolate_first(scene: Scene) -> None:
    """Isolate the leader of range 1, which holds the meta index."""
    host = scene.leader()
    await _block(scene, f"n{host.machine}, leader of range 1, isolated", _around(scene, host))


async def isolate_busiest(scene: Scene) -> None:
    """Isolate the machine that leads the most ranges."""
    host = scene.busiest()
    await _block(scene, f"n{host.machine}, leader of most ranges, isolated", _around(scene, host))


async def halves(scene: Scene) -> None:
    """Partition the machines into two groups."""
    machines = _machines(scene)
    cut = scene.rng.randrange(1, len(machines))
    left = machines[:cut]
    right = machines[cut:]
    await _block(scene, f"{sorted(left)}|{sorted(right)}", between(left, right))


async def region_cut(scene: Scene) -> None:
    """Partition one region from the others."""
    inside = [host.machine for host in scene.any_region()]
    outside = [host.machine for host in scene.hosts if host.machine not in inside]
    await _block(scene, f"region {inside}", between(inside, outside))


async def one_way(scene: Scene) -> None:
    """Block frames from some machines to the others, in that direction only."""
    machines = _machines(scene)
    cut = scene.rng.randrange(1, len(machines))
    links = [(a, b) for a in machines[:cut] for b in machines[cut:]]
    await _block(scene, f"{sorted(machines[:cut])}->{sorted(machines[cut:])}", links)


async def ring(scene: Scene) -> None:
    """Connect each machine only to its two neighbors. With three machines, cut the link between two of them."""
    machines = _machines(scene)
    count = len(machines)
    if count == NODES_MIN:
        await _block(scene, "all links except a chain", both(machines[0], machines[-1]))
        return
    links = [
        (a, b)
        for i, a in enumerate(machines)
        for j, b in enumerate(machines)
        if i != j and (i - j) % count not in (1, count - 1)
    ]
    await _block(scene, "all links except a ring", links)


async def bridge(scene: Scene) -> None:
    """Partition the machines into two halves, with one machine that reaches both."""
    machines = _machines(scene)
    half = len(machines) // 2
    left = machines[:half]
    right = machines[half + 1 :]
    await _block(scene, f"{sorted(left)}|{sorted(right)} around n{machines[half]}", between(left, right))


async def slow(scene: Scene) -> None:
    """Multiply the latency of one machine's links."""
    host = scene.any_host()
    links = _around(scene, host)
    factor = 5.0 + 100.0 * scene.rng.random()
    scene.note(f"n{host.machine} links slowed by a factor of {factor:.0f}")
    scene.network.slow(links, factor)
    try:
        await scene.lasts()
    finally:
        scene.network.slow(links, 1.0)


async def clog(scene: Scene) -> None:
    """Hold back all messages on some links for a while, and then deliver them at once."""
    _clog(scene, [link for link in _around(scene, scene.any_host()) if scene.rng.random() < 0.5])


async def clog_leader(scene: Scene) -> None:
    """Delay all messages from the machine that leads the most ranges. It still receives messages normally."""
    host = scene.busiest()
    _clog(scene, [link for link in _around(scene, host) if link[0] == host.machine])


def _clog(scene: Scene, links: list[Link]) -> None:
    duration_us = int((0.1 + 1.8 * scene.rng.random()) * scene.options.fault_lasts_us)
    scene.note(f"{links} clogged for {duration_us} us")
    scene.network.clog(links, duration_us)


async def corrupt(scene: Scene) -> None:
    """Corrupt some frames, calls, replies and snapshot chunks on every link."""
    network = scene.network
    usual = scene.options.network.corrupt
    scene.note("all links corrupt some messages")
    network.options = msgspec.structs.replace(network.options, corrupt=max(usual, _DAMAGED))
    try:
        await scene.lasts()
    finally:
        network.options = msgspec.structs.replace(network.options, corrupt=usual)


async def reset(scene: Scene) -> None:
    """Reset the connections between two machines."""
    first, second, *_ = _machines(scene)
    scene.note(f"connection n{first}-n{second} reset")
    scene.network.reset(first, second)


def both(a: int, b: int) -> list[Link]:
    """The links between two machines."""
    return [(a, b), (b, a)]


def between(left: list[int], right: list[int]) -> list[Link]:
    """All links between two groups of machines."""
    return [link for a in left for b in right for link in both(a, b)]


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    "isolate": isolate,
    "isolate_first": isolate_first,
    "isolate_busiest": isolate_busiest,
    "halves": halves,
    "region_cut": region_cut,
    "one_way": one_way,
    "ring": ring,
    "bridge": bridge,
    "slow": slow,
    "clog": clog,
    "clog_leader": clog_leader,
    "corrupt": corrupt,
    "reset": reset,
}
