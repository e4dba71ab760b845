"""A node's in-memory table statistics: the stored ones, plus the node's own events that are not stored yet.

An event (`summary.Event`) is a change to a table's statistics, such as "3 rows inserted" or the result of an ANALYZE.
This module does no I/O. `refresh.Refresher` stores the events, loads what other nodes have stored, and measures tables.

Invariants:
1. A table's current summary is its entry in `summaries`, with the events in `storing` and then those in `pending`
   applied.
2. Analyses and bulk inserts of open transactions are provisional. They affect plans, but other transactions do not see
   them in views such as pg_stats.
3. The statistics that `of` gives the planner are replaced only after an analysis, or when the number of rows has
   changed by a factor of about 2, because each replacement makes the node plan the table's queries again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.statistics import (
    UNKNOWN_TABLE,
    ColumnStatistics,
    StatisticsSource,
    TableStatistics,
    TableSummary,
)
from txndb.sql.statistics.columns import Distributions, column_statistics, decode_distributions, keyed_columns
from txndb.sql.statistics.summary import Analyzed, Changes, Counted, Event, after, last_columns

ROWS_MIN: Final = 10
"""A table that was never analyzed is planned with at least this many rows, because it is probably being filled."""
ROWS_SLACK: Final = 25
"""This is added to both row counts when they are compared, so that a tiny table does not cause constant replanning."""
BULK_ROWS: Final = 100
"""An insert of this many rows affects plans before it commits."""
LAYOUTS_MAX: Final = 4
NO_SUMMARY: Final = TableSummary()

TransactionEvents = list[tuple[int, Event]]
"""The changes to table statistics that an open transaction has made, as (table id, event)."""


def differ_much(rows: float, other_rows: float) -> bool:
    """Return whether two row counts differ by more than a factor of about 2."""
    return not 0.5 <= (rows + ROWS_SLACK) / (other_rows + ROWS_SLACK) <= 2


class _Served:
    """The statistics objects already handed to the planner for a table. There may be several, because transactions
    may see different versions of its columns.
    """

    __slots__ = ("by_layout", "columns", "is_counted", "last", "planned_rows", "rows", "table")

    def __init__(self, summary: TableSummary, columns: bytes) -> None:
        self.planned_rows = self.rows = summary.rows
        self.is_counted = bool(summary.index_id)
        self.columns = columns
        self.by_layout: dict[object, TableStatistics] = {}
        self.table: TableDesc | None = None
        self.last = UNKNOWN_TABLE


class StatisticsCache(StatisticsSource):
    """The statistics of one node."""

    def __init__(self, wall_us: Callable[[], int]) -> None:
        self.summaries: dict[int, TableSummary] = {}
        self.columns: dict[int, bytes] = {}
        self.storing: dict[int, list[Event]] = {}
        self.pending: dict[int, list[Event]] = {}
        self.to_examine: dict[int, None] = {}
        """The ids of the tables that the next background refresh must check, because they may need a row count or an
        ANALYZE, or may have been dropped.
        """
        self._provisional: dict[int, list[tuple[TransactionEvents, Event]]] = {}
        self._served: dict[int, _Served] = {}
        self._wall_us = wall_us

    # --- reading

    def of(self, table: TableDesc) -> TableStatistics:
        served = self._served.get(table.id)
        if served is not None and served.table is table:
            return served.last
        summary, columns = self._for_planning(table.id)
        if served is None:
            served = self._served[table.id] = _Served(summary, columns)
        if summary.index_id != table.primary.id:
            self.to_examine[table.id] = None
        layout = tuple((key, c.position, c.type_oid, c.fields) for key, c in keyed_columns(table).items())
        if layout not in served.by_layout:
            if len(served.by_layout) >= LAYOUTS_MAX:
                self._replan(table.id)
                return self.of(table)
            served.by_layout[layout] = _table_statistics(table, summary, decode_distributions(columns))
        served.table, served.last = table, served.by_layout[layout]
        return served.last

    def _events(self, table_id: int, reader: object = None) -> list[Event]:
        """Return a table's statistics events that are not stored yet.

        `reader` is the event list of the calling transaction, if any. That transaction's uncommitted ANALYZE results
        are included.
        """
        own = [
            e
            for owner, e in self._provisional.get(table_id, ())
            if owner is reader and isinstance(e, Analyzed)
        ]
        return [*self.storing.get(table_id, ()), *self.pending.get(table_id, ()), *own]

    def _for_planning(self, table_id: int) -> tuple[TableSummary, bytes]:
        events = self._events(table_id) + [event for _, event in self._provisional.get(table_id, ())]
        summary = after(self.summaries.get(table_id, NO_SUMMARY), events)
        return summary, last_columns(events) or self.columns.get(table_id, b"")

    def summary(self, table_id: int, reader: object = None) -> TableSummary:
        return after(self.summaries.get(table_id, NO_SUMMARY), self._events(table_id, reader))

    def distributions(self, table_id: int, reader: object = None) -> Distributions:
        return decode_distributions(
            last_columns(self._events(table_id, reader)) or self.columns.get(table_id, b"")
        )

    def analyzed_columns(
        self, table: TableDesc, inherited: bool, reader: object
    ) -> dict[int, ColumnStatistics]:
        found = self.distributions(table.id, reader)
        return column_statistics(table, found.inherited if inherited else found.own)

    # --- changing

    def add(self, table_id: int, event: Event) -> None:
        """Apply a change to a table's statistics on this node, and queue it to be stored."""
        self.pending.setdefault(table_id, []).append(event)
        self.on_changed(table_id)

    def add_count(self, table_id: int, counted: Counted) -> None:
        """Record the result of counting a table's rows, and queue it to be stored.

        A count of zero for a new table is kept only in memory, because every node can cheaply count it again.
        """
        if counted.size.rows or self.summaries.get(table_id, NO_SUMMARY).sequence or self._events(table_id):
            self.add(table_id, counted)
        else:
            self.summaries[table_id] = counted.applied_to(self.summaries.get(table_id, NO_SUMMARY))
            self.on_changed(table_id)

    def on_changed(self, table_id: int) -> None:
        """Note that a table's statistics have changed. If the change is large enough, invalidate the statistics that
        the planner has, so that the table's queries are planned again.
        """
        self.revision += 1
        served = self._served.get(table_id)
        if served is not None:
            summary, columns = self._for_planning(table_id)
            served.rows = summary.rows
            is_first_count = bool(summary.index_id) != served.is_counted
            if (
                columns is not served.columns
                or is_first_count
                or differ_much(served.rows, served.planned_rows)
            ):
                self._replan(table_id)

    def _replan(self, table_id: int) -> None:
        if self._served.pop(table_id, None) is not None:
            self.generation += 1

    def forget(self, table_id: int) -> None:
        """Remove the statistics of a dropped table."""
        for known in (self.summaries, self.columns, self.storing):
            known.pop(table_id, None)
        self._replan(table_id)

    # --- transactions

    def add_uncommitted(self, events: TransactionEvents, table_id: int, event: Event) -> None:
        """Append a statistics event to `events`, the list of an open transaction."""
        events.append((table_id, event))
        if _is_provisional(event):
            self._provisional.setdefault(table_id, []).append((events, event))
            self._on_provisional(table_id, event)

    def _on_provisional(self, table_id: int, event: Event) -> None:
        if isinstance(event, Changes):
            self._grow(table_id, event.inserted)
        else:
            self.on_changed(table_id)

    def _grow(self, table_id: int, rows: int) -> None:
        served = self._served.get(table_id)
        if served is not None:
            served.rows = max(0, served.rows + rows)
            if differ_much(served.rows, served.planned_rows):
                self._replan(table_id)

    def commit(self, events: TransactionEvents) -> None:
        """Queue the statistics events of a committed transaction to be stored."""
        now_us = self._wall_us()
        for table_id, event in events:
            queued = self.pending.setdefault(table_id, [])
            if type(event) is not Changes:
                queued.append(event)
                continue
            last = queued[-1] if queued else None
            if type(last) is not Changes:
                queued.append(last := Changes())
            last.add(event)
            last.last_us = now_us
            if event.inserted != event.deleted and event.inserted < BULK_ROWS:
                self._grow(table_id, event.inserted - event.deleted)
        self.discard(events)

    def discard(self, events: TransactionEvents, first: int = 0) -> None:
        """Remove a transaction's statistics events from index `first` on, and undo their effect on planning."""
        if self._provisional:
            ended = {id(event): table_id for table_id, event in events[first:] if _is_provisional(event)}
            for table_id in dict.fromkeys(ended.values()):
                left = [one for one in self._provisional.pop(table_id, ()) if id(one[1]) not in ended]
                if left:
                    self._provisional[table_id] = left
                self.on_changed(table_id)
        del events[first:]

    def on_altered(self, table_ids: Iterable[int]) -> None:
        """Queue tables that were created, changed or dropped for the next background refresh."""
        self.to_examine.update(dict.fromkeys(table_ids))


def _is_provisional(event: Event) -> bool:
    return type(event) is not Changes or event.inserted >= BULK_ROWS


def _table_statistics(table: TableDesc, summary: TableSummary, found: Distributions) -> TableStatistics:
    if not summary.index_id:
        return TableStatistics(max(UNKNOWN_TABLE.rows, summary.rows), UNKNOWN_TABLE.row_bytes)
    return TableStatistics(
        float(max(summary.rows, 1 if summary.analyses else ROWS_MIN)),
        summary.row_bytes or UNKNOWN_TABLE.row_bytes,
        summary.ranges,
        column_statistics(table, found.inherited if table.strategy else found.own),
    )
