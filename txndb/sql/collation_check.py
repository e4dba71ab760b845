"""Finds the indexes whose stored collation sort keys differ from those that this node's ICU library generates.

An index normally records a fingerprint of the library that built it. One without a fingerprint is checked against its
stored keys: a sample before the node admits a session, and all keys in the background. The result is stored in the
index's descriptor, which invalidates cached plans as any schema change does. A standby changes no
descriptor, so its node keeps the result, and applies a mismatch to each catalog that it loads (rule J22).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from txndb.exceptions import best_effort
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.catalog.key_versions import (
    has_collated_keys,
    has_outdated_keys,
    needs_key_check,
    with_local_key_version,
    with_local_keys_rejected,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.stored_keys import StoredKeys
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.startup import open_maintenance_session
from txndb.txn.gather import gather

SAMPLE_WAIT_S: Final = 5.0
"""The longest that a login waits for samples of index keys to be checked. It is limited because a range may have no
quorum.
"""


class CollationCheck:
    """One node's progress in checking that stored index keys match its collation library."""

    def __init__(self, services: SqlServices, log: Callable[[str], None]) -> None:
        self._services = services
        self._log = log
        self._catalog = Catalog(0, ())
        self._tables: dict[int, TableDesc] = {}
        """The tables that have a column with an ICU collation."""
        self._unknown: list[tuple[TableDesc, IndexDesc]] = []
        """The indexes whose keys must be checked: they record no ICU library fingerprint, and are not known to
        mismatch.
        """
        self._sampled: set[int] = set()
        self._unstored: dict[int, bool] = {}
        """Whether the keys match, for each index that was checked on a standby, by its id."""
        self._sampling = asyncio.Lock()
        self.outdated: list[str] = []
        """The indexes whose keys do not match this node's ICU library, each as `"index" in database "name"`."""

    @property
    def is_icu_used(self) -> bool:
        return bool(self._tables)

    def observe(self, catalog: Catalog) -> None:
        """Update the lists of unchecked and mismatching indexes from a committed catalog, unless it is not newer than
        the last.
        """
        if catalog.version <= self._catalog.version:
            return
        for old, new in catalog.changes_since(self._catalog):
            if isinstance(new, TableDesc) and any(c.collation and c.collation.locale for c in new.columns):
                self._tables[new.id] = new
            elif old is not None:
                self._tables.pop(old.id, None)
        self._catalog = catalog
        self._unknown = []
        self.outdated = []
        for _, table in sorted(self._tables.items()):
            for index in table.all_indexes:
                if needs_key_check(table, index):
                    self._unknown.append((table, index))
                elif has_collated_keys(table, index) and has_outdated_keys(table, index):
                    self.outdated.append(self._describe(table, index))

    def _describe(self, table: TableDesc, index: IndexDesc) -> str:
        database = self._catalog.descriptors.get(table.database_id)
        return f'"{index.name}" in database "{database.name if database else table.database_id}"'

    def pending(self) -> list[tuple[TableDesc, IndexDesc]]:
        """Return the indexes that need a full check."""
        is_standby = self._catalog.standby is not None
        return [
            (table, index)
            for table, index in self._unknown
            if not (is_standby and index.id in self._unstored)
        ]

    def with_unstored_results(self, catalog: Catalog) -> Catalog:
        """Return a catalog that has just been loaded, with the mismatches that this node has found on a standby."""
        if all(self._unstored.values()):
            return catalog
        for table_id in sorted(self._tables):
            table = catalog.descriptors.get(table_id)
            if not isinstance(table, TableDesc):
                continue
            for index in table.all_indexes:
                if self._unstored.get(index.id) is False and needs_key_check(table, index):
                    table = table.with_index(with_local_keys_rejected(table, index))
                    catalog = catalog.with_changes([table], ())
        return catalog

    async def check_samples(self) -> None:
        """Check a sample of the keys of each index that is neither verified nor sampled yet, and store any mismatch.

        An index that cannot be read at the moment is left to `check_fully`.
        """
        async with self._sampling:
            indexes = [(table, index) for table, index in self._unknown if index.id not in self._sampled]
            results = await gather([self._sample_differs(table, index) for table, index in indexes])
            for (table, index), differs in zip(indexes, results, strict=True):
                if differs:
                    await self._store_result(table.id, index.id, matches=False)
                self._sampled.add(index.id)

    async def _sample_differs(self, table: TableDesc, index: IndexDesc) -> bool:
        with best_effort(TimeoutError):
            async with asyncio.timeout(SAMPLE_WAIT_S):
                return not await StoredKeys(table, index).sample_matches(self._services.kv.snapshot())
        return False

    async def check_fully(self, table: TableDesc, index: IndexDesc, *, nodes_agree: bool) -> None:
        """Check all stored keys of an index against this node's ICU library, and store the result.

        `nodes_agree` says that all nodes are known to have the same library, which saves a second scan.
        """
        kv = self._services.kv
        keys = StoredKeys(table, index)
        matches = await keys.all_match(kv)
        if matches:
            await self._store_result(table.id, index.id, matches=True)
            # Until the fingerprint was stored, a node with another library could write behind the scan.
            matches = nodes_agree or await keys.all_match(kv)
        if matches:
            self._log(f"the keys of index {self._describe(table, index)} match this node's ICU library")
        else:
            await self._store_result(table.id, index.id, matches=False)

    async def _store_result(self, table_id: int, index_id: int, *, matches: bool) -> None:
        session = await open_maintenance_session(self._services, "collation check")

        async def store(block: Block) -> None:
            c = await ddl_context(session, block, "DDL")
            table = c.catalog.by_id(table_id)
            if not isinstance(table, TableDesc):
                return
            index = next((index for index in table.all_indexes if index.id == index_id), None)
            if index is None or has_outdated_keys(table, index) or (matches and index.collation_fingerprint):
                return
            if matches:
                index = with_local_key_version(table, index)
            else:
                index = with_local_keys_rejected(table, index)
            if c.catalog.standby is None:
                c.apply([table.with_index(index)])
                block.catalog_use.set_catalog(c.catalog)
                return
            self._unstored[index_id] = matches
            if (
                not matches
            ):  # A new version with the same rows ends the leases, so the node loads the table again.
                block.catalog_use.set_catalog(c.catalog.with_changes([table.with_index(index)], ()))

        try:
            await session.transactions.on_standby(
                store, lock_wait_us=self._services.kv.limits.internal_lock_wait_us
            )
        finally:
            await session.close()
