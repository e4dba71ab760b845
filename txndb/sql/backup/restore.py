"""RESTORE is one DDL transaction. Rows are written at once under new ids, which are invisible until it commits.

The backups of a chain are written in order, so that a later backup's value of a key becomes the newer version.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from txndb.encoding.keys import index_prefix
from txndb.errors import sql_error
from txndb.sql.backup.archive import CATALOG_INDEX, Archive, Index, Manifest, decode_page
from txndb.sql.backup.selection import Selection
from txndb.sql.catalog.descriptors import Descriptor, TableDesc, decode_descriptor, is_rowid
from txndb.sql.catalog.renumber import ids_in, renumbered
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import (
    ROWID_KEY,
    decode_counter,
    is_descriptor_key,
    sequence_key,
    take_block,
)
from txndb.sql.catalog.virtual import VirtualSchemas
from txndb.sql.ddl.backfill import IndexWriter
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.legacy import resolve_catalog, store_changes
from txndb.storage.history import Version
from txndb.txn.recovery import gather

PAGES_SENT: Final = 4
Writes = list[tuple[bytes, bytes | None]]


class _AsOf:
    """Selects, from a sequence of pages, the version of each key that is visible at a timestamp."""

    def __init__(self, at: int) -> None:
        self._at = at
        self._last = b""

    def of(self, versions: Iterable[Version]) -> Iterator[tuple[bytes, bytes | None]]:
        for key, at, value in versions:
            if at <= self._at and key != self._last:
                self._last = key
                yield key, value


class RestoreJob:
    """Restores the state at `at`, which the last backup of the chain covers."""

    def __init__(self, archive: Archive, chain: list[Manifest], at: int) -> None:
        self._archive = archive
        self._chain = chain
        self._at = at
        self._system: dict[bytes, bytes] = {}

    async def read_catalog(self, virtual: VirtualSchemas) -> Catalog:
        """Read the backup's catalog as of `at`."""
        then = _AsOf(self._at)
        async for _, page in self._archive.pages(self._chain[-1], {CATALOG_INDEX}):
            self._system |= {key: value for key, value in then.of(decode_page(page)) if value is not None}
        return await resolve_catalog(
            virtual,
            Catalog(0, (decode_descriptor(v) for key, v in self._system.items() if is_descriptor_key(key))),
        )

    async def run(self, c: DdlContext, selection: Selection) -> None:
        """Create the selected objects."""
        selection.add_named_roles()
        before = c.catalog
        c.apply(selection.changed)
        made = list(selection.made.values())
        old = sorted({i for one in made for i in (one.id, *ids_in(one))} - selection.standing.keys())
        first = await c.new_ids(len(old))
        ids = selection.standing | {one: first + at for at, one in enumerate(old)}
        moved = {
            i: (ids[i[0]], ids.get(i[1], i[1])) for t in made if isinstance(t, TableDesc) for i in t.index_ids
        }
        self._archive.progress.parts_total = len(self._chain)
        if moved:
            async with IndexWriter(c.kv, c.txn, list(moved.values())) as writer:
                await writer.flush()
                await self._copy(c, moved)
        min_rowid = await self._advance_rowid_counter(c)
        for one in made:
            if (counter := self._system.get(sequence_key(one.id))) is not None:
                c.txn.put(sequence_key(ids[one.id]), counter)
        c.apply([_with_min_rowid(renumbered(one, lambda i: ids.get(i, i)), min_rowid) for one in made])
        store_changes(c, before)

    async def _advance_rowid_counter(self, c: DdlContext) -> int:
        """Advance the cluster's row id counter past the backup's row ids, and return the first id beyond them."""
        min_rowid = decode_counter(self._system[ROWID_KEY]) if ROWID_KEY in self._system else 0
        behind = min_rowid - await take_block(c.kv, ROWID_KEY, 0, 1)
        if behind > 0:
            await take_block(c.kv, ROWID_KEY, behind, 1)
        return min_rowid

    def _layers(self, indexes: Collection[Index]) -> list[tuple[Manifest, set[Index]]]:
        """Return the indexes to read from each backup. An index is read from its last full copy onward."""
        wanted, layers = set(indexes), []
        for backup in reversed(self._chain):
            if not wanted <= {*backup.whole, *backup.continued}:
                raise sql_error(
                    "58030", f'backup "{backup.name}" lacks rows of a table that is to be restored'
                )
            layers.append((backup, wanted))
            wanted = wanted - set(backup.whole)
        return layers[::-1]

    async def _copy(self, c: DdlContext, moved: dict[Index, Index]) -> None:
        layers, progress = self._layers(moved), self._archive.progress
        progress.bytes_done = progress.parts_done = 0
        progress.bytes_total = sum(
            f.size for b, wanted in layers for f in b.files if not wanted.isdisjoint(f.indexes)
        )
        for backup, wanted in layers:
            then = _AsOf(self._at)
            pages: list[Writes] = []
            async for index, page in self._archive.pages(backup, wanted):
                cut, prefix = len(index_prefix(*index)), index_prefix(*moved[index])
                # An unfinished index stores its progress, with the old ids, at the bare prefix. Its build restarts.
                pages.append(
                    [(prefix + key[cut:], v) for key, v in then.of(decode_page(page)) if len(key) > cut]
                )
                if len(pages) == PAGES_SENT:
                    await gather([c.txn.ingest(writes) for writes in pages])
                    pages = []
            await gather([c.txn.ingest(writes) for writes in pages])
            progress.parts_done += 1


def _with_min_rowid(one: Descriptor, min_rowid: int) -> Descriptor:
    if not isinstance(one, TableDesc):
        return one
    return replace(
        one, columns=tuple(replace(c, min_rowid=min_rowid) if is_rowid(c) else c for c in one.columns)
    )
