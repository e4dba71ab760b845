"""Runs plans until one fails, and then shrinks that one."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from txndb.sim.delta_debugging import minimize
from txndb.testing.contents import describe_any_object
from txndb.testing.errors import ExplorationError, UsageError
from txndb.testing.explore.plans import Operation, Plan
from txndb.testing.explore.program import Program
from txndb.testing.explore.report import describe_failure
from txndb.testing.explore.target import Cluster
from txndb.testing.explore.trial import Trial
from txndb.testing.interrupts import interrupts_preserved

_NOT_REPEATED: Final = (
    "The same seed did not fail in this way again. The test depends on something else, such as a real clock, "
    "os.urandom, or Python objects that the setup does not create anew."
)
_FAILS_WITHOUT_OPERATIONS: Final = (
    "The invariant also fails when no client runs, so all operations were kept."
)


class Exploration(msgspec.Struct):
    """The work of an exploration that has found no failure."""

    seeds: int = 0
    ok: int = 0
    failed: int = 0
    unknown: int = 0
    """The numbers of operations, as in `Outcomes`."""
    faults: Counter[str] = msgspec.field(default_factory=Counter)
    """The planned faults by kind."""

    def add(self, trial: Trial) -> None:
        self.seeds += 1
        self.ok += len(trial.outcomes.ok)
        self.failed += len(trial.outcomes.failed)
        self.unknown += len(trial.outcomes.unknown)
        self.faults.update(trial.plan.faults)


class Explorer:
    """Explores one program on one cluster."""

    def __init__(self, cluster: Cluster, program: Program, shrink_s: float) -> None:
        self._cluster = cluster
        self._program = program
        self._shrink_s = shrink_s

    def explore(self, plans: Iterable[Plan]) -> Exploration:
        """Run the plans, and leave the database empty. Raise `ExplorationError` for the first that fails."""
        __tracebackhide__ = True
        self._require_empty_database()
        exploration = Exploration()
        try:
            for plan in plans:
                trial = self.run(plan)
                if trial.error is not None:
                    smallest, remarks = self._shrink(trial)
                    report = describe_failure(trial, smallest, exploration.seeds, remarks)
                    raise ExplorationError(report, plan.seed, smallest.error)
                exploration.add(trial)
        finally:
            self._cluster.reset(self._cluster.seed)
        if not exploration.ok:
            raise UsageError(f"no operation succeeded in {exploration.seeds} seeds, so nothing was tested")
        return exploration

    def run(self, plan: Plan) -> Trial:
        with interrupts_preserved():
            trial = Trial(self._cluster, self._program, plan)
            trial.run()
        return trial

    def _require_empty_database(self) -> None:
        with self._cluster.connect(autocommit=True) as connection:
            if name := describe_any_object(connection):
                raise UsageError(
                    f"each seed begins with an empty cluster, so {name} would be lost: create it in the setup"
                )

    def _shrink(self, trial: Trial) -> tuple[Trial, list[str]]:
        """Return the smallest run that fails in the same way, and remarks for its report."""
        remarks: list[str] = []
        if self._shrink_s <= 0:
            return trial, remarks
        shrinker = _Shrinker(self, trial, self._shrink_s)
        if self._cluster.is_repeatable and self.run(trial.plan).signature != trial.signature:
            remarks.append(_NOT_REPEATED)
        if self.run(trial.plan._replace(operations=())).signature == trial.signature:
            remarks.append(_FAILS_WITHOUT_OPERATIONS)
            shrinker.remove_faults()
        else:
            shrinker.shrink()
        return shrinker.smallest, remarks


class _Shrinker:
    """Leaves out faults, clients and operations for as long as the run fails in the same way."""

    def __init__(self, explorer: Explorer, trial: Trial, limit_s: float) -> None:
        self.smallest = trial
        self._explorer = explorer
        self._signature = trial.signature
        self._deadline_s = time.monotonic() + limit_s
        self._tried: set[Plan] = set()

    def shrink(self) -> None:
        previous = None
        while self.smallest is not previous:
            previous = self.smallest
            if len(previous.started) < len(previous.plan.operations):
                self._still_fails(previous.started)
            self.remove_faults()
            self._remove_clients()
            minimize(self.smallest.started, self._still_fails)

    def remove_faults(self) -> None:
        operations = self.smallest.started

        def fails_with(kept: Sequence[Operation]) -> bool:
            return self._still_fails(
                [operation if operation in kept else operation._replace(fault="") for operation in operations]
            )

        minimize([operation for operation in operations if operation.fault], fails_with)

    def _remove_clients(self) -> None:
        operations = self.smallest.started

        def fails_with(kept: Sequence[int]) -> bool:
            return self._still_fails([operation for operation in operations if operation.client in kept])

        minimize(self.smallest.plan.clients, fails_with)

    def _still_fails(self, operations: Sequence[Operation]) -> bool:
        """Try the operations at their recorded times, and then as early as possible."""
        hurried = [operation._replace(start_s=0) for operation in operations]
        for candidate in (operations, hurried):
            plan = self.smallest.plan._replace(operations=tuple(candidate))
            if candidate and plan not in self._tried and time.monotonic() < self._deadline_s:
                self._tried.add(plan)
                trial = self._explorer.run(plan)
                if trial.signature == self._signature:
                    self.smallest = trial
                    return True
        return False
