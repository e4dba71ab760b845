"""Reports the subscriptions and their lag, for the system views, the console and the metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.descriptors import SubscriptionDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import INTERNAL, SessionInfo, VirtualColumn, VirtualSchemas, VirtualTable
from txndb.sql.subscriptions.state import JobState, Member, Progress, Report
from txndb.sql.types.core import BOOL, FLOAT8, INT8, NAME, PG_LSN, TEXT
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.lsn import to_datum
from txndb.txn.api import KV, ReadView

NOTABLE_LAG_S: Final = 2.0
REPORT_LIFETIME_US: Final = 5_000_000
"""A job whose last report is older than this counts as not running."""
_INTERNAL_COLUMNS: Final = {
    **dict.fromkeys(("database", "name"), NAME),
    "state": TEXT,
    "enabled": BOOL,
    "lag_seconds": FLOAT8,
    "held_back_by": TEXT,
    "applied_lsn": PG_LSN,
    **dict.fromkeys(("tables", "tables_copied", "rows_copied"), INT8),
    **dict.fromkeys(("error", "error_code", "error_detail", "error_hint", "error_table", "error_key"), TEXT),
    "error_lsn": PG_LSN,
    **dict.fromkeys(("missing_updates", "missing_deletes", "unsubscribed_changes", "job_id"), INT8),
}


class SubscriptionStatus(NamedTuple):
    database: str
    subscription: SubscriptionDesc
    progress: Progress
    report: Report
    members: list[Member]
    now_us: int

    @property
    def is_running(self) -> bool:
        is_fresh = self.now_us - self.report.reported_us < REPORT_LIFETIME_US
        return self.subscription.is_enabled and bool(self.report.process_id) and is_fresh

    @property
    def state(self) -> str:
        if not self.subscription.is_enabled:
            return "disabled"
        if self.report.failure is not None:
            return "failing"
        if not self.is_running:
            return "starting"
        if self.tables_copied < len(self.members):
            return "copying"
        return (
            "streaming" if all(member.wants(self.progress.lsn) for member in self.members) else "catching up"
        )

    @property
    def lag_s(self) -> float:
        """The age of the oldest commit that may be missing. It keeps growing while the job does not run."""
        measured_us = self.report.reported_us if self.is_running else self.now_us
        return max(0, measured_us - self.report.current_us) / 1e6 if self.report.current_us else 0.0

    @property
    def held_back_by(self) -> str:
        if not self.subscription.is_enabled:
            return "it is disabled"
        if self.report.failure is not None:
            return self.report.failure.error.message
        if not self.is_running:
            return "no node is running its job"
        return self.report.activity if self.report.copying_table_id or self.lag_s >= NOTABLE_LAG_S else ""

    @property
    def tables_copied(self) -> int:
        return sum(not member.needs_copy for member in self.members)

    @property
    def rows_copied(self) -> int:
        return sum(
            self.report.copying_rows if self.state_of(member) == "d" else member.copied_rows
            for member in self.members
        )

    def state_of(self, member: Member) -> str:
        """Return a table's letter in pg_subscription_rel."""
        if member.needs_copy:
            return "d" if member.table_id == self.report.copying_table_id else "i"
        return "r" if member.wants(self.progress.lsn) else "s"


async def subscription_statuses(view: ReadView, catalog: Catalog, now_us: int) -> list[SubscriptionStatus]:
    """Return the status of all subscriptions of the cluster. `view` must not lock, and `now_us` is the wall time.

    Those that a standby has copied have none, because their job numbers are those of another cluster.
    """
    if catalog.standby is not None and not catalog.standby.is_demoted:
        return []
    statuses = []
    for subscription in catalog.subscriptions():
        state = JobState(subscription.job_number)
        members = await state.read_members(view)
        status = SubscriptionStatus(
            database=catalog.descriptors[subscription.database_id].name,
            subscription=subscription,
            progress=await state.read(view, Progress),
            report=await state.read(view, Report),
            members=[member for member in members.values() if member.table_id in catalog.descriptors],
            now_us=now_us,
        )
        statuses.append(status)
    return statuses


