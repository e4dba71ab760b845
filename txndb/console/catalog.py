"""Best-effort reads of the catalog and of table sizes for the web console."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from txndb.cluster.node import Node
from txndb.console.background import BackgroundRead
from txndb.console.markup import Html, tag
from txndb.exceptions import best_effort
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, read_version

_MEASURE_TIMEOUT_S: Final = 5.0
_REMEASURE_US: Final = 30_000_000
_TABLES_PER_RUN: Final = 100


class TableSize(NamedTuple):
    """The bytes of a table's primary index, which holds its rows, and of its other indexes."""

    data_bytes: int
    index_bytes: int


class CatalogReader:
    """Reads the catalog and measures tables for the pages of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._catalog = Catalog(0, ())
        self._sizes: dict[int, TableSize] = {}
        self._measured_us: dict[int, int] = {}
        self._loading = BackgroundRead(node, self._load)
        self._measuring = BackgroundRead(node, self._measure)

    async def catalog(self) -> Catalog:
        await self._loading.refresh()
        return self._catalog

    async def _load(self) -> None:
        """Read only the descriptors that have changed since the newest catalog that the node has in memory."""
        known = self._node.sql.last_known_catalog()
        if known is None or known.version < self._catalog.version:
            known = self._catalog
        now = self._node.snapshot()
        self._catalog = await load_catalog(now, max(known.version, await read_version(now)), known)

    async def sizes(self) -> dict[int, TableSize]:
        """Return the sizes of all tables that have been measured, by id, as `pg_total_relation_size` measures them."""
        await self._measuring.refresh()
        return self._sizes

    async def _measure(self) -> None:
        """Update the cached sizes of up to 100 tables whose sizes are missing or over 30 seconds old, oldest first.

        Measuring reads the first entries of each index.
        """
        tables = stored_tables(self._catalog)
        now_us = self._node.env.time.monotonic_us
        service = self._node.sql.services.statistics
        never_us = now_us() - _REMEASURE_US
        self._measured_us = {table.id: self._measured_us.get(table.id, never_us) for table in tables}
        self._sizes = {key: size for key, size in self._sizes.items() if key in self._measured_us}
        due = [table for table in tables if self._measured_us[table.id] <= never_us]
        for table in sorted(due, key=lambda table: self._measured_us[table.id])[:_TABLES_PER_RUN]:
            self._measured_us[table.id] = now_us()
            with best_effort(TimeoutError):
                async with asyncio.timeout(_MEASURE_TIMEOUT_S):
                    data, *others = [
                        sum(await service.index_bytes(None, table, one)) for one in table.all_indexes
                    ]
                self._sizes[table.id] = TableSize(data, sum(others))
            await asyncio.sleep(0)


def stored_tables(catalog: Catalog) -> list[TableDesc]:
    """Return the tables that store rows, in key order. A partitioned table stores its rows in its partitions."""
    tables = (one for database in catalog.databases() for one in catalog.tables(database.id))
    return sorted((one for one in tables if not one.strategy), key=lambda one: one.id)


def name_of(catalog: Catalog, object_id: int) -> str:
    """Return the name of a database, a schema or a table, or its id if the catalog does not have it."""
    return getattr(
        catalog.by_id(object_id), "name", f"{object_id} (dropped)" if catalog.version else str(object_id)
    )


def schema_of(catalog: Catalog, table: TableDesc) -> str:
    """Return the names of a table's database and schema."""
    return f"{name_of(catalog, table.database_id)}.{name_of(catalog, table.schema_id)}"


def table_name(catalog: Catalog, table_id: int) -> object:
    """Name a table with a link to its ranges, followed by its database and schema."""
    table = catalog.by_id(table_id)
    if not isinstance(table, TableDesc):
        return name_of(catalog, table_id)
    return table_link(table), " ", tag("small", schema_of(catalog, table))


def table_link(table: TableDesc) -> Html:
    return tag("a", table.name, href=f"/ranges?table={table.id}")
