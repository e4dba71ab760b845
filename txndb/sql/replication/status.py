"""Reports the replication slots and their lag, for the system views, the console and the metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.encoding.values import Interval
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.activity import ClusterActivity, SessionState, SlotUse
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID
from txndb.sql.catalog.slots import Slot, read_slots
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import (
    INTERNAL,
    ClusterSessions,
    SessionInfo,
    VirtualColumn,
    VirtualSchemas,
    VirtualTable,
)
from txndb.sql.replication.positions import LSNS_PER_S, LSNS_PER_US, RESTART_MARGIN, current_lsn
from txndb.sql.types.core import FLOAT8, INT4, NAME, TEXT
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.lsn import to_datum
from txndb.txn.api import KV, ReadView

NOTABLE_LAG_S: Final = 2.0
_INTERNAL_COLUMNS: Final = {
    "slot_name": NAME,
    "database": NAME,
    "active_pid": INT4,
    "lag_seconds": FLOAT8,
    "retained_seconds": FLOAT8,
    "held_back_by": TEXT,
}


class SlotStatus(NamedTuple):
    """A slot, and the session that uses it."""

    slot: Slot
    session: SessionState | None
    now_lsn: int

    @property
    def reader(self) -> SlotUse | None:
        use = None if self.session is None else self.session.slots.get(self.slot.name)
        return use if use is not None and use.sent_lsn else None

    def _age_s(self, lsn: int) -> float:
        return max(0, self.now_lsn - lsn) / LSNS_PER_S

    @property
    def retained_s(self) -> float:
        """How much history the slot keeps from garbage collection."""
        return 0.0 if self.slot.invalid_reason else self._age_s(self.slot.confirmed_lsn)

    @property
    def lag_s(self) -> float:
        """The age of the oldest change that the consumer may lack. One with nothing to confirm does not lag."""
        reader = self.reader
        return self._age_s(self.slot.confirmed_lsn if reader is None else self.oldest_lacking_lsn(reader))

    def oldest_lacking_lsn(self, reader: SlotUse) -> int:
        return reader.unconfirmed_lsn or (self.now_lsn if reader.is_sleeping else reader.sent_lsn)

    @property
    def awaited_range(self) -> int:
        """The id of the range that delays the resolved timestamp, or 0."""
        reader = self.reader
        if reader is None or not reader.awaited_ranges or self._age_s(reader.sent_lsn) < NOTABLE_LAG_S:
            return 0
        return reader.awaited_ranges[0]

    @property
    def held_back_by(self) -> str:
        reader = self.reader
        if self.slot.invalid_reason:
            return f"it was invalidated because {self.slot.invalid_reason}"
        if reader is None:
            return "no consumer is connected"
        if self.lag_s < NOTABLE_LAG_S:
            return ""
        if self.awaited_range:
            return f"range {self.awaited_range} is being read, or has not answered"
        return "the consumer has not confirmed" if reader.unconfirmed_lsn else "older changes are being read"

    def database(self, catalog: Catalog) -> str | None:
        found = catalog.tracking(None).by_id(self.slot.database_id)
        return None if found is None else found.name


async def slot_statuses(kv: KV, sessions: ClusterSessions, view: ReadView | None = None) -> list[SlotStatus]:
    slots = await read_slots(view or kv.snapshot())
    now_lsn = current_lsn(kv)
    activity = await sessions.survey() if any(slot.is_claimed for slot in slots) else ClusterActivity()
    return [SlotStatus(slot, slot.holder(activity), now_lsn) for slot in slots]


_MakeRow = Callable[[SlotStatus, Catalog, SessionInfo], Mapping[str, Datum] | None]


def slot_tables(kv: KV, virtual: VirtualSchemas) -> Iterator[VirtualTable]:
    """Return the system views of slots, which replace the empty ones in `virtual`."""
    columns = tuple(VirtualColumn(name, sql_type.oid) for name, sql_type in _INTERNAL_COLUMNS.items())
    yield VirtualTable(
        "replication_slots", INTERNAL, columns, partial(_rows, kv, columns, _slot_row), may_wait=True
    )
    makers: dict[str, _MakeRow] = {
        "pg_replication_slots": _slot_row,
        "pg_stat_replication_slots": _slot_row,
        "pg_stat_replication": _sender_row,
    }
    for name, make_row in makers.items():
        table = virtual.find("pg_catalog", name)
        assert table is not None
        yield replace(table, rows=partial(_rows, kv, table.columns, make_row), may_wait=True)


def _rows(
    kv: KV, columns: tuple[VirtualColumn, ...], make_row: _MakeRow, catalog: Catalog, info: SessionInfo
) -> list[tuple[Datum, ...]]:
    txn = None if info.running is None else info.running.txn
    statuses = wait(slot_statuses(kv, info.backend.sessions, None if txn is None else txn.unlocked_view()))
    rows = [make_row(status, catalog, info) for status in statuses]
    return [tuple(row.get(column.name) for column in columns) for row in rows if row is not None]


def _slot_row(status: SlotStatus, catalog: Catalog, info: SessionInfo) -> dict[str, Datum]:
    slot = status.slot
    return {
        "slot_name": slot.name,
        "plugin": slot.plugin,
        "slot_type": "logical",
        "datoid": slot.database_id,
        "database": status.database(catalog),
        "temporary": slot.is_temporary,
        "active": status.session is not None,
        "active_pid": None if status.session is None else status.session.process_id,
        "restart_lsn": None if slot.invalid_reason else to_datum(slot.confirmed_lsn - RESTART_MARGIN),
        "confirmed_flush_lsn": to_datum(slot.confirmed_lsn),
        "wal_status": "lost" if slot.invalid_reason else "reserved",
        **dict.fromkeys(("two_phase", "conflicting", "failover", "synced"), False),
        "invalidation_reason": "wal_removed" if slot.invalid_reason else None,
        **dict.fromkeys(("stream_txns", "stream_count", "stream_bytes"), 0),
        "total_txns": slot.sent_transactions,
        "total_bytes": slot.sent_bytes,
        "lag_seconds": status.lag_s,
        "retained_seconds": status.retained_s,
        "held_back_by": status.held_back_by or None,
    }


def _sender_row(status: SlotStatus, catalog: Catalog, info: SessionInfo) -> dict[str, Datum] | None:
    session = status.session
    reader = status.reader
    if session is None or reader is None:
        return None
    row: dict[str, Datum] = {
        "pid": session.process_id,
        "usesysid": session.role_id,
        "usename": session.user,
        "application_name": session.application,
    }
    if not info.acl_checker(catalog).acts_for(READ_ALL_STATS_ID):
        return row
    row["client_addr"], row["client_port"] = session.client or (None, -1)
    for stage, lsn in (
        ("write", reader.written_lsn),
        ("flush", reader.flushed_lsn),
        ("replay", reader.applied_lsn),
    ):
        if lsn:
            row[f"{stage}_lsn"] = to_datum(lsn)
            oldest_lacking = max(lsn, status.oldest_lacking_lsn(reader))
            row[f"{stage}_lag"] = Interval(0, 0, max(0, status.now_lsn - oldest_lacking) // LSNS_PER_US)
    return row | {
        "backend_start": session.opened_us - UNIX_EPOCH_US,
        "state": reader.state,
        "sent_lsn": to_datum(reader.sent_lsn),
        "sync_priority": 0,
        "sync_state": "async",
        "reply_time": reader.reply_us - UNIX_EPOCH_US if reader.reply_us else None,
    }
