"""Hides from a transaction under snapshot isolation the tables and indexes that are newer than its snapshot (rule I1).

A transaction follows the newest catalog, as long as nothing that it has used changes (rule D9). An index that was
built, rewritten, truncated or refreshed meanwhile has other keys, which the snapshot would see only in part.
"""

from __future__ import annotations

from collections.abc import Iterator

from txndb.sql.catalog.descriptors import DatabaseDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.services import SqlServices
from txndb.txn.api import Span, TransactionSnapshot


def _new_spans(before: object, after: TableDesc) -> Iterator[Span]:
    """Yield the spans of a table's indexes that were not complete in its earlier descriptor, if there is one."""
    complete = []
    if isinstance(before, TableDesc):
        complete = [before.location_of(index) for index in before.all_indexes if index.valid]
    for location in after.locations:
        if location not in complete:
            yield from location.spans


class HiddenIndexes:
    """Maintains the hidden spans of one transaction's snapshot."""

    def __init__(self, snapshot: TransactionSnapshot) -> None:
        self._snapshot = snapshot
        self._catalog: Catalog | None = None
        """The catalog as of the snapshot, which is loaded only if another transaction runs DDL."""
        self._built_by_others: list[Span] = []
        self._built_from_newer_rows: list[Span] = []

    async def load_catalog(self, services: SqlServices) -> None:
        """Prepare for `follow`."""
        if self._catalog is None:
            lease = await services.leases.acquire_at(services.kv.snapshot(self._snapshot.timestamp))
            self._catalog = lease.catalog

    def follow(self, catalog: Catalog) -> None:
        """Hide what a later version of the committed catalog has added."""
        assert self._catalog is not None
        self._built_by_others = [
            span
            for before, after in catalog.changes_since(self._catalog)
            if isinstance(after, TableDesc)
            for span in _new_spans(before, after)
        ]
        for before, after in catalog.changes_since(self._catalog):
            if isinstance(after, DatabaseDesc) and after.large_objects_id != getattr(
                before, "large_objects_id", 0
            ):
                self._built_by_others += after.large_object_location.spans
        self._snapshot.hidden_spans = self._built_by_others + self._built_from_newer_rows

    async def after_own_build(self, old: Catalog, new: Catalog) -> None:
        """Hide the indexes that a DDL statement has built from rows that are not those of the snapshot."""
        for before, after in new.changes_since(old):
            if not (isinstance(before, TableDesc) and isinstance(after, TableDesc)):
                continue  # A query fills a new table, and reads the snapshot.
            spans = list(_new_spans(before, after))
            if spans and await self._is_outdated(before):
                self._built_from_newer_rows += spans
                self._snapshot.hidden_spans = self._built_by_others + self._built_from_newer_rows

    async def _is_outdated(self, table: TableDesc) -> bool:
        for span in table.row_location.spans:
            if span in self._snapshot.hidden_spans or await self._snapshot.has_changes_in(*span):
                return True
        return False
