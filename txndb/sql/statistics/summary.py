"""The events that change a table's summary statistics (its size and counters), such as written rows or an ANALYZE.

A node queues events, and later applies them to the stored summary in a transaction of its own. So the counts of all
nodes add up, and no user statement waits for a counter.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from txndb.sql.catalog.statistics import TableSummary


class TableSize(msgspec.Struct, frozen=True):
    """The measured size of a table. Its fields are copied into the fields of the same names in `TableSummary`."""

    index_id: int
    rows: int
    row_bytes: float
    ranges: int
    index_sizes: dict[int, tuple[int, int]]


class Changes(msgspec.Struct, gc=False):
    """An event that counts the rows written to a table. `last_us` is the time at which the last of them committed."""

    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    last_us: int = 0

    def add(self, other: Changes) -> None:
        self.inserted += other.inserted
        self.updated += other.updated
        self.deleted += other.deleted

    def applied_to(self, old: TableSummary) -> TableSummary:
        new = replace(
            old,
            inserted=old.inserted + self.inserted,
            updated=old.updated + self.updated,
            deleted=old.deleted + self.deleted,
        )
        if 0 < self.last_us < old.counted_us:  # another node has counted these rows already
            return new
        return replace(
            new,
            rows=max(0, old.rows + self.inserted - self.deleted),
            changed=old.changed + self.inserted + self.updated + self.deleted,
        )


class Counted(msgspec.Struct, frozen=True):
    """An event that records a table's size as counted at `at_us`. `changed` is the number of row changes since its last
    analysis.
    """

    size: TableSize
    at_us: int
    changed: int

    def applied_to(self, old: TableSummary) -> TableSummary:
        sizes = msgspec.structs.asdict(self.size)
        return replace(old, **sizes, counted_rows=self.size.rows, counted_us=self.at_us, changed=self.changed)


class Analyzed(Counted, frozen=True):
    """An event that records the result of ANALYZE. `columns` holds the encoded `columns.Distributions`."""

    columns: bytes
    automatic: bool

    def applied_to(self, old: TableSummary) -> TableSummary:
        new = replace(Counted.applied_to(self, old), claimed_until_us=0)
        if self.automatic:
            return replace(new, autoanalyze_us=self.at_us, autoanalyze_count=old.autoanalyze_count + 1)
        return replace(new, analyze_us=self.at_us, analyze_count=old.analyze_count + 1)


class Rekeyed(msgspec.Struct, frozen=True):
    """An event that records that the same rows have moved to another primary index, so their statistics still hold."""

    old_index_id: int
    new_index_id: int
    index_size: tuple[int, int]
    """The rows and bytes of the new index, which is the table's only one."""

    def applied_to(self, old: TableSummary) -> TableSummary:
        if old.index_id != self.old_index_id:
            return old
        return replace(old, index_id=self.new_index_id, index_sizes={self.new_index_id: self.index_size})


class Vacuumed(msgspec.Struct, frozen=True):
    """An event that records that VACUUM was run on the table."""

    at_us: int

    def applied_to(self, old: TableSummary) -> TableSummary:
        return replace(old, vacuum_us=self.at_us, vacuum_count=old.vacuum_count + 1)


class Claimed(msgspec.Struct, frozen=True):
    """An event by which a node reserves a table until `until_us`, so that no other node analyzes it at the same time.

    It has no effect if another reservation is in force, or if the table has been analyzed since the node looked.
    """

    node: int
    at_us: int
    until_us: int
    analyses: int

    def applied_to(self, old: TableSummary) -> TableSummary:
        if old.claimed_until_us > self.at_us or old.analyses != self.analyses:
            return old
        return replace(old, claimed_by=self.node, claimed_until_us=self.until_us)


Event = Changes | Counted | Rekeyed | Vacuumed | Claimed


def after(summary: TableSummary, events: list[Event]) -> TableSummary:
    """Return the summary with these events applied in order."""
    for event in events:
        summary = event.applied_to(summary)
    return summary


def last_columns(events: list[Event]) -> bytes | None:
    """Return the distributions of the last analysis among the events, if there is one."""
    return next((event.columns for event in reversed(events) if isinstance(event, Analyzed)), None)
