"""Undoes what a statement has done to its session, so that it can run again.

A statement runs again after a conflict (rules K6, K11), or after a batch or a set has given it up. Its writes and
settings are undone by the end of its transaction, or by a savepoint (`Execution`).
"""

from __future__ import annotations

from txndb.sql.session.context import SessionContext


class StatementMark:
    """The state of a session before a statement.

    `is_shortcut` means that the statement is tried in a batch or a set. Its next run then gets the same values from
    sequences, so that the shortcut leaves no gaps. The caller ends that with `SequenceState.stop_recording`.
    """

    __slots__ = ("_advisory_counts", "_context", "_is_shortcut", "_notice_count")

    def __init__(self, context: SessionContext, *, is_shortcut: bool = False) -> None:
        self._context = context
        self._is_shortcut = is_shortcut
        self._notice_count = len(context.notices)
        self._advisory_counts = context.locks.session_counts()
        if is_shortcut:
            context.sequences.record()

    def undo_in_memory(self) -> None:
        """Undo all that needs no request. That is enough for a statement that cannot take advisory locks."""
        self._context.notices.truncate(self._notice_count)
        if self._is_shortcut:
            self._context.sequences.rewind()

    async def undo(self) -> None:
        """Drop the statement's notices, and release the session-level advisory locks that it has taken."""
        self.undo_in_memory()
        await self._context.locks.restore_session_counts(self._advisory_counts)
