"""The two ways in which an attempt to run a statement ends: the statement is over, or a shortcut gives it up."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from txndb.errors import drop_tracebacks
from txndb.sql.session.api import Result
from txndb.sql.session.context import SessionContext
from txndb.sql.session.planning.source import Source
from txndb.sql.session.shared.shortcut_exits import Shortcut, exit_reason
from txndb.sql.session.undo import StatementMark


def leave_shortcut(
    context: SessionContext, shortcut: Shortcut, cause: Exception | None, mark: StatementMark | None = None
) -> None:
    """Undo a statement that a shortcut has given up, so that it can run again, and count the reason.

    `cause` is the statement's own exception, if any. It is raised if it shows a bug, which a second run would hide.
    """
    reason = exit_reason(cause)
    if reason is None:
        assert cause is not None
        raise cause
    context.services.statements.shortcut_exits[shortcut, reason] += 1
    drop_tracebacks(cause)
    if mark is not None:
        mark.undo_in_memory()


def end_statement(
    context: SessionContext,
    source: Source,
    spent_us: int,
    results: Sequence[Result],
    mark: StatementMark | None = None,
    *,
    is_abandoned: bool = False,
) -> None:
    """End a client's statement on any route: release its mark, log its duration, and add it to the statistics.

    `results` has one entry for each execution, or none if the statement has failed. `spent_us` is the time of one
    execution. `is_abandoned` means that a shortcut was stopped halfway, so the notices since `mark` are dropped.
    """
    if mark is not None:
        if is_abandoned:
            mark.undo_in_memory()
        if mark.owns_recording:
            mark.release()
    info = context.info
    statements = context.services.statements
    counts = statements.count(
        info.role_id,
        info.database_id,
        source.text,
        source.plan,
        spent_us if spent_us > 0 else 0,
        failed=not results,
        calls=len(results) or 1,
        client=info,
    )
    if info.lock_wait_us:
        statements.count_lock_wait(
            statements.id_of(info.role_id, info.database_id, source.text), info.lock_wait_us
        )
        info.lock_wait_us = 0
    if context.committed_range_count:
        counts.commits += 1
        counts.ranges += context.committed_range_count
        context.committed_range_count = 0
    for result in results:
        if result.columns is not None:
            counts.rows += len(result.rows)
            if result.rest is not None:
                result.rest.counts = counts
        elif (written := result.tag.rpartition(" ")[2]).isdigit():
            counts.rows += int(written)
        if (stream := result.copy or result.rest) is not None:
            stream.on_success = partial(
                _log_stream, context, source.text, context.services.wall_us() - spent_us
            )
        elif spent_us >= context.logged_from_us:
            statements.log_duration(source.text, spent_us)


def _log_stream(context: SessionContext, text: str, began_us: int) -> None:
    """Log the duration of a statement whose rows or COPY data have been streamed to their end."""
    spent_us = context.services.wall_us() - began_us
    if spent_us >= context.logged_from_us:
        context.services.statements.log_duration(text, spent_us)
