"""One execution of a statement by key (`executor.by_key`) in a session's transaction.

If the statement leaves for the general executor, its notices are dropped, and it gets the same values from sequences
again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from txndb.primitives.datum import Datum
from txndb.sql.executor.by_key.access import Outcome
from txndb.sql.executor.by_key.run import KeyedRun, KeyedView
from txndb.sql.executor.context import StatementState
from txndb.sql.executor.executable import Executable
from txndb.sql.large_values import CHARGED, PAUSING, Pausing
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.context import SessionContext

T = TypeVar("T")


def may_run_by_key(context: SessionContext, block: Block, executable: Executable) -> bool:
    """Whether a plan may run as its function. After DDL, a transaction needs further locks (rule D11).

    Under snapshot isolation, writes need further checks (rule I1).
    """
    if block.has_one_snapshot and not executable.read_only:
        return False
    return executable.may_run_by_key and context.may_batch and not block.own_ddl


def without_pauses(context: SessionContext, work: Callable[[], T]) -> T:
    """Call a function that handles large values, but cannot yield. Long work raises `CannotWaitError` instead."""
    pausing = PAUSING.set(Pausing.REFUSED)
    charged = CHARGED.set(context.results)
    try:
        return work()
    finally:
        CHARGED.reset(charged)
        PAUSING.reset(pausing)


class KeyedExecution:
    """Call `call`, then `finish` if that returns None, and `close` after the statement has ended either way."""

    __slots__ = ("_context", "_drawn_count", "_notice_count", "_run", "executable")

    def __init__(
        self,
        context: SessionContext,
        block: Block,
        executable: Executable,
        values: Sequence[Datum],
        view: KeyedView | None,
        work: StatementState | None = None,
    ) -> None:
        assert executable.by_key is not None
        self._context = context
        self.executable = executable
        self._run = KeyedRun(executable.by_key, values, context.env, block, block.txn, view, work)
        self._notice_count = len(context.notices)
        self._drawn_count = context.sequences.record() if executable.plan.has_effects else 0
        """How many sequence values were recorded before, or None if this execution has begun to record them."""

    def call(self) -> Outcome | None:
        """Run the statement if that needs no request and no wait."""
        run = self._run
        return without_pauses(self._context, run.call) if self.executable.handles_large_values else run.call()

    async def finish(self) -> Outcome | None:
        """Run the statement to its end. Return None if the general executor has to run it from the start."""
        context = self._context
        outcome = await self._run.finish(self._call_again)
        if outcome is None:
            context.notices.truncate(self._notice_count)
            if self.executable.plan.has_effects:
                context.sequences.rewind(self._drawn_count or 0)
        return outcome

    def _call_again(self) -> Outcome | None:
        if len(self._context.notices) > self._notice_count:  # The call might repeat them.
            self._run.leave()
            return None
        return self.call()

    def close(self) -> None:
        if self._drawn_count is None:
            self._context.sequences.stop_recording()
