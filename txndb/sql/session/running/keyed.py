"""One execution of a statement by key (`executor.by_key`) in a session's transaction.

If the statement leaves for the general executor, its notices are dropped, and it gets the same values from sequences
again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

import msgspec

from txndb.sql.bridge import interruptible
from txndb.sql.executor.by_key.access import NeedsExecutorError, Outcome
from txndb.sql.executor.by_key.run import KeyedRun
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.sequences.functions import DrawNeededError
from txndb.sql.large_values import CHARGED, PAUSING, Pausing
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.context import SessionContext
from txndb.sql.session.ending import leave_shortcut
from txndb.sql.session.shared.shortcut_exits import Shortcut
from txndb.sql.session.undo import StatementMark

T = TypeVar("T")


def may_run_by_key(context: SessionContext, block: Block, executable: Executable) -> bool:
    """Whether a plan may run as its function. After DDL, a transaction needs further locks (rule D11).

    Under snapshot isolation, writes need further checks once an index or constraint is newer than the snapshot (S3).
    """
    hidden = block.catalog_use.hidden_indexes
    if hidden is not None and not executable.read_only and hidden.hides_anything:
        return False
    return executable.may_run_by_key and context.may_batch and not block.catalog_use.own_ddl


def without_pauses(context: SessionContext, work: Callable[[], T]) -> T:
    """Call a function that handles large values, but cannot yield. Long work raises `CannotWaitError` instead."""
    pausing = PAUSING.set(Pausing.REFUSED)
    charged = CHARGED.set(context.results)
    try:
        return work()
    finally:
        CHARGED.reset(charged)
        PAUSING.reset(pausing)


class KeyedExecution(msgspec.Struct, eq=False):
    """Call `call`, then `finish` if that returns None, and release `mark` after the statement has ended either way."""

    _context: SessionContext
    executable: Executable
    _run: KeyedRun
    mark: StatementMark

    def call(self) -> Outcome | None:
        """Run the statement for as long as that needs no request and no wait."""
        run = self._run
        return without_pauses(self._context, run.call) if self.executable.handles_large_values else run.call()

    async def finish(self) -> Outcome | None:
        """Run the statement to its end. Return None if the general executor has to run it from the start."""
        if type(self._run.error) is DrawNeededError and self._run.new_rows is None:
            self._run.error = None
            self.mark.undo_in_memory()
            if (outcome := await interruptible(partial(self.call))) is not None:  # There `nextval` can wait.
                return outcome
        outcome = await self._run.finish(self.call, self._may_restart)
        if outcome is None:
            leave_shortcut(self._context, Shortcut.BY_KEY, self._run.error or NeedsExecutorError(), self.mark)
        return outcome

    def _may_restart(self) -> bool:
        """Return False if the statement has raised notices, which a restart might repeat."""
        return self._context.notices.position <= self.mark.notice_position
