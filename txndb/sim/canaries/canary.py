"""`Canary`, the description of one deliberate bug and of the way to detect it."""

from __future__ import annotations

import msgspec

from txndb.sim.canaries.checks import EXCEPTION_MESSAGES
from txndb.sim.canaries.scenes import Scene
from txndb.sim.options import STREAM, SUBSCRIPTION, WorldOptions
from txndb.sim.overload import overloaded


class Canary(msgspec.Struct, frozen=True):
    """A deliberate bug that switches off one protocol rule, and the conditions under which it can show.

    `broken` describes the bug. Without a `scene`, ordinary seeds are searched. Such a seed is worth running only if it
    enables one of `faults` and one of `workloads` (as its workload or as an operator action), and, if `clocks` is set,
    gives the nodes differing clocks. An empty tuple matches any seed.
    """

    rule: str
    broken: str
    faults: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    clocks: bool = False
    besides: tuple[str, ...] = ()
    """Other rules to switch off at the same time, because each of them would hide this bug."""
    scene: Scene | None = None
    caught_by: str = ""
    """The name of the check that must fail, as `checks.check_of` gives it. If it is empty, any named check counts."""
    script: str = ""
    """The golden script that must fail, for a race that no scene can force."""

    def is_caught_by(self, check: str) -> bool:
        if self.caught_by:
            return check == self.caught_by
        return all(check != name for _, name in EXCEPTION_MESSAGES)

    def may_show(self, options: WorldOptions) -> bool:
        """Return whether a run with these options can exercise the rule."""
        drawn = {*options.fault_kinds, *options.database_kinds, *options.churn_kinds}
        drawn.update(options.stresses or ())
        drawn.update(["overload"] if options.stresses is None and overloaded(options.seed) else ())
        drawn.update([SUBSCRIPTION] if options.subscribes else ())
        drawn.update([STREAM] if options.streams else ())
        return (
            (not self.faults or not drawn.isdisjoint(self.faults))
            and (not self.workloads or not {options.workload, *drawn}.isdisjoint(self.workloads))
            and (not self.clocks or options.clock.error_bound_us > 0)
        )
