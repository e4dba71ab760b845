"""A node's cache of the rows of system relations, and the scans that read it.

The cache has a *shelf* for each section of a relation (`sections`) in each database. A shelf holds one piece for each
object (`pieces`). A scan with a key asks `keys` for the objects, and builds only their pieces. Any other scan goes
through a listing of all pieces of the section.

Invariants:
1. A scan returns the rows that the relation's sections would build from scratch, in the same order.
2. A piece is used only in a catalog that has the identical entries that it was built from. So catalogs of any version
   share the cache, also those with uncommitted DDL, and DDL need not tell it anything.
3. Whatever the cache keeps counts towards the node's memory budget. Beyond a small reserve, it only takes memory that
   is free, and gives up whole shelves, least recently used first. A scan builds again what the cache could not keep.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.sql.bridge import uninterruptible, yield_point
from txndb.sql.catalog.descriptors import PUBLIC, Descriptor
from txndb.sql.catalog.readset import LookupKey, relations_of
from txndb.sql.catalog.snapshot import CacheInputs, Catalog
from txndb.sql.catalog.virtual import RowRequest, SessionInfo
from txndb.sql.system.keys import Directory, Key, Search, Terms, Wanted
from txndb.sql.system.pieces import INPUT_BYTES, Listing, Pack, PackedRow, Piece, Reader, piece_of, recording
from txndb.sql.system.relations import Relation, View
from txndb.sql.system.sections import Section

SHARE_DIVISOR: Final = 3
"""The cache takes at most this part of the working memory."""
RESERVE_DIVISOR: Final = 32
"""It keeps this part even if memory is short, because without a directory each look-up would visit all objects."""
BATCH_ROWS: Final = 512
_SWEEP_PIECES_MIN: Final = 256
_DIRECTORY_ENTRY_BYTES: Final = 100
_SHELF_BYTES: Final = 700


class Source(msgspec.Struct, frozen=True, eq=False):
    """How the rows of one system relation are built and found."""

    built_in: Callable[[], Listing]
    """Returns the first rows, which are the same in all catalogs, and belong to the program.

    A process builds and indexes them only once. That has no yield points, so that simulator runs stay reproducible.
    """
    sections: tuple[Section, ...]
    keys: Mapping[int, Key]
    pack: Pack
    relations: tuple[Relation, ...]


class _Shelf:
    """The unit of eviction: the pieces and the listing of a section, or a directory."""

    def __init__(self, key: object) -> None:
        self.key = key
        self.pieces: dict[int, Piece] = {}
        self.listing: Listing | None = None
        self.directory = Directory()
        self.size_bytes = 0
        self.sweep_at = _SWEEP_PIECES_MIN


class RowCache:
    """Keeps the rows of system relations within a node's memory budget."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._memory = budget.open(MemoryKind.CATALOG_ROWS, None)
        self._shelves = OrderedDict[object, _Shelf]()
        budget.evictors.append(self.evict)

    def shelf(self, key: object) -> _Shelf:
        """Return a shelf, which is new and belongs to no cache if there is no room for it."""
        if (shelf := self._shelves.get(key)) is not None:
            self._shelves.move_to_end(key)
            return shelf
        shelf = self._shelves[key] = _Shelf(key)
        if not self.charge(shelf, _SHELF_BYTES):
            del self._shelves[key]
        return shelf

    def charge(self, shelf: _Shelf, growth_bytes: int) -> bool:
        """Count a change of a shelf's size, and evict others as necessary. Return False if it may not grow."""
        if self._shelves.get(shelf.key) is not shelf:
            return False
        while growth_bytes > 0 and not self._has_room_for(growth_bytes):
            oldest = next((one for one in self._shelves.values() if one is not shelf), None)
            if oldest is None:
                return False
            self._drop(oldest)
        shelf.size_bytes += growth_bytes
        self._memory.resize(self._memory.spillable_bytes + growth_bytes)
        return True

    def _has_room_for(self, more_bytes: int) -> bool:
        budget = self._budget
        size_bytes = self._memory.spillable_bytes + more_bytes
        if size_bytes <= budget.working_bytes // RESERVE_DIVISOR:
            return True
        return size_bytes <= budget.working_bytes // SHARE_DIVISOR and budget.has_room_for(more_bytes)

    def evict(self, wanted_bytes: int) -> None:
        """Free this much memory, or all that the cache has beyond its reserve."""
        memory = self._memory
        kept_bytes = max(memory.spillable_bytes - wanted_bytes, self._budget.working_bytes // RESERVE_DIVISOR)
        while memory.spillable_bytes > kept_bytes:
            self._drop(next(iter(self._shelves.values())))

    def _drop(self, shelf: _Shelf) -> None:
        del self._shelves[shelf.key]
        shelf.pieces = {}
        shelf.listing = None
        self._memory.resize(self._memory.spillable_bytes - shelf.size_bytes)

    def candidates(
        self, keys: Mapping[int, Key], catalog: Catalog, info: SessionInfo, wanted: Wanted
    ) -> list[Descriptor] | None:
        """Return the objects whose rows can have the wanted values, sorted by id, or None if any object's rows can."""
        return Search(catalog, info.database_id, self._directory).candidates(keys, wanted)

    def _directory(self, catalog: Catalog, terms: Terms) -> Directory:
        """Return the index of a catalog's objects by these terms."""
        shelf = self.shelf(terms)
        if (directory := shelf.directory).descriptors is not catalog.descriptors:
            directory = directory.moved_to(catalog, terms)
            if self.charge(
                shelf, (directory.entry_count - shelf.directory.entry_count) * _DIRECTORY_ENTRY_BYTES
            ):
                shelf.directory = directory
        return directory

    def keep_piece(self, shelf: _Shelf, catalog: Catalog, object_id: int, piece: Piece) -> None:
        """Replace an object's piece. Those of dropped objects are removed whenever the shelf has doubled."""
        self._remove_piece(shelf, object_id)
        if len(shelf.pieces) >= shelf.sweep_at:
            for dropped_id in [one for one in shelf.pieces if one not in catalog.descriptors]:
                self._remove_piece(shelf, dropped_id)
            shelf.sweep_at = max(_SWEEP_PIECES_MIN, 2 * len(shelf.pieces))
        if self.charge(shelf, piece.size_bytes):
            shelf.pieces[object_id] = piece
            piece.is_kept = True

    def _remove_piece(self, shelf: _Shelf, object_id: int) -> None:
        if (piece := shelf.pieces.pop(object_id, None)) is not None:
            piece.is_kept = False
            self.charge(shelf, -piece.size_bytes)

    def keep_listing(self, shelf: _Shelf, listing: Listing) -> None:
        """Replace a shelf's listing. That of a whole section also owns its pieces."""
        if (old := shelf.listing) is not None:
            shelf.listing = None
            self.charge(shelf, -old.size_bytes - _set_kept(old, False))
        listing.size_bytes = 8 * len(listing.pieces) + INPUT_BYTES * len([*(listing.inputs or ())])
        if self.charge(shelf, listing.size_bytes + _set_kept(listing, True)):
            shelf.listing = listing
        else:
            _set_kept(listing, False)


def _set_kept(listing: Listing, is_kept: bool) -> int:
    """Mark the pieces that a listing owns, and return their memory."""
    if listing.inputs is None:
        return 0
    for piece in listing.pieces:
        piece.is_kept = is_kept
    return sum(piece.size_bytes for piece in listing.pieces)


def matching(rows: list[PackedRow], wanted: Wanted) -> list[PackedRow]:
    """Return the rows that have the wanted values."""
    for column, values in wanted.items():
        rows = [row for row in rows if row[column] in values]
    return rows


def scan_cached(
    source: Source, cache: RowCache, catalog: Catalog, info: SessionInfo, request: RowRequest
) -> Iterator[list[PackedRow]]:
    """Yield batches of the rows that a request asks for."""
    return _Scan(cache, source, catalog, info, request).batches()


class _Scan:
    """One scan of a system relation. Other scans, and evictions, may happen at each of its yield points."""

    def __init__(
        self, cache: RowCache, source: Source, catalog: Catalog, info: SessionInfo, request: RowRequest
    ) -> None:
        self._cache = cache
        self._source = source
        self._catalog = catalog
        self._info = info
        self._keys = request.keys
        self._needed = request.needed
        self._reader = Reader(catalog, info)

    def batches(self) -> Iterator[list[PackedRow]]:
        batch: list[PackedRow] = []
        for shelf, piece in self._pieces():
            batch += self._shown(shelf, piece) if piece.texts or piece.conditions else piece.rows
            if len(batch) >= BATCH_ROWS:
                yield matching(batch, self._keys)
                batch = []
        yield matching(batch, self._keys)

    def _pieces(self) -> Iterator[tuple[_Shelf | None, Piece]]:
        catalog, info, source = self._catalog, self._info, self._source
        for piece in self._look_up(None, source.built_in()):
            yield None, piece
        candidates = self._cache.candidates(source.keys, catalog, info, self._keys)
        for section in source.sections:
            objects = None
            if section.kind is not None:
                if catalog.noted is not None:
                    catalog.note((relations_of(info.database_id),))
                if candidates is not None and not (objects := section.among(candidates)):
                    continue
            shelf = self._cache.shelf((section, source, info.database_id, info.database))
            for piece in self._of_section(section, shelf, objects):
                if catalog.noted is not None:
                    catalog.note(piece.inputs or ())
                yield shelf, piece

    def _of_section(
        self, section: Section, shelf: _Shelf, objects: list[Descriptor] | None
    ) -> Iterator[Piece]:
        listing = shelf.listing
        if objects is not None:
            return (self._piece(section, shelf, found) for found in objects)
        if listing is None or not listing.is_valid_in(self._catalog):
            if section.kind is not None:
                return self._of_all_objects(section, shelf)
            listing = self._whole(section)
            self._cache.keep_listing(shelf, listing)
        if self._catalog.noted is not None:
            self._catalog.note(listing.inputs or ())
        return iter(self._look_up(shelf, listing))

    def _look_up(self, shelf: _Shelf | None, listing: Listing) -> list[Piece]:
        if not (self._keys and listing.pieces):
            return listing.pieces
        for column in self._keys:
            if column not in listing.indexes:
                if shelf is None:
                    uninterruptible(partial(listing.add_index, column))
                    continue
                size = listing.add_index(column)
                if shelf.listing is listing:
                    if self._cache.charge(shelf, size):
                        listing.size_bytes += size
                    else:
                        self._cache.keep_listing(shelf, Listing([]))
        return listing.having(self._keys)

    def _of_all_objects(self, section: Section, shelf: _Shelf) -> Iterator[Piece]:
        """Yield the pieces of all objects, and list them for later scans if the cache has kept them all."""
        pieces: list[Piece] | None = []
        for found in section.objects(self._catalog, self._info.database_id):
            piece = self._piece(section, shelf, found)
            if not piece.is_kept:
                pieces = None
            if piece.rows:
                if pieces is not None:
                    pieces.append(piece)
                yield piece
        if pieces is not None:
            self._cache.keep_listing(shelf, Listing(pieces, stamp=self._catalog.stamp))

    def _piece(self, section: Section, shelf: _Shelf, found: Descriptor) -> Piece:
        yield_point()
        piece = shelf.pieces.get(found.id)
        if piece is None or not piece.is_valid_for(found, self._catalog):
            keys: set[LookupKey] = set()
            with recording(self._catalog, keys) as catalog:
                piece = piece_of(section.make(self._view(catalog), found), self._source.pack)
            keys.discard(found.id)
            piece.owner = found
            piece.inputs = CacheInputs(self._catalog, keys) if keys else None
            piece.size_bytes += INPUT_BYTES * len(keys)
            self._cache.keep_piece(shelf, self._catalog, found.id, piece)
        return piece

    def _whole(self, section: Section) -> Listing:
        keys: set[LookupKey] = set()
        with recording(self._catalog, keys) as catalog:
            pieces = [piece_of((row,), self._source.pack) for row in section.make(self._view(catalog))]
        return Listing(pieces, CacheInputs(self._catalog, keys))

    def _view(self, catalog: Catalog) -> View:
        """Return the argument for a section's function. Its session has only what is part of a shelf's key."""
        info = self._info
        nobody = SessionInfo("", info.database, info.database_id, (), role_id=PUBLIC)
        return View(catalog, nobody, self._source.relations)

    def _shown(self, shelf: _Shelf | None, piece: Piece) -> Sequence[PackedRow]:
        """Return the rows of a piece that the session may see, with SQL text only if the query reads it."""
        rows: Sequence[PackedRow] = piece.rows
        visible = self._reader.visible(piece) if piece.conditions else None
        if visible == []:
            return ()
        if any(self._needed is None or column in self._needed for _, column, _ in piece.texts):
            printed = self._reader.printed(piece)
            self._catalog.note(printed.inputs)
            rows = printed.rows
            growth = printed.size_bytes - (piece.printed.size_bytes if piece.printed else 0)
            if printed is not piece.printed and piece.is_kept and shelf and self._cache.charge(shelf, growth):
                piece.printed = printed
                piece.size_bytes += growth
        return rows if visible is None else [rows[at] for at in visible]
