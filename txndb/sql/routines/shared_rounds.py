"""Lets the rounds of a loop, or the AFTER triggers of a statement, share the requests of their writes.

A window of rounds is first tried in a dry run (`dry_runs`). The statements that it has noted then run as one set
(rule B7). If either fails, the variables are put back, and the rounds run for real, one by one. So only a real run
reports an error, runs a handler, raises a notice or waits for a lock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import islice
from typing import Final, Generic, NamedTuple, TypeVar

from txndb.exceptions import SqlError, drop_tracebacks
from txndb.sql.bridge import wait
from txndb.sql.executor.execution_sets import ExecutionSet, NotASetError
from txndb.sql.executor.routine_runtime import Checkpoint, NeedsRealRunError, routines_of
from txndb.sql.executor.spill.sizes import in_batches
from txndb.sql.routines.call_stack import CallStack
from txndb.sql.routines.dry_runs import (
    STATEMENTS_MAX,
    Circumstances,
    DryRun,
    DryRunIsFullError,
)
from txndb.sql.session.running.keyed import may_run_by_key

Item = TypeVar("Item")
Exit = TypeVar("Exit")

ROUNDS_MIN: Final = 3
"""Fewer rounds gain nothing from a set."""
ROUNDS_MAX: Final = 2 * STATEMENTS_MAX


class _Progress(NamedTuple):
    rounds: int
    """How many rounds from the start of a window have taken effect."""
    is_stuck: bool
    """Whether the next round has to run for real."""


def one_by_one(items: Iterable[Item], play: Callable[[Item], Exit | None]) -> Exit | None:
    for item in items:
        if (leaving := play(item)) is not None:
            return leaving
    return None


class SharedRounds(Generic[Item, Exit]):
    """Calls `play` for each item, until it returns something. `save` makes a checkpoint of all that `play` changes."""

    def __init__(
        self, call_stack: CallStack, play: Callable[[Item], Exit | None], save: Callable[[], Checkpoint]
    ) -> None:
        self._call_stack = call_stack
        self._play = play
        self._save = save

    def run(self, items: Iterable[Item]) -> Exit | None:
        """Run all rounds. Taking an item early must have no effect."""
        call_stack = self._call_stack
        if call_stack.steady or not call_stack.may_share:
            return one_by_one(items, self._play)
        # The real run gets the sequence values that a failed set has drawn.
        sequences = call_stack.context.sequences
        owns_recording = sequences.record() is None
        try:
            return self._run_in_windows(items)
        finally:
            if owns_recording:
                sequences.stop_recording()

    def _run_in_windows(self, items: Iterable[Item]) -> Exit | None:
        """After each window that has gained nothing, twice as many rounds run for real before the next."""
        remaining = iter(items)
        ahead: deque[Item] = deque()
        size = ROUNDS_MAX
        real_count = 1
        while True:
            if len(ahead) < ROUNDS_MIN:
                ahead.extend(next(in_batches(remaining, ROUNDS_MAX, are_wide=True), ()))
            if not ahead:
                return None
            progress = self._try(list(islice(ahead, size)))
            for _ in range(progress.rounds):
                ahead.popleft()
            size = min(ROUNDS_MAX, 2 * max(progress.rounds, ROUNDS_MIN))
            real_count = 1 if progress.rounds else 2 * real_count
            for _ in range(real_count if progress.is_stuck else 0):
                ahead.extend(() if ahead else islice(remaining, 1))
                if not ahead:
                    return None
                if (leaving := self._play(ahead.popleft())) is not None:
                    return leaving

    def _try(self, window: Sequence[Item]) -> _Progress:
        """Run as many rounds as possible together. If the set names its failing statement, stop before its round."""
        waiting = self._call_stack.block.deferred.waiting
        deferred_count = len(waiting)
        start = self._save()
        is_stuck = False
        for _ in range(2):
            if len(window) < ROUNDS_MIN:
                break
            dry_run, ends, has_stopped = self._dry_run(window)
            is_stuck |= has_stopped
            failed_at = 0 if len(ends) < ROUNDS_MIN else self._run_set(dry_run, len(waiting) > deferred_count)
            if failed_at is None:
                return _Progress(len(ends), is_stuck)
            start()
            waiting.truncate(deferred_count)
            window = window[: sum(end <= failed_at for end in ends) if failed_at else 0]
            is_stuck = True
        return _Progress(0, is_stuck=True)

    def _dry_run(self, window: Sequence[Item]) -> tuple[DryRun, list[int], bool]:
        """Return a dry run, its number of statements after each whole round, and whether the next needs a real run."""
        call_stack = self._call_stack
        context = call_stack.context
        waiting = call_stack.block.deferred.waiting
        dry_run = DryRun(context.env, may_note=True)
        ends: list[int] = []
        for item in window:
            before = self._save()
            deferred_count = len(waiting)
            try:
                if call_stack.as_dry_run(dry_run, partial(self._play, item)) is not None:
                    raise NeedsRealRunError
            except NeedsRealRunError as refusal:
                before()
                waiting.truncate(deferred_count)
                del dry_run.statements[ends[-1] if ends else 0 :]
                return dry_run, ends, not isinstance(refusal, DryRunIsFullError)
            ends.append(len(dry_run.statements))
        return dry_run, ends, False

    def _run_set(self, dry_run: DryRun, has_deferred: bool) -> int | None:
        """Run the noted statements. If that fails, return the position of the one that is to blame, or 0."""
        if not dry_run.statements:
            return None
        assert dry_run.circumstances is not None
        call_stack = self._call_stack
        with ExitStack() as stack:
            try:
                self._enter(dry_run.circumstances, stack)
                plans = {statement.planned.found: statement.planned for statement in dry_run.statements}
                if call_stack.context.info.role_id != dry_run.circumstances.role_id or not all(
                    map(call_stack.is_current, plans.values())
                ):
                    return 0
                executions = [call_stack.execution(found, ()) for found in plans]
            except SqlError as error:
                drop_tracebacks(error)
                return 0
            # An execution keeps sequence values only if its own plan may draw them.
            execution = max(executions, key=lambda one: one.executable.plan.has_effects)
            together = ExecutionSet(
                [(s.planned.found, s.values) for s in dry_run.statements], execution.exec_context
            )
            by_key = all(may_run_by_key(call_stack.context, call_stack.block, found) for found in plans)

            async def run() -> bool:
                waiting = call_stack.block.deferred.waiting
                deferred_count = len(waiting)
                outcomes = await together.run(may_run_by_key=by_key)
                if has_deferred and len(waiting) > deferred_count:
                    raise NotASetError  # The checks of the set would follow all those of the dry run.
                for at, (statement, (count, _)) in enumerate(zip(dry_run.statements, outcomes, strict=True)):
                    if statement.must_change_one_row and count != 1:
                        together.failed_at = at
                        raise NotASetError
                return True

            return None if wait(execution.try_as_set(run)) else together.failed_at

    def _enter(self, circumstances: Circumstances, stack: ExitStack) -> None:
        call_stack = self._call_stack
        routines = routines_of(call_stack.context.env)
        stack.callback(setattr, routines, "trigger_depth", routines.trigger_depth)
        routines.trigger_depth = circumstances.trigger_depth
        stack.callback(setattr, call_stack, "snapshot", call_stack.snapshot)
        call_stack.snapshot = None
        call_stack.places.append(lambda: "statements of several rows")
        stack.callback(call_stack.places.pop)
        for function in circumstances.functions:
            stack.enter_context(call_stack.within(function))
