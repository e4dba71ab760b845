"""The two ways in which an attempt to run a statement ends: the statement is over, or a shortcut gives it up."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.exceptions import drop_tracebacks
from txndb.primitives.datum import Datum
from txndb.sql.session.api import Result
from txndb.sql.session.audit_records import FAILED, OK, STARTED, record_portal_end, write_record
from txndb.sql.session.context import SessionContext
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.portals import Portal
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
    params: Sequence[Datum],
    mark: StatementMark | None = None,
    *,
    is_abandoned: bool = False,
) -> None:
    """End a client's statement on any route: release its mark, write its log lines, and add it to the statistics.

    `results` has one entry for each execution, or none if the statement has failed. `spent_us` is the time of one
    execution. `is_abandoned` means that a shortcut was stopped halfway, so the notices since `mark` are dropped.
    A statement whose rows or COPY data are still to be streamed is counted when the stream ends.
    """
    if source.has_hints:
        context.notice_hints()
    if mark is not None:
        if is_abandoned:
            mark.undo_in_memory()
        if mark.owns_recording or mark.random_values is not None:
            mark.release()
    if results and (stream := results[0].copy or results[0].rest) is not None:
        ending = _StreamEnding(context, source, params, spent_us)
        stream.on_success = ending.on_success
        stream.on_failure = ending.on_failure
        return
    info = context.info
    if info.audited and results:
        write_record(context, OK, source, params, _row_count(results[0]))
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
        _count_lock_wait(context, source)
    if info.has_left_region:
        counts.distant_calls += len(results) or 1
        info.has_left_region = False
    if context.committed_range_count:
        counts.commits += 1
        counts.ranges += context.committed_range_count
        context.committed_range_count = 0
    for result in results:
        if result.columns is not None:
            counts.rows += len(result.rows)
        elif (written := result.tag.rpartition(" ")[2]).isdigit():
            counts.rows += int(written)
        if spent_us >= context.logged_from_us:
            statements.log_duration(source.text, spent_us)


def _row_count(result: Result) -> int | None:
    if result.columns is not None:
        return len(result.rows)
    count = result.tag.rpartition(" ")[2]
    return int(count) if count.isdigit() else None


def record_set(
    context: SessionContext, source: Source, parameters: Sequence[Sequence[Datum]], results: Sequence[Result]
) -> None:
    """Write an audit record for each execution of a set."""
    accesses = dict(context.info.audited)
    for params, result in zip(parameters, results, strict=True):
        context.info.audited |= accesses
        write_record(context, OK, source, params, _row_count(result))


def _count_lock_wait(context: SessionContext, source: Source) -> None:
    info = context.info
    statements = context.services.statements
    statements.count_lock_wait(
        statements.id_of(info.role_id, info.database_id, source.text), info.lock_wait_us
    )
    info.lock_wait_us = 0


class _StreamEnding:
    """Ends a statement with its stream. Only the first outcome counts."""

    def __init__(
        self, context: SessionContext, source: Source, params: Sequence[Datum], spent_us: int
    ) -> None:
        self._context = context
        self._source = source
        self._params = params
        self._audited = write_record(context, STARTED, source, params) if context.info.audited else {}
        self._began_us = context.services.wall_us() - spent_us
        self._has_ended = False

    def on_success(self, tag: str) -> None:
        self._end((Result(tag),))

    def on_failure(self) -> None:
        self._end(())

    def _end(self, results: Sequence[Result]) -> None:
        if not self._has_ended:
            self._has_ended = True
            spent_us = self._context.services.wall_us() - self._began_us
            self._context.info.audited |= self._audited
            end_statement(self._context, self._source, spent_us, results, self._params)
            if self._context.info.audited:
                write_record(self._context, FAILED, self._source, self._params)


def suspend_statement(context: SessionContext, portal: Portal, spent_us: int) -> None:
    """Leave a statement whose portal has more rows to be counted when that ends, with the time of all its fetches."""
    source = portal.prepared.source
    if source.has_hints:
        context.notice_hints()
    role_id = context.info.role_id
    has_left_region = context.info.has_left_region
    context.info.has_left_region = False
    if context.info.lock_wait_us:
        _count_lock_wait(context, source)
    audited = write_record(context, STARTED, source, portal.params) if context.info.audited else {}

    def count(has_failed: bool) -> None:
        info = context.info
        if audited:
            record_portal_end(context, portal, audited, has_failed=has_failed)
        statements = context.services.statements
        total_us = max(0, portal.spent_us)
        counts = statements.count(
            role_id, info.database_id, source.text, source.plan, total_us, failed=has_failed, client=info
        )
        counts.rows += portal.returned_count
        counts.distant_calls += has_left_region
        if not has_failed and total_us >= context.logged_from_us:
            statements.log_duration(source.text, total_us)

    portal.spent_us = spent_us
    portal.on_end = count
