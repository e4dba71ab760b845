"""The snapshot that a statement shares with its stable and immutable functions, and the catalog that suits it.

A function plans its queries when it reaches them. By then, its transaction may have moved to a newer catalog, or a
volatile function may have run DDL (rule S3).
"""

from __future__ import annotations

from txndb.exceptions import RetryError
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.ids import Timestamp
from txndb.sql.bridge import wait
from txndb.sql.catalog.newer_facts import combined
from txndb.sql.catalog.older_snapshots import facts_of_changed_tables, for_queries_at
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.read_committed import StatementView
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.blocks.block_state import ReadMode
from txndb.sql.session.blocks.migrations import altered_tables
from txndb.txn.api import ReadView


class SharedSnapshot:
    """The view of a running statement. Other views than that of READ COMMITTED already suit the committed catalog."""

    __slots__ = ("_adapted", "_block", "_first_base", "_first_catalog", "_past", "may_restart", "view")

    def __init__(self, view: ReadView, block: Block, *, may_restart: bool) -> None:
        self.view = view
        self.may_restart = may_restart
        """Whether the statement can start again at a newer snapshot (rule K11)."""
        self._block = block
        self._first_catalog = block.catalog_use.catalog
        self._first_base = block.catalog_use.base
        self._past: Catalog | None = None
        """The committed catalog as of the snapshot, once it is needed."""
        self._adapted: tuple[Catalog, Catalog] | None = None
        """The last argument of `adapt` that needed work, with the result."""

    def adapt(self, catalog: Catalog) -> Catalog:
        """Return the transaction's current catalog in the form in which to plan a query that reads the view."""
        block = self._block
        if self._adapted is not None and self._adapted[0] is catalog:
            return self._adapted[1]
        older_ts = self._timestamp_before_lease()
        catalog_use = block.catalog_use
        if older_ts is None and (catalog is self._first_catalog or not catalog_use.own_ddl):
            return catalog
        base = catalog_use.base
        assert base is not None
        adapted = catalog
        if older_ts is not None:
            if self._past is None:
                self._past = wait(block.services.catalog_at(older_ts))
            committed = for_queries_at(self._past, base)
            if altered_tables(base, catalog) and committed.changes_since(base):
                # The query may have to read the newest rows (rule D11), which a table's former storage lacks.
                raise RetryError(
                    "the catalog changed while the statement ran", hint="Retry the transaction."
                ).with_cause(RetryCause.SCHEMA_CHANGE)
            adapted = catalog.rebased(base, committed).with_newer_facts(committed.newer_facts)
        if catalog_use.own_ddl and self._first_catalog is not None and self._first_base is not None:
            own_facts = facts_of_changed_tables(self._first_catalog.rebased(self._first_base, base), catalog)
            adapted = adapted.with_newer_facts(combined(adapted.newer_facts, own_facts))
        self._adapted = catalog, adapted
        return adapted

    def _timestamp_before_lease(self) -> Timestamp | None:
        """Return the timestamp of a READ COMMITTED statement, if the transaction's catalog may be newer than that."""
        lease = self._block.catalog_use.lease
        if (
            type(self.view) is not StatementView
            or self._block.state.read_mode is ReadMode.ONE_SNAPSHOT
            or lease is None
        ):
            return None
        snapshot_ts = self.view.snapshot.timestamp
        return snapshot_ts if snapshot_ts is not None and snapshot_ts < lease.not_before else None
