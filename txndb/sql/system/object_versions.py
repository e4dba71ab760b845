"""The view `txndb_internal.object_versions`: when the database and its relations, types and schemas last changed.

It serves the purpose of `xmin` in PostgreSQL's catalogs, because it also reveals a change that was undone again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.history import commit_timestamps
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import INTERNAL, SessionInfo, VirtualColumn, VirtualTable
from txndb.sql.types.core import INT8, OID, TEXT
from txndb.txn.api import KV

_COLUMNS: Final = {"catalog": TEXT, "oid": OID, "version": INT8}


def object_versions_table(kv: KV) -> VirtualTable:
    columns = tuple(VirtualColumn(name, type_.oid) for name, type_ in _COLUMNS.items())
    return VirtualTable(
        "object_versions",
        INTERNAL,
        columns,
        lambda *_: (),
        stored_rows=partial(_rows, kv),
        checks_privileges=True,
    )


async def _rows(
    kv: KV, catalog: Catalog, info: SessionInfo, *_: object
) -> AsyncIterator[list[tuple[Datum, ...]]]:
    database_id = info.database_id
    objects = {
        database_id: ("pg_database", database_id),
        **{table.id: ("pg_class", table.id) for table in catalog.tables(database_id)},
        **{view.id: ("pg_class", view.id) for view in catalog.views(database_id)},
        **{type_.id: ("pg_type", type_.oid) for type_ in catalog.types(database_id)},
        **{schema.id: ("pg_namespace", schema.id) for schema in catalog.schemas(database_id)},
    }
    async for page in commit_timestamps(kv.snapshot()):
        yield [(*objects[object_id], timestamp) for object_id, timestamp in page if object_id in objects]
