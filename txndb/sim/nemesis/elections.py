"""Faults that are timed to hit Raft elections and lease transfers.

They drop the messages of newly elected leaders, restart voters right after they vote, and interrupt lease transfers.
Randomly timed faults hardly ever hit the few hundred microseconds in which these events matter.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.network import Link
from txndb.sim.machine.process import NodeCore
from txndb.sim.nemesis.scene import Scene
from txndb.sim.watchers.moments import PollSchedule

_LOOK_US: Final = 200
_LOOKS_US: Final = 3_000_000
"""The longest time to wait for an election."""
_TRANSFER_US: Final = 200_000
_REIGNS_MAX: Final = 8
_CATCH_UP_S: Final = 0.5
"""The time that a node gets to catch up once its messages are unblocked, and the leader to serve some reads."""
_RECLAIM_S: Final = 0.7
"""A former leader that stays silent for this long after the election misses the reclaim of locks."""
_COMMIT_LOOKS_MAX: Final = 2_000


async def short_reigns(scene: Scene) -> None:
    """Drop all messages from a range's leader, from its election or a few messages later until the next leader is
    elected, and repeat with that one. This is the situation in Figure 8 of the Raft paper."""
    range_id = _any_range(scene)
    silent: list[Link] = []
    term = 0
    try:
        for reign in range(2 + scene.rng.randrange(_REIGNS_MAX)):
            found = await _next_leader(scene, range_id, term)
            if found is None:
                return
            host, term = found
            if reign % 3 == 2:
                await asyncio.sleep(scene.rng.random() * _hops_s(scene, 8))
            silent = _silence(scene, host, range_id, term, silent)
    finally:
        scene.network.unblock(silent)


async def reelections(scene: Scene) -> None:
    """Depose one leader after another of the range with the most locked keys, after each has served for a moment.

    A lock that one leader has taken away must not come back under a later one (rule Y2).
    """
    range_id = _most_locked_range(scene)
    for _ in range(2 + scene.rng.randrange(_REIGNS_MAX)):
        found = await _next_leader(scene, range_id, 0)
        if found is None or any(
            scene.network.is_blocked(*link) for one in scene.hosts for link in _from(scene, one)
        ):
            return  # Two silent nodes at once might prevent any election.
        host, term = found
        silent = _silence(scene, host, range_id, term, [])
        try:
            await _next_leader(scene, range_id, term)
            await asyncio.sleep(scene.rng.choice((0, 0, _RECLAIM_S)))
        finally:
            scene.network.unblock(silent)
        await asyncio.sleep(scene.rng.uniform(0.1, _CATCH_UP_S))


def _most_locked_range(scene: Scene) -> int:
    key_counts = [
        (sum(len(entry.points) for entry in holder.locks.entries.values()), range_id)
        for host in scene.hosts
        if host.ready and isinstance(host.core, NodeCore)
        for range_id, slot in host.core.node.store.slots.items()
        if (holder := slot.replica.leaseholder) is not None and holder.locks.entries
    ]
    return max(key_counts)[1] if key_counts else _any_range(scene)


async def first_commit(scene: Scene) -> None:
    """Reproduce Figure 8 of the Raft paper, by dropping all messages from three successive leaders of a range.

    The first two are cut off as soon as they are elected, and the third at its first commit. The next leader must have
    the third leader's committed entries.
    """
    range_id = _any_range(scene)
    silent: list[Link] = []
    term = 0
    try:
        for reign in range(3):
            found = await _next_leader(scene, range_id, term)
            if found is None:
                return
            host, term = found
            if reign == 0 and any(scene.network.is_blocked(*link) for link in _from(scene, host)):
                return  # another fault silenced it, and two at once would prevent any election
            if reign == 2:
                await _next_commit(scene, host, range_id)
            silent = _silence(scene, host, range_id, term, silent)
        await scene.lasts()
    finally:
        scene.network.unblock(silent)


async def voters_restart(scene: Scene) -> None:
    """Restart nodes right after an election, to test that they remember their votes.

    This drops all messages from a range's leader, and then from its successor as soon as that is elected. All nodes but
    the successor are then killed and restarted at once.
    """
    range_id = _any_range(scene)
    first = await _next_leader(scene, range_id, 0)
    if first is None:
        return
    old, term = first
    silent = _from(scene, old)
    scene.note(f"n{old.machine}, leader of range {range_id} in term {term}, is silenced")
    scene.network.block(silent)
    try:
        found = await _next_leader(scene, range_id, term)
        if found is None:
            return
        host, term = found
        scene.note(
            f"n{host.machine} leads range {range_id} in term {term}, and is silenced; its voters restart"
        )
        scene.network.block(_from(scene, host))
        silent += _from(scene, host)
        for voter in scene.hosts:
            if voter is not host:
                voter.kill()
                scene.start(voter)
        await scene.lasts()
    finally:
        scene.network.unblock(silent)


async def lost_handover(scene: Scene) -> None:
    """Interrupt a lease transfer, and make its target the leader only in a later term.

    The target's messages are dropped, so that another replica is elected first. Then the target catches up, and one
    leader after another is cut off until the target is elected. It still has the lock table that came with the
    transfer, which is stale by then, and which it must ignore (rule L4).
    """
    found = await _next_transferee(scene)
    if found is None:
        return
    successor, range_id, term = found
    silent = _from(scene, successor)
    scene.note(
        f"n{successor.machine} receives the lease of range {range_id} for term {term}, and is silenced"
    )
    scene.network.block(silent)
    try:
        term -= 1
        for _ in range(_REIGNS_MAX):
            between = await _next_leader(scene, range_id, term)
            if between is None or between[0] is successor:
                return
            host, term = between
            scene.network.unblock(silent)
            silent = []
            await asyncio.sleep(_CATCH_UP_S)
            silent = _silence(scene, host, range_id, term, silent)
    finally:
        scene.network.unblock(silent)


def _looks(scene: Scene) -> PollSchedule:
    """Return the schedule for polling who leads."""
    return PollSchedule(scene.hosts[0].shared.moments.elected, _LOOK_US, _LOOKS_US)


async def _next_transferee(scene: Scene) -> tuple[SimHost, int, int] | None:
    """Trigger lease transfers until a replica has just received one, and return its (machine, range id, term).

    Return None on timeout.
    """
    looks = _looks(scene)
    transfer_us = 0
    while not looks.are_over():
        if looks.waited_us >= transfer_us:
            transfer_us += _TRANSFER_US
            host = scene.busiest()
            if host.ready and host.incarnation is not None and host.core is not None:
                host.incarnation.call_soon(host.core.transfer_lease, scene.rng.randrange(1 << 32))
        for host in scene.hosts:
            if host.ready and host.core is not None:
                for range_id, term in host.core.handed().items():
                    return host, range_id, term
        await looks.wait()
    return None


def _silence(scene: Scene, host: SimHost, range_id: int, term: int, before: list[Link]) -> list[Link]:
    """Block all messages from the leader `host`, and unblock the links in `before`. Return the newly blocked links."""
    scene.note(f"n{host.machine}, leader of range {range_id} in term {term}, is silenced")
    silent = _from(scene, host)
    scene.network.block(silent)
    scene.network.unblock(before)
    return silent


def _from(scene: Scene, host: SimHost) -> list[Link]:
    return [(host.machine, other.machine) for other in scene.hosts if other is not host]


def _hops_s(scene: Scene, count: int) -> float:
    """Return roughly how long `count` consecutive messages take."""
    return count * (scene.options.network.latency_mean_us + scene.options.io.latency_mean_us) / 1e6


def _leader_terms(scene: Scene) -> list[tuple[int, int, SimHost]]:
    """Return (range, term, machine) for every current leader."""
    found = []
    for host in scene.hosts:
        if host.ready and host.core is not None:
            found += [(range_id, term, host) for range_id, term in host.core.leader_terms().items()]
    return found


def _any_range(scene: Scene) -> int:
    return scene.rng.choice(sorted({range_id for range_id, _, _ in _leader_terms(scene)}) or [1])


async def _next_leader(scene: Scene, range_id: int, after_term: int) -> tuple[SimHost, int] | None:
    """Wait for a range to have a leader in a term above `after_term`. Return its machine and term, or None on
    timeout.
    """
    looks = _looks(scene)
    while not looks.are_over():
        for known, term, host in _leader_terms(scene):
            if known == range_id and term > after_term:
                return host, term
        await looks.wait()
    return None


async def _next_commit(scene: Scene, host: SimHost, range_id: int) -> None:
    """Wait until a machine's commit index for a range advances, or until a timeout."""
    core = host.core
    began = _commit(host, range_id)
    for _ in range(_COMMIT_LOOKS_MAX):
        if host.core is not core or _commit(host, range_id) > began:
            return
        await asyncio.sleep(_LOOK_US / 1e6)


def _commit(host: SimHost, range_id: int) -> int:
    return host.core.commits().get(range_id, 0) if host.core is not None else 0


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    "short_reigns": short_reigns,
    "reelections": reelections,
    "first_commit": first_commit,
    "voters_restart": voters_restart,
    "lost_handover": lost_handover,
}