_Rows = Iterator[dict[str, Datum]]
_MakeRows = Callable[[SubscriptionStatus, SessionInfo], _Rows]


def subscription_tables(kv: KV, virtual: VirtualSchemas) -> Iterator[VirtualTable]:
    """Return the system tables that show the jobs' state, which replace the empty ones in `virtual`."""
    columns = tuple(VirtualColumn(name, sql_type.oid) for name, sql_type in _INTERNAL_COLUMNS.items())
    internal = VirtualTable("subscriptions", INTERNAL, columns, lambda *_: ())
    yield replace(internal, rows=partial(_rows, kv, internal, _internal_rows), may_wait=True)
    makers: dict[str, _MakeRows] = {
        "pg_subscription_rel": _member_rows,
        "pg_stat_subscription": _statistics_rows,
        "pg_stat_subscription_stats": _statistics_rows,
    }
    for name, make_rows in makers.items():
        table = virtual.find("pg_catalog", name)
        assert table is not None
        yield replace(table, rows=partial(_rows, kv, table, make_rows), may_wait=True)


def _rows(
    kv: KV, table: VirtualTable, make_rows: _MakeRows, catalog: Catalog, info: SessionInfo
) -> list[tuple[Datum, ...]]:
    txn = None if info.running is None else info.running.txn
    view = kv.snapshot() if txn is None else txn.unlocked_view()
    statuses = wait(subscription_statuses(view, catalog, info.wall_us()))
    rows = [row | {"tableoid": table.oid} for status in statuses for row in make_rows(status, info)]
    return [tuple(row.get(column.name) for column in table.columns) for row in rows]


def _lsn(lsn: int) -> bytes | None:
    return to_datum(lsn) if lsn else None


def _time(unix_us: int) -> int | None:
    return unix_us - UNIX_EPOCH_US if unix_us else None


def _internal_rows(status: SubscriptionStatus, info: SessionInfo) -> _Rows:
    row = {
        "database": status.database,
        "name": status.subscription.name,
        "state": status.state,
        "enabled": status.subscription.is_enabled,
        "lag_seconds": status.lag_s,
        "held_back_by": status.held_back_by or None,
        "applied_lsn": _lsn(status.progress.lsn),
        "tables": len(status.members),
        "tables_copied": status.tables_copied,
        "rows_copied": status.rows_copied,
        "job_id": status.subscription.job_number or None,
        **asdict(status.progress.skips),
    }
    if (failure := status.report.failure) is not None:
        row |= {
            "error": failure.error.message,
            "error_code": failure.error.code,
            "error_detail": failure.error.detail or None,
            "error_hint": failure.error.hint or None,
            "error_table": failure.table or None,
            "error_key": failure.key or None,
            "error_lsn": _lsn(failure.lsn),
        }
    yield row


def _member_rows(status: SubscriptionStatus, info: SessionInfo) -> _Rows:
    for member in status.members if status.subscription.database_id == info.database_id else ():
        yield {
            "srsubid": status.subscription.id,
            "srrelid": member.table_id,
            "srsubstate": status.state_of(member),
            "srsublsn": _lsn(member.snapshot_lsn),
        }


def _statistics_rows(status: SubscriptionStatus, info: SessionInfo) -> _Rows:
    report = status.report
    row: dict[str, Datum] = {
        "subid": status.subscription.id,
        "subname": status.subscription.name,
        "apply_error_count": report.apply_error_count,
        "sync_error_count": report.sync_error_count,
    }
    if status.is_running:
        row |= {
            "pid": report.process_id,
            "relid": report.copying_table_id or None,
            "received_lsn": _lsn(report.received_lsn),
            "last_msg_send_time": _time(report.sent_us),
            "last_msg_receipt_time": _time(report.received_us),
            "latest_end_lsn": _lsn(status.progress.lsn),
            "latest_end_time": _time(report.reported_us),
        }
    yield row
