"""The rows of the system catalog that describe large objects. Unlike all others, they are read from storage."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.acl.checker import role_name
from txndb.sql.catalog.acl.lists import item_text
from txndb.sql.catalog.large_objects import LargeObjectStore, has_large_object_comments
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo, StoredRows
from txndb.sql.system.relations import catalog_oid
from txndb.txn.api import ReadView

PAGE_BYTES: Final = 2048
"""The size of a row's data in pg_largeobject, as in PostgreSQL."""

Batches = AsyncIterator[list[tuple[Datum, ...]]]


async def _metadata(catalog: Catalog, info: SessionInfo, view: ReadView, oid: int | None) -> Batches:
    table_oid = catalog_oid("pg_largeobject_metadata")
    name_of = partial(role_name, catalog)
    async for batch in LargeObjectStore.of(catalog, info.database_id).objects(view, oid):
        yield [
            (
                large_object.oid,
                large_object.owner_id,
                None if large_object.acl is None else [item_text(item, name_of) for item in large_object.acl],
                table_oid,
            )
            for large_object in batch
        ]


async def _pages(catalog: Catalog, info: SessionInfo, view: ReadView, oid: int | None) -> Batches:
    table_oid = catalog_oid("pg_largeobject")
    async for batch in LargeObjectStore.of(catalog, info.database_id).chunks(view, oid):
        yield [
            (own_oid, (offset + at) // PAGE_BYTES, data[at : at + PAGE_BYTES], table_oid)
            for own_oid, offset, data in batch
            for at in range(0, len(data), PAGE_BYTES)
        ]


async def _comments(
    catalog: Catalog, info: SessionInfo, oid: int | None
) -> AsyncIterator[list[tuple[int, str]]]:
    """Yield the comments on large objects. Like other queries of comments, this takes no locks (rule D10)."""
    block = info.running
    if block is None or not has_large_object_comments(catalog, info.database_id):
        return
    view = block.statement_view() if block.txn is None or not block.locks_reads else block.txn.unlocked_view()
    async for batch in LargeObjectStore.of(catalog.tracking(None), info.database_id).comments(view, oid):
        yield batch


async def _descriptions(catalog: Catalog, info: SessionInfo, _: ReadView, oid: int | None) -> Batches:
    async for batch in _comments(catalog, info, oid):
        class_oid = catalog_oid("pg_largeobject")
        yield [(own_oid, class_oid, 0, text, catalog_oid("pg_description")) for own_oid, text in batch]


async def comment_on(catalog: Catalog, info: SessionInfo, oid: int) -> str | None:
    """Return the comment on a large object."""
    texts = [text async for batch in _comments(catalog, info, oid) for _, text in batch]
    return texts[0] if texts else None


STORED_ROWS: Final[dict[str, StoredRows]] = {
    "pg_description": _descriptions,
    "pg_largeobject": _pages,
    "pg_largeobject_metadata": _metadata,
}
