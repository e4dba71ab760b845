"""Makes the scans of a reference table read from the node's cache (rule N9)."""

from __future__ import annotations

from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.executor.context import ExecContext


class UnderCatalogLease:
    """Takes the place of `ScanLocking` for a scan of a reference table that has no locking clause."""

    def __init__(self, table: TableDesc) -> None:
        self.table = table

    def context(self, x: ExecContext) -> ExecContext:
        """Return the statement's context with the view for this scan."""
        view = x.work.block.catalog_use.reference_view(self.table, x.view)
        return x if view is None else x.with_view(view)
