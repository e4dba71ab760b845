"""Runs a node's periodic work. Each kind is a *duty*, and `txndb.cluster.duty_table` lists them all.

Invariants:
1. Duties set no timer. They run in the node's tick, and those that are due together run in the order of their table.
2. A duty never runs twice at once. If its last run is still under way, it misses its turn.
3. Every failure that the node survives is counted. It is logged too, but for each duty only once in `LOG_EVERY_US`.
4. An error that would stop the node in any other task also does so here, unless the duty is optional.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import closing
from contextvars import copy_context
from typing import Any, Final, NamedTuple

from txndb.exceptions import TxndbError, is_fatal, log_if_internal
from txndb.primitives.metric_labels import with_labels

ROUND_US: Final = 1_000_000
"""Most duties run once in each round, and so does any whose alarm is set for a later time."""
EARLY_US: Final = 25_000
"""A duty runs up to half a tick early, instead of waiting a whole tick for the end of its period."""
LOG_EVERY_US: Final = 60_000_000

Run = Coroutine[Any, Any, object]


class Alarm:
    """Lets a component bring the next run of its duties forward. It does nothing until they have been started."""

    def __init__(self) -> None:
        self.states: list[DutyState] = []

    def ring(self) -> None:
        """Run the duties now. One that is running starts again when it has ended."""
        for state in self.states:
            state.run_soon()

    def ring_in(self, delay_us: int = 0) -> None:
        """Run the duties no later than in the first round after the delay."""
        for state in self.states:
            state.run_in(delay_us)


class Duty(NamedTuple):
    """One kind of periodic work."""

    name: str
    every_s: float
    work: Callable[[], Run | None]
    """It does at once what needs no waiting and cannot fail. It may return a coroutine, which is run as a task."""
    alarm: Alarm | None = None
    runs_at_start: bool = False
    """Whether the first run is in the first round, instead of after one period."""
    retry_s: float | None = None
    """The time from a failure to the next run, if that differs from the period."""
    is_optional: bool = False
    """Whether a failure harms nothing else, so that even a `StoreError` or an internal error is only logged."""
    is_needed: Callable[[], object] | None = None
    """While this returns false, the duty has nothing to do, which counts as a success. It is asked in each round."""


class DutyReport(NamedTuple):
    """What a node tells others about one of its duties."""

    name: str
    every_s: float
    is_running: bool
    succeeded_us: int | None
    """The wall time of the latest success."""
    failure_count: int
    last_error: str | None


class DutyState:
    """The schedule and the history of one duty on one node. Its times are monotonic."""

    def __init__(self, duty: Duty, duties: Duties) -> None:
        self.duty = duty
        self._duties = duties
        self._period_us = round(duty.every_s * 1e6)
        self.due_us = duties.round_us + (ROUND_US if duty.runs_at_start else self._period_us)
        self.is_running = False
        self._is_called_for = False
        """Whether an alarm has rung since the latest run began."""
        self.succeeded_us: int | None = None
        self.failure_count = 0
        self.last_error: str | None = None
        self._quiet_until_us = 0

    def run_in(self, delay_us: int) -> None:
        self.due_us = min(self.due_us, self._duties.plan_round(delay_us))

    def run_soon(self) -> None:
        if not self._is_called_for:
            self._is_called_for = True
            self._duties.call_soon(self._answer_alarm)

    def _answer_alarm(self) -> None:
        if self._is_called_for:
            self.run(self._duties.monotonic_us())

    def run(self, now_us: int) -> None:
        """Begin a run, unless one is under way."""
        if self.is_running:
            if self.due_us <= now_us + EARLY_US:
                self.due_us = self._duties.plan(now_us + min(self._period_us, ROUND_US))
            return
        self._is_called_for = False
        if self.duty.is_needed is not None and not self.duty.is_needed():
            self.succeeded_us = now_us
            self.due_us = self._duties.plan(now_us + min(self._period_us, ROUND_US))
            return
        self.due_us = self._duties.plan(now_us + self._period_us)
        rest = self.duty.work()
        if rest is None:
            self.succeeded_us = now_us
        else:
            self.is_running = True
            finishing = self._finish(rest)
            finishing.send(
                None
            )  # From here on it closes `rest`, even if its task is dropped before it begins.
            self._duties.spawn(finishing, self.duty.name)

    async def _finish(self, rest: Run) -> None:
        try:
            with closing(rest):
                await asyncio.sleep(0)
                await rest
        except (TxndbError, TimeoutError) as error:
            if isinstance(error, TxndbError) and is_fatal(error) and not self.duty.is_optional:
                raise
            self._note_failure(error.message if isinstance(error, TxndbError) else "it has timed out")
            log_if_internal(error)
        else:
            self.succeeded_us = self._duties.monotonic_us()
        finally:
            self.is_running = False
        if self._is_called_for:
            self._duties.call_soon(self._answer_alarm)

    def _note_failure(self, message: str) -> None:
        now_us = self._duties.monotonic_us()
        self.failure_count += 1
        self.last_error = message
        if self.duty.retry_s is not None:
            self.due_us = self._duties.plan_round(round(self.duty.retry_s * 1e6))
        if now_us >= self._quiet_until_us:
            self._quiet_until_us = now_us + LOG_EVERY_US
            self._duties.log(f'the periodic duty "{self.duty.name}" has failed, will retry: {message}')


class Duties:
    """The duties of one node."""

    def __init__(
        self,
        monotonic_us: Callable[[], int],
        spawn: Callable[[Run, str], asyncio.Task[Any]],
        log: Callable[[str], None],
    ) -> None:
        self.monotonic_us = monotonic_us
        self.spawn = spawn
        self.log = log
        self.states: list[DutyState] = []
        self._started_us = 0
        self.round_us = 0
        """When the latest round began."""
        self._due_us = 0
        """No duty is due before this time."""
        self._context = copy_context()

    def start(self, table: Iterable[Duty]) -> None:
        self._started_us = self.round_us = self.monotonic_us()
        self._context = copy_context()
        self.add(table)

    def add(self, table: Iterable[Duty]) -> None:
        """Add duties, as a server does for its process. They keep step with the rounds."""
        for duty in table:
            self.states.append(state := DutyState(duty, self))
            if duty.alarm is not None:
                duty.alarm.states.append(state)

    def stop(self) -> None:
        """Begin no further run."""
        self.states = []

    def run_due(self) -> None:
        """Run the duties that are due. The node calls this in each tick."""
        now_us = self.monotonic_us()
        until_us = now_us + EARLY_US
        if until_us < self._due_us:
            return
        if until_us >= self.round_us + ROUND_US:
            self.round_us = now_us
        self._due_us = self.round_us + ROUND_US
        for state in self.states:
            if state.due_us <= until_us:
                state.run(now_us)
            elif state.due_us < self._due_us:
                self._due_us = state.due_us

    def plan(self, due_us: int) -> int:
        """Make sure that the tick at this time looks at the duties, and return the time."""
        if due_us < self._due_us:
            self._due_us = due_us
        return due_us

    def plan_round(self, delay_us: int) -> int:
        """Return the time of the first round after a delay."""
        round_count = (self.monotonic_us() + max(delay_us, 0) - self.round_us) // ROUND_US + 1
        return self.round_us + round_count * ROUND_US

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call back outside the context of the session that has rung an alarm, unless the node has stopped."""
        asyncio.get_running_loop().call_soon(
            lambda: callback() if self.states else None, context=self._context
        )

    def reports(self, wall_us: int) -> list[DutyReport]:
        offset_us = wall_us - self.monotonic_us()
        return [
            DutyReport(
                state.duty.name,
                float(state.duty.every_s),
                state.is_running,
                None if state.succeeded_us is None else state.succeeded_us + offset_us,
                state.failure_count,
                state.last_error,
            )
            for state in self.states
        ]

    def metrics(self) -> dict[str, float]:
        now_us = self.monotonic_us()
        metrics: dict[str, float] = {}
        for state in self.states:
            values = {
                "txndb_duty_success_age_seconds": (now_us - (state.succeeded_us or self._started_us)) / 1e6,
                "txndb_duty_failures_total": state.failure_count,
            }
            metrics |= with_labels(values, duty=state.duty.name)
        return metrics
