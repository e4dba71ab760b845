"""Tracks what is newer than the snapshot of a transaction under snapshot isolation (rules I1 and S3).

Plans do without the newer indexes and constraints. Where a statement cannot, as with a table that was rewritten,
truncated or refreshed, it meets a hidden span and fails. The former storage would not do, because it takes no writes.
"""

from __future__ import annotations

from txndb.sql.catalog.descriptors import DatabaseDesc, TableDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.newer_facts import FactsByTable, NewerFacts, combined, facts_added, new_spans
from txndb.sql.catalog.older_snapshots import facts_since
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Span, TransactionSnapshot


class HiddenIndexes:
    """Maintains the newer facts and the hidden spans of one transaction's snapshot."""

    def __init__(self, snapshot: TransactionSnapshot) -> None:
        self._snapshot = snapshot
        self._catalog: Catalog | None = None
        """The catalog as of the snapshot, which is loaded only if another transaction runs DDL."""
        self._facts_of_others: FactsByTable = {}
        self._own_facts: list[tuple[int, NewerFacts]] = []
        self._built_by_others: list[Span] = []
        self._built_from_newer_rows: list[Span] = []

    @property
    def newer_facts(self) -> FactsByTable:
        return combined(self._facts_of_others, self._own_facts)

    @property
    def hides_anything(self) -> bool:
        return bool(self._facts_of_others or self._own_facts or self._snapshot.hidden_spans)

    async def load_catalog(self, services: SqlServices) -> None:
        """Prepare for `follow`."""
        if self._catalog is None:
            self._catalog = await services.catalog_at(self._snapshot.timestamp)

    def follow(self, catalog: Catalog) -> None:
        """Hide what a later version of the committed catalog has added."""
        assert self._catalog is not None
        self._facts_of_others = facts_since(self._catalog, catalog)
        self._built_by_others = [
            span
            for table_id, facts in self._facts_of_others.items()
            for span in new_spans(table_of(catalog, table_id), facts)
        ]
        for before, after in catalog.changes_since(self._catalog):
            if isinstance(after, DatabaseDesc) and after.large_objects_id != getattr(
                before, "large_objects_id", 0
            ):
                self._built_by_others += after.large_object_location.spans
        self._snapshot.hidden_spans = self._built_by_others + self._built_from_newer_rows

    async def after_own_build(self, old: Catalog, new: Catalog) -> None:
        """Hide what a DDL statement has built or validated from rows that are not those of the snapshot."""
        for before, after in new.changes_since(old):
            if not (isinstance(before, TableDesc) and isinstance(after, TableDesc)):
                continue  # A query fills a new table, and reads the snapshot.
            facts = facts_added(before, after)
            if facts != NewerFacts() and await self._is_outdated(before):
                self._own_facts.append((after.id, facts))
                self._built_from_newer_rows += new_spans(after, facts)
                self._snapshot.hidden_spans = self._built_by_others + self._built_from_newer_rows

    async def _is_outdated(self, table: TableDesc) -> bool:
        for span in table.row_location.spans:
            if span in self._snapshot.hidden_spans or await self._snapshot.has_changes_in(*span):
                return True
        return False
