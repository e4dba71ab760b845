"""Records when the cluster was not healthy, and in which way, so that an excuse can ask for an actual fault."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore

_SAMPLE_S: Final = 0.1
"""The time between two samples."""


class Condition(Enum):
    """Something that was true of one machine, or of the cluster."""

    ENDED = auto()
    """The machine's process was stopping, dead or starting."""
    SILENT = auto()
    """The machine's process was paused, or one of its links did not deliver in time."""
    FAULT = auto()
    """Some machine had ended or was silent, or another fault was waiting for its repair."""


class Conditions:
    """The times at which each condition was seen. Machine 0 stands for the cluster."""

    def __init__(self) -> None:
        self._seen_s: defaultdict[tuple[Condition, int], list[float]] = defaultdict(list)
        self._processes: dict[int, object] = {}

    def note(self, condition: Condition, at_s: float, machine: int = 0) -> None:
        self._seen_s[condition, machine].append(at_s)

    def held(self, condition: Condition, from_s: float, to_s: float, machine: int = 0) -> bool:
        """Return whether a condition held at any time in an interval."""
        times_s = self._seen_s[condition, machine]
        at = bisect_left(times_s, from_s - _SAMPLE_S)
        return at < len(times_s) and times_s[at] <= to_s + _SAMPLE_S

    def sample(self, hosts: list[SimHost], *, has_fault: bool) -> None:
        """Note the conditions that hold now. `has_fault` says whether the nemesis is at work."""
        shared = hosts[0].shared
        now_s = shared.loop.time()
        if not self._processes:  # A machine that appears later has started since the previous sample.
            self._processes = {host.machine: host.incarnation if host.alive else None for host in hosts}
        for host in hosts:
            for condition in self._failures_of(host):
                self.note(condition, now_s, host.machine)
                has_fault = True
        if has_fault:
            self.note(Condition.FAULT, now_s)

    def _failures_of(self, host: SimHost) -> Iterator[Condition]:
        core = host.core
        serves = host.ready and isinstance(core, NodeCore) and not core.node.placement.store_pool.stopping
        process = host.incarnation if host.alive else None
        is_gone = host.lost and process is None
        if process is not self._processes.get(host.machine) or not (serves or is_gone):
            yield Condition.ENDED
        self._processes[host.machine] = process
        if process is not None and (process.paused or host.shared.network.is_impaired(host.machine)):
            yield Condition.SILENT
