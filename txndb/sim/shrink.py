"""Making a failing run smaller: fewer faults, a shorter time, fewer clients and nodes, more reliable networks and
disks.

The recorded schedule is reduced by `delta_debugging`.
That works because each fault has a random stream of its own. Then every other option is replaced by its mildest
value, one at a time. All of it is repeated until a whole round changes nothing, or the time is over.

Invariant: the options that `shrink` returns were run, and failed in the same manner (`signature`) as the original.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from txndb.sim.clients import ClientOptions
from txndb.sim.delta_debugging import minimize
from txndb.sim.machine.clocks import ClockOptions
from txndb.sim.machine.iosim import IoOptions
from txndb.sim.options import NODES_MIN, Fault, WorldOptions
from txndb.sim.world import Report

_SIGNATURE_CHARS: Final = 24
_SECONDS_MIN: Final = 0.5

Runner = Callable[[WorldOptions], Report]


def signature(violation: str) -> str:
    """Return the kind of a violation: its first words, without the phase, the time or any number."""
    text = re.sub(r"^\[[^\]]*\] ", "", violation).partition("\n")[0]
    return re.sub(r"[0-9]+", "#", text)[:_SIGNATURE_CHARS]


class Shrinker:
    """Minimizes a failing run, by rerunning it with fewer faults and milder options.

    `run` runs one simulation, `say` reports each successful reduction, and `wall_s` limits the real time spent.
    """

    def __init__(self, run: Runner, wall_s: float, say: Callable[[str], None]) -> None:
        self.runs = 0
        self._run = run
        self._say = say
        self._deadline = time.monotonic() + wall_s
        self._wanted = ""

    def shrink(self, options: WorldOptions, report: Report) -> tuple[WorldOptions, Report]:
        """Return the smallest options found that fail in the same way as `report`, and the report of their run."""
        self._wanted = signature(report.violation)
        best = options
        known = report
        explicit = msgspec.structs.replace(options, schedule=report.schedule)
        again = self._try(explicit)
        if again is None:
            self._say(
                "the recorded schedule alone does not repeat the violation: only other options are reduced"
            )
        else:
            best = explicit
            known = again
        progress = True
        while progress and not self._over():
            progress = False
            for smaller in (self._fewer_faults, self._soften_options):
                found = smaller(best)
                if found is not None:
                    best, known = found
                    progress = True
        return best, known

    def _over(self) -> bool:
        return time.monotonic() > self._deadline

    def _try(self, options: WorldOptions) -> Report | None:
        """Run `options`, and return the report if the run fails with the same kind of violation."""
        self.runs += 1
        report = self._run(options)
        return report if not report.ok and signature(report.violation) == self._wanted else None

    def _fewer_faults(self, options: WorldOptions) -> tuple[WorldOptions, Report] | None:
        """Remove ever smaller groups of faults from the schedule, keeping each removal after which the run still fails.

        Return the reduced options and their report, or None if no fault could be removed.
        """
        best: tuple[WorldOptions, Report] | None = None

        def still_fails(faults: list[Fault]) -> bool:
            nonlocal best
            candidate = msgspec.structs.replace(options, schedule=tuple(faults))
            report = None if self._over() else self._try(candidate)
            if report is not None:
                best = candidate, report
                self._say(f"{len(faults)} faults left")
            return report is not None

        minimize(options.schedule or (), still_fails)
        return best

    def _soften_options(self, options: WorldOptions) -> tuple[WorldOptions, Report] | None:
        """Make each option milder in turn, as long as the run still fails."""
        best: tuple[WorldOptions, Report] | None = None
        for step in _STEPS:
            current = best[0] if best is not None else options
            for candidate in step(current):
                if candidate == current or self._over():
                    continue
                report = self._try(candidate)
                if report is not None:
                    best = candidate, report
                    self._say(_difference(current, candidate))
                    break
        return best


def _difference(before: WorldOptions, after: WorldOptions) -> str:
    names = [name for name in before.__struct_fields__ if getattr(before, name) != getattr(after, name)]
    return ", ".join(f"{name} = {getattr(after, name)}" for name in names if name != "schedule")


# --- steps: milder variants of the options, the largest change first


def _shorter(options: WorldOptions) -> Iterator[WorldOptions]:
    last_us = max((fault.at_us for fault in options.schedule or ()), default=0)
    for seconds in (last_us / 1e6 + _SECONDS_MIN, options.seconds / 2, options.seconds * 0.8):
        if _SECONDS_MIN <= seconds < options.seconds:
            inside = tuple(fault for fault in options.schedule or () if fault.at_us <= seconds * 1e6)
            yield msgspec.structs.replace(
                options,
                seconds=round(seconds, 3),
                schedule=inside if options.schedule is not None else None,
            )


def _less_work(options: WorldOptions) -> Iterator[WorldOptions]:
    yield msgspec.structs.replace(options, calm_events=0, operations=0, long_fault="")
    yield msgspec.structs.replace(options, calm_events=0, operations=0)


def _fewer_clients(options: WorldOptions) -> Iterator[WorldOptions]:
    for clients in (1, 2, 3, options.clients // 2, options.clients - 1):
        if 0 < clients < options.clients:
            yield msgspec.structs.replace(options, clients=clients)


def _fewer_nodes(options: WorldOptions) -> Iterator[WorldOptions]:
    for nodes in range(NODES_MIN, options.nodes):
        yield msgspec.structs.replace(options, nodes=nodes)


def _kinder_machines(options: WorldOptions) -> Iterator[WorldOptions]:
    yield msgspec.structs.replace(options, clock=ClockOptions(), io=IoOptions())
    yield msgspec.structs.replace(options, clock=ClockOptions())
    yield msgspec.structs.replace(options, io=IoOptions())


def _kinder_clients(options: WorldOptions) -> Iterator[WorldOptions]:
    yield msgspec.structs.replace(options, client=ClientOptions())


def _kinder_wires(options: WorldOptions) -> Iterator[WorldOptions]:
    calm = {"loss": 0.0, "corrupt": 0.0, "tail": 0.0, "duplicate": 0.0}
    yield msgspec.structs.replace(
        options, network=msgspec.structs.replace(options.network, **calm, datagram=False)
    )
    yield msgspec.structs.replace(options, network=msgspec.structs.replace(options.network, **calm))


def _faster_wires(options: WorldOptions) -> Iterator[WorldOptions]:
    latency_us = min(300, options.network.latency_mean_us)
    network = msgspec.structs.replace(options.network, latency_mean_us=latency_us)
    yield msgspec.structs.replace(options, network=network)


_STEPS: Final = (
    _less_work,
    _shorter,
    _fewer_clients,
    _fewer_nodes,
    _kinder_machines,
    _kinder_clients,
    _kinder_wires,
    _faster_wires,
)
