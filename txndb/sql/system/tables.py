"""Makes the virtual tables of system relations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.sql.bridge import uninterruptible
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import (
    CatalogContext,
    RowRequest,
    Rows,
    SessionInfo,
    VirtualColumn,
    VirtualTable,
)
from txndb.sql.system.keys import keys_of
from txndb.sql.system.pieces import Listing, Pack, PackedRow, piece_of
from txndb.sql.system.relations import CONDITIONS, Maker, Relation, Row, View, no_rows, packer, read_relations
from txndb.sql.system.row_cache import BATCH_ROWS, RowCache, Source, matching, scan_cached
from txndb.sql.system.sections import Later, Sections
from txndb.sql.types.core import OID

_TABLEOID: Final = VirtualColumn("tableoid", OID.oid, True, True)


class Table(NamedTuple):
    """A system relation as all nodes of a process share it. `scan` is its `VirtualTable.scan` for a given cache."""

    table: VirtualTable
    scan: Callable[[RowCache, Catalog, SessionInfo, RowRequest], Iterator[list[PackedRow]]] | None = None

    def on_node(self, row_cache: RowCache) -> VirtualTable:
        return self.table if self.scan is None else replace(self.table, scan=partial(self.scan, row_cache))


def empty_table(relation: Relation) -> VirtualTable:
    columns = (*relation.columns, *relation.former_columns, *[_TABLEOID] * (relation.kind == "r"))
    return VirtualTable(relation.name, relation.schema, columns, no_rows, relation.oid)


def computed_table(relation: Relation, make: Maker) -> Table:
    """Return a table whose rows `make` generates anew for each scan. If it has keys, `make` must use `View.wanted`."""
    rows = partial(_from_scratch, make, packer(relation))
    keys = keys_of(relation)

    def scan(
        row_cache: RowCache, catalog: Catalog, info: SessionInfo, request: RowRequest
    ) -> Iterator[list[PackedRow]]:
        found = rows(catalog, info, row_cache.candidates(keys, catalog, info, request.keys))
        for first in range(0, len(found), BATCH_ROWS):
            yield matching(found[first : first + BATCH_ROWS], request.keys)

    return Table(_with_rows(relation, rows), scan if keys else None)


def cached_table(relation: Relation, sections: Sections, built_in: Callable[[], Iterable[Row]]) -> Table:
    """Return a table whose rows depend only on the catalog, so that a node can cache them.

    The rows of `built_in` come first. They are the same in every catalog, and are generated only once.
    """
    pack = packer(relation)
    listing = cache(partial(uninterruptible, partial(_listing_of, built_in, pack)))

    def rows(catalog: Catalog, info: SessionInfo) -> Iterator[PackedRow]:
        yield from (piece.rows[0] for piece in listing().pieces)
        yield from _from_scratch(sections, pack, catalog, info)

    source = Source(listing, sections.parts, keys_of(relation), pack, read_relations())
    return Table(_with_rows(relation, rows), partial(scan_cached, source))


def _with_rows(relation: Relation, rows: Rows) -> VirtualTable:
    rows_per_key = {column: key.rows for column, key in keys_of(relation).items()}
    table = empty_table(relation)
    return replace(table, rows=rows, extension=relation.extension, rows_per_key=rows_per_key)


def _listing_of(make: Callable[[], Iterable[Row]], pack: Pack) -> Listing:
    return Listing([piece_of((row,), pack) for row in make()])


def _from_scratch(
    make: Maker,
    pack: Pack,
    catalog: Catalog,
    info: SessionInfo,
    candidates: list[Descriptor] | None = None,
) -> list[PackedRow]:
    """Build all rows that the session sees, without any cache."""
    context = CatalogContext(catalog, info)
    may = info.acl_checker(catalog)
    rows = []
    for row in map(dict, make(View(catalog, info, read_relations(), candidates))):
        conditions = row.pop(CONDITIONS, ())
        if may.superuser or all(condition(may) for condition in conditions):
            rows.append(
                pack({name: one(context) if type(one) is Later else one for name, one in row.items()})
            )
    return rows
