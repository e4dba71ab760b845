"""Undoes what a statement has done to its session, so that it can run again.

A statement runs again after a conflict (rules K6, K11), or after a shortcut has given it up. Its writes and
settings are undone by the end of its transaction, or by a savepoint (`Execution`).
"""

from __future__ import annotations

from txndb.sql.plan.physical import Plan
from txndb.sql.session.context import SessionContext


class StatementMark:
    """The state of a session before a statement.

    `shortcut_plan` is given if the statement is tried in a shortcut, where it cannot take advisory locks. Its next run
    then gets the same values from sequences until `release`, so that the shortcut leaves no gaps.
    """

    __slots__ = ("_advisory_counts", "_context", "_drawn_count", "notice_position", "owns_recording")

    def __init__(self, context: SessionContext, shortcut_plan: Plan | None = None) -> None:
        self._context = context
        self.notice_position = context.notices.position
        self._advisory_counts = context.locks.session_counts() if shortcut_plan is None else None
        self._drawn_count: int | None = None
        """How many sequence values had been recorded, or None if the statement's values are not repeated."""
        self.owns_recording = False
        """Whether this mark has begun to record sequence values, unlike one inside another shortcut."""
        if shortcut_plan is not None and shortcut_plan.has_effects:
            drawn_count = context.sequences.record()
            self.owns_recording = drawn_count is None
            self._drawn_count = drawn_count or 0

    def undo_in_memory(self) -> None:
        """Undo all that needs no request. That is enough for a shortcut."""
        self._context.notices.truncate(self.notice_position)
        if self._drawn_count is not None:
            self._context.sequences.rewind(self._drawn_count)

    async def undo(self) -> None:
        """Drop the statement's notices, and release the session-level advisory locks that it has taken."""
        self.undo_in_memory()
        if self._advisory_counts is not None:
            await self._context.locks.restore_session_counts(self._advisory_counts)

    def release(self) -> None:
        """Note that the statement will not run again."""
        if self.owns_recording:
            self.owns_recording = False
            self._context.sequences.stop_recording()
