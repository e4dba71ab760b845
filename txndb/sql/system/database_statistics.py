"""The statistics views that describe whole databases or the server, which monitoring tools poll."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.sql.bridge import wait, yield_point
from txndb.sql.catalog.activity import TransactionCounts
from txndb.sql.system.relations import Row, View
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

_BUFFER_COUNTERS: Final = (
    "checkpoints_timed",
    "checkpoints_req",
    "buffers_checkpoint",
    "buffers_clean",
    "maxwritten_clean",
    "buffers_backend",
    "buffers_backend_fsync",
    "buffers_alloc",
)


def pg_stat_database(view: View) -> Iterator[Row]:
    """List the databases, with the transactions that all nodes have run since they started.

    Statements that need no transaction, such as SET, are not counted. The row counters are the sums over a
    database's present tables.
    """
    backend = view.info.backend
    reports = wait(backend.statements.reports())
    sessions = wait(backend.sessions.survey()).sessions
    reset_us = max(report.started_us for report in reports)
    for database in view.catalog.databases():
        counts = [report.transactions.get(database.id, TransactionCounts()) for report in reports]
        summaries = [view.info.statistics.summary(table.id) for table in view.catalog.tables(database.id)]
        yield_point(len(summaries) + len(sessions))
        yield {
            "datid": database.id,
            "datname": database.name,
            "numbackends": sum(session.database_id == database.id for session in sessions),
            "xact_commit": sum(node_counts.commits for node_counts in counts),
            "xact_rollback": sum(node_counts.rollbacks for node_counts in counts),
            "tup_inserted": sum(summary.inserted for summary in summaries),
            "tup_updated": sum(summary.updated for summary in summaries),
            "tup_deleted": sum(summary.deleted for summary in summaries),
            "stats_reset": reset_us - UNIX_EPOCH_US,
        }


def pg_stat_bgwriter(view: View) -> Iterator[Row]:
    """Return the one row that tools expect. All counts are 0, because txndb has no shared buffers to write."""
    started_us = max(report.started_us for report in wait(view.info.backend.statements.reports()))
    yield dict.fromkeys(_BUFFER_COUNTERS, 0) | {
        "checkpoint_write_time": 0.0,
        "checkpoint_sync_time": 0.0,
        "stats_reset": started_us - UNIX_EPOCH_US,
    }


def pg_stat_archiver(view: View) -> Iterator[Row]:
    """Return the one row that tools expect. As on a PostgreSQL server that does not archive, its counts are 0."""
    yield {"archived_count": 0, "failed_count": 0}
