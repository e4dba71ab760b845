"""Clock faults: steps within the error bound, a time source that reports a larger error, and unreported jumps."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from txndb.sim.machine.host import SimHost
from txndb.sim.nemesis.scene import Scene

_JUMP_MAX_US: Final = 5_000_000
_HOUR_US: Final = 3_600_000_000
_LASTS_MIN_US: Final = 2_000_000
"""The minimum mean duration of a clock fault, which is long enough for clients to be affected by it."""


async def clock_step(scene: Scene) -> None:
    """Step a clock to another offset within the error bound."""
    host = scene.any_host()
    step_us = host.clock.step_within_bound(scene.rng)
    scene.note(f"n{host.machine} clock stepped to {step_us} us")


async def clock_unsure(scene: Scene) -> None:
    """Make a clock report that its error may exceed the cluster's bound, and then give it such an error.

    The node must stop serving (rule T1).
    """
    host = scene.busiest() if scene.rng.random() < 0.5 else scene.any_host()
    if host.clock.beyond or not host.ready:
        return  # the cluster would raise its error bound for a joining node
    off_us = _drawn_us(scene)
    host.clock.lose_bound(scene.options.clock.error_bound_us + 2 * abs(off_us))
    scene.note(f"n{host.machine} clock is not synchronised any more")
    try:
        await scene.wait(100_000)
        host.clock.jump(off_us)
        scene.note(f"n{host.machine} clock off by {off_us} us, and its source reports the error")
        await scene.wait(max(scene.options.fault_lasts_us, _LASTS_MIN_US))
    finally:
        heal(host)
        scene.note(f"n{host.machine} clock is right again")


async def clock_jump(scene: Scene) -> None:
    """Make a clock jump far beyond the error bound, without reporting the error.

    Half of the jumps are disguised as drift. Of the others, some are hours long if two more machines can outvote the
    clock (rule T8).
    """
    host = scene.any_host()
    if host.clock.beyond:
        return
    off_us = _drawn_us(scene)
    as_drift = scene.rng.random() < 0.5
    if not as_drift and _can_be_outvoted(scene, host) and scene.rng.random() < 0.6:
        off_us = scene.rng.choice((-1, 1, 1)) * scene.rng.randrange(_HOUR_US, 10 * _HOUR_US)
    host.clock.jump(off_us, as_drift=as_drift)
    scene.note(f"n{host.machine} clock {'drifted' if as_drift else 'stepped'} off by {off_us} us")
    try:
        await scene.wait(max(scene.options.fault_lasts_us, _LASTS_MIN_US))
    finally:
        heal(host)
        scene.note(f"n{host.machine} clock is right again")


def _can_be_outvoted(scene: Scene, host: SimHost) -> bool:
    if scene.options.churn_kinds or scene.options.shares_machines:
        return False
    return scene.options.nodes >= 3 and host.ready


def _drawn_us(scene: Scene) -> int:
    size_us = scene.rng.choice((10_000, 300_000, _JUMP_MAX_US, _JUMP_MAX_US))
    return scene.rng.choice((-1, -1, 1)) * (size_us // 10 + scene.rng.randrange(size_us))


def heal(host: SimHost) -> None:
    """Bring a machine's clock back within its bound."""
    host.clock.jump(0)
    host.clock.lose_bound(0)


FAULTS: Final[dict[str, Callable[[Scene], Awaitable[None]]]] = {
    "clock_step": clock_step,
    "clock_unsure": clock_unsure,
    "clock_jump": clock_jump,
}
