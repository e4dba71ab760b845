"""Undoes what a statement has done to its session, so that it can run again.

A statement runs again after a conflict (rules K6, K11), or after a shortcut has given it up. Its writes and
settings are undone by the end of its transaction, or by a savepoint (`Execution`). Rows that its functions have
fetched from an older cursor cannot be put back, nor can a released advisory lock be held again without a gap. Such a
statement fails instead.
"""

from __future__ import annotations

from itertools import count
from typing import Final

from txndb.exceptions import RetryError
from txndb.sql.plan.physical import Plan
from txndb.sql.session.context import SessionContext
from txndb.sql.types.random_draws import Recording

next_moment: Final = count(1).__next__
"""Returns rising numbers, which tell whether something has happened before or during a statement."""


class StatementMark:
    """The state of a session before a statement.

    `shortcut_plan` is given if the statement is tried in a shortcut, where it cannot take advisory locks. Until
    `release`, the statement's next run may get the same values from sequences (rule Y12), and after a shortcut it gets
    the same random values.
    """

    __slots__ = (
        "_advisory_counts",
        "_context",
        "_current_values",
        "_drawn_count",
        "_moment",
        "notice_position",
        "owns_recording",
        "random_values",
    )

    def __init__(self, context: SessionContext, shortcut_plan: Plan | None = None) -> None:
        self._context = context
        self.notice_position = context.notices.position
        self._advisory_counts = context.locks.session_counts() if shortcut_plan is None else None
        self._moment = next_moment() if shortcut_plan is None else 0
        self._drawn_count: int | None = None
        """How many sequence values had been recorded, or None if the statement's values are not repeated."""
        self.owns_recording = False
        """Whether this mark has begun to record sequence values, unlike one inside another statement."""
        self.random_values: Recording | None = None
        if shortcut_plan is not None and shortcut_plan.calls_volatile:
            self.random_values = context.env.random.record()
        if shortcut_plan is None or shortcut_plan.has_effects:
            drawn_count = context.sequences.record()
            self.owns_recording = drawn_count is None
            self._drawn_count = drawn_count or 0
            self._current_values = context.sequences.save_current()
            if shortcut_plan is not None and self.owns_recording:
                context.sequences.draws_first = shortcut_plan.draws_first

    def undo_in_memory(self) -> None:
        """Undo all that needs no request. That is enough for a shortcut."""
        self._context.notices.truncate(self.notice_position)
        if self.random_values:
            self._context.env.random.put_back(self.random_values)
        if self._drawn_count is not None:
            self._context.sequences.rewind(self._drawn_count)
            self._context.sequences.restore_current(self._current_values)

    async def undo(self) -> None:
        """Drop the statement's notices, and release the session-level advisory locks that it has taken.

        Raise 40001 if it cannot run again.
        """
        self.undo_in_memory()
        if self._advisory_counts is None:
            return
        locks = self._context.locks
        await locks.restore_session_counts(self._advisory_counts)
        has_unlocked = self._advisory_counts.keys() - locks.session_counts().keys()
        if has_unlocked or self._context.has_moved_older_cursor(self._moment):
            raise RetryError(
                "could not serialize access: the statement has met a conflict, and cannot start again",
                detail=f"It has {'released an advisory lock' if has_unlocked else 'moved a cursor'}.",
            )

    def __enter__(self) -> StatementMark:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def release(self) -> None:
        """Note that the statement will not run again."""
        if self.random_values is not None:
            self.random_values = None
            self._context.env.random.stop_recording()
        if self.owns_recording:
            self.owns_recording = False
            self._context.sequences.stop_recording()
