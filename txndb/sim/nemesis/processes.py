"""Faults of processes and whole machines: kills, power, pauses, and machines that lose their data."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.rot import holds_records
from txndb.sim.nemesis import links
from txndb.sim.nemesis.scene import Scene

_LOOK_S: Final = 0.005
_LOOKS_MAX: Final = 600
_INTERRUPTED_STARTS: Final = 4
_START_OPERATIONS: Final = 20
_INSTALL_US: Final = 10_000_000
"""How long the `power_in_install` fault waits for some node to receive a Raft snapshot."""
_INSTALL_OPERATIONS: Final = 4
"""The approximate number of log disk operations between a snapshot's arrival and its installation."""


async def kill(scene: Scene) -> None:
    """Kill a random node, and restart it later."""
    await _killed(scene, scene.any_host())


async def kill_leader(scene: Scene) -> None:
    """Kill the node that leads the most ranges, and restart it later."""
    await _killed(scene, scene.busiest())


async def _killed(scene: Scene, host: SimHost) -> None:
    host.kill()
    await scene.lasts()
    scene.start(host)


async def moved(scene: Scene) -> None:
    """Kill a node and restart it on another host, which has a different clock.

    The node must not use the new clock until the cluster's clock error bound covers it (rule T1).
    """
    host = scene.any_host()
    host.kill()
    await scene.lasts()
    if not host.alive:
        host.move()
        scene.start(host)


async def power(scene: Scene) -> None:
    """Cut a machine's power and restart it later. Unsynced writes may be lost or torn."""
    host = scene.any_host()
    host.power_off()
    await scene.lasts()
    scene.start(host)


async def pause(scene: Scene) -> None:
    """Pause a random node for a while, as SIGSTOP and SIGCONT do."""
    await _paused(scene, scene.any_host())


async def pause_leader(scene: Scene) -> None:
    """Pause the process that leads the most ranges. It resumes believing that it still leads."""
    await _paused(scene, scene.busiest())


async def _paused(scene: Scene, host: SimHost) -> None:
    incarnation = host.incarnation
    if incarnation is None or not incarnation.alive:
        return
    scene.note(f"n{host.machine} paused")
    incarnation.pause()
    await scene.lasts()
    scene.note(f"n{host.machine} resumed")
    incarnation.resume()


