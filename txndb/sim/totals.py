"""Sums up the work that several runs have done, and the situations that they have missed."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Mapping

from txndb.sim.situations import SITUATIONS
from txndb.sim.world import Report


def by_name(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))


class Totals:
    """The work of the runs so far."""

    def __init__(self) -> None:
        self.ok_during_faults = 0
        self.situations: Counter[str] = Counter()
        self._operations: list[int] = []
        self._processor_s = 0.0

    def add(self, report: Report) -> None:
        self.ok_during_faults += report.ok_during_faults
        self.situations.update(report.situations)
        self._operations.append(report.operations["ok"])
        self._processor_s += report.processor_s

    def never_occurred(self) -> list[str]:
        return [name for name in SITUATIONS if not self.situations[name]]

    def describe(self) -> str:
        total = sum(self._operations)
        return (
            f"{total} operations succeeded, {self.ok_during_faults} of them during faults. The median run completed "
            f"{statistics.median_low(self._operations or [0])}, and a processor second gave "
            f"{total / (self._processor_s or 1):.0f}.\n"
            f"situations: {by_name(self.situations) or 'none'}\n"
            f"never occurred: {', '.join(self.never_occurred()) or 'none'}"
        )
