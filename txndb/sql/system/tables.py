"""Makes the virtual tables of system relations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Final

from msgspec.structs import replace

from txndb.sql.bridge import uninterruptible
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo, VirtualColumn, VirtualTable
from txndb.sql.system.keys import keys_of
from txndb.sql.system.pieces import Listing, Pack, PackedRow, piece_of
from txndb.sql.system.relations import Maker, Relation, Row, View, no_rows, packer, read_relations
from txndb.sql.system.row_cache import Source
from txndb.sql.system.sections import CONDITIONS, Later, Sections
from txndb.sql.types.core import OID
from txndb.sql.types.postgres_versions import PostgresVersion

_TABLEOID: Final = VirtualColumn("tableoid", OID.oid, True, True)


def empty_table(relation: Relation, postgres: PostgresVersion) -> VirtualTable:
    columns = (*relation.columns, _TABLEOID) if relation.kind == "r" else relation.columns
    return VirtualTable(relation.name, relation.schema, columns, no_rows, relation.oid, postgres=postgres)


def computed_table(relation: Relation, postgres: PostgresVersion, make: Maker) -> VirtualTable:
    """Return a table whose rows `make` generates anew for each scan."""
    rows = partial(_from_scratch, make, packer(relation), postgres)
    return replace(empty_table(relation, postgres), rows=rows, extension=relation.extension)


def cached_table(
    relation: Relation, postgres: PostgresVersion, sections: Sections, built_in: Callable[[], Iterable[Row]]
) -> tuple[VirtualTable, Source]:
    """Return a table whose rows depend only on the catalog, and the source from which a node's cache can scan it.

    The rows of `built_in` come first. They are the same in every catalog, and are generated only once.
    """
    pack = packer(relation)
    keys = keys_of(relation)
    listing = cache(partial(uninterruptible, partial(_listing_of, built_in, pack)))

    def rows(catalog: Catalog, info: SessionInfo) -> Iterator[PackedRow]:
        yield from (piece.rows[0] for piece in listing().pieces)
        yield from _from_scratch(sections, pack, postgres, catalog, info)

    rows_per_key = {column: key.rows for column, key in keys.items()}
    table = replace(
        empty_table(relation, postgres), rows=rows, extension=relation.extension, rows_per_key=rows_per_key
    )
    return table, Source(listing, sections.parts, keys, pack, read_relations(postgres.major), postgres)


def _listing_of(make: Callable[[], Iterable[Row]], pack: Pack) -> Listing:
    return Listing([piece_of((row,), pack) for row in make()])


def _from_scratch(
    make: Maker, pack: Pack, postgres: PostgresVersion, catalog: Catalog, info: SessionInfo
) -> list[PackedRow]:
    """Build all rows that the session sees, without any cache."""
    context = CatalogContext(catalog, info)
    may = info.acl_checker(catalog)
    rows = []
    for row in map(dict, make(View(catalog, info, read_relations(postgres.major), postgres))):
        conditions = row.pop(CONDITIONS, ())
        if may.superuser or all(condition(may) for condition in conditions):
            rows.append(
                pack({name: one(context) if type(one) is Later else one for name, one in row.items()})
            )
    return rows