async def rolling(scene: Scene) -> None:
    """Restart every node, one after the other."""
    for host in scene.hosts:
        if scene.rng.random() < 0.5:
            host.kill()
        else:
            host.power_off()
        await scene.wait(scene.options.fault_lasts_us // 4)
        scene.start(host)
        await scene.wait(scene.options.fault_lasts_us // 2)


async def blackout(scene: Scene) -> None:
    """Cut the power of all machines at once, and restart them later."""
    for host in scene.hosts:
        host.power_off()
    await scene.wait(scene.options.fault_lasts_us // 2)
    for host in scene.hosts:
        scene.start(host)
        await scene.wait(50_000)


async def region_down(scene: Scene) -> None:
    """Cut the power of all machines in one region, and restart them later."""
    hosts = scene.any_region()
    for host in hosts:
        host.power_off()
    await scene.lasts()
    for host in hosts:
        scene.start(host)


async def power_in_io(scene: Scene) -> None:
    """Cut a machine's power in the middle of one of its next disk operations, and restart it later.

    Half of the time, this first stalls a leader's disk, so that the leader loses log entries that it has already sent
    to its followers (rule B5).
    """
    host = scene.busiest()
    if host.env is not None and scene.rng.random() < 0.5:
        host.env.workers[0].stall(scene.rng.randrange(50_000, 400_000))
        await _power_lost_within(scene, host, 1)
    else:
        await _power_lost_within(scene, scene.any_host(), 30)


async def power_in_start(scene: Scene) -> None:
    """Restart a node several times, and cut its power during or just after each recovery (rule P6)."""
    host = scene.any_host()
    for _ in range(_INTERRUPTED_STARTS):
        host.kill()
        host.disk.crash_at_operation = host.disk.operations + 1 + scene.rng.randrange(_START_OPERATIONS)
        scene.start(host)
        await scene.wait(50_000)
    host.power_off()
    scene.start(host)


async def _power_lost_within(
    scene: Scene, host: SimHost, operations: int, *, after_sync: bool = False
) -> None:
    """Cut the power during one of the next `operations` operations on the Raft log's disk, and restart later.

    With `after_sync`, the count starts at the storage engine's next sync.
    """
    count = 1 + scene.rng.randrange(operations)

    def arm() -> None:
        host.disk.crash_at_operation = host.disk.operations + count

    if after_sync:
        host.store.after_next_sync = arm
    else:
        arm()
    try:
        for _ in range(100):
            await scene.wait(50_000)
            if not host.alive:
                break
    finally:
        host.store.after_next_sync = None
    await scene.lasts()
    scene.start(host)


async def power_torn(scene: Scene) -> None:
    """Cut the power while a flush of several sectors is not yet synced, so that it may be torn."""
    host = scene.any_host()
    host.disk.crash_in_long_sync = True
    for _ in range(_LOOKS_MAX):
        await asyncio.sleep(_LOOK_S)
        if not host.alive:
            break
    host.disk.crash_in_long_sync = False
    await scene.lasts()
    scene.start(host)


async def power_in_install(scene: Scene) -> None:
    """Isolate a machine until the others have truncated the entries that it needs. The next node to receive a snapshot
    loses power while installing it, so its engine may hold the snapshot while its log is still old (rule P4)."""
    await asyncio.gather(links.cut_off(scene, scene.any_host()), _power_lost_at_next_install(scene))


async def _power_lost_at_next_install(scene: Scene) -> None:
    """Cut the power of the next node that installs a snapshot, whichever fault made the snapshot necessary."""
    end_us = scene.loop.now_us + _INSTALL_US
    while scene.loop.now_us < end_us:
        await scene.hosts[0].shared.moments.snapshot.wait((end_us - scene.loop.now_us) / 1e6)
        for host in scene.hosts:
            installs = host.alive and host.core is not None and host.core.installs()
            if installs and not host.disk.crash_at_operation:
                scene.note(f"n{host.machine} installs a snapshot, and is about to lose power")
                if scene.rng.random() < 0.5:
                    await _power_lost_within(scene, host, _INSTALL_OPERATIONS)
                else:
                    await _power_lost_within(scene, host, 1, after_sync=True)
                return


async def lose(scene: Scene) -> None:
    """Destroy a machine's data. The machine stays gone, or returns empty and must join with a new node id (rule P7)."""
    host = scene.victim()
    host.power_off()
    scene.note(f"n{host.machine} is lost with all its data")
    host.wipe()
    host.lost = host.gone_for_good
    await scene.lasts()
    scene.start(host)


async def half_lost(scene: Scene) -> None:
    """Erase either a node's log or its engine. The node must then refuse to start (rule P7)."""
    host = scene.victim()
    host.power_off()
    half = scene.rng.choice(("engine", "log"))
    told = holds_records(host.disk)
    if half == "engine":
        host.store.wipe()
        if host.seeds:
            host.name_all_seeds()
    else:
        host.disk.wipe()
    scene.note(f"n{host.machine} is left without its {half}")
    host.suspect = True
    if told or (half == "log" and host.has_served):  # a new node may have had no data yet
        host.damage = f"without its {half}"
    await scene.lasts()
    scene.start(host)


async def clone(scene: Scene) -> None:
    """Copy a node's data directory, and later start the copy while the original runs. It must be refused (rule P7).

    The original may be restarted in between. The cluster can detect the copy only while the original responds, so the
    copy is killed if the original goes down or is paused.
    """
    host = scene.any_host()
    if not host.ready or host.may_lose_data or host.copies:
        return
    scene.note(f"the data directory of n{host.machine} is copied")
    copy = host.duplicate()
    copy.on_ready = lambda copy: scene.loop.problems.append(
        f"n{copy.machine}, a copy, serves beside the original"
    )
    if scene.rng.random() < 0.5:
        host.kill()
        scene.start(host)
    await scene.lasts()
    if not _present(host):
        return
    scene.note(f"the copy of n{host.machine} is started beside it")
    scene.network.keeps_calls = True  # only the original's reply exposes the copy, so it must not be lost
    try:
        copy.start()
        for _ in range(_LOOKS_MAX):
            await asyncio.sleep(_LOOK_S)
            if not copy.alive or not _present(host):
                break
    finally:
        copy.kill()
        scene.network.keeps_calls = False


def _present(host: SimHost) -> bool:
    incarnation = host.incarnation
    return host.ready and not host.may_lose_data and incarnation is not None and not incarnation.paused


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    "kill": kill,
    "kill_leader": kill_leader,
    "moved": moved,
    "power": power,
    "pause": pause,
    "pause_leader": pause_leader,
    "rolling": rolling,
    "blackout": blackout,
    "region_down": region_down,
    "power_in_io": power_in_io,
    "power_in_start": power_in_start,
    "power_torn": power_torn,
    "power_in_install": power_in_install,
    "lose": lose,
    "half_lost": half_lost,
    "clone": clone,
}
