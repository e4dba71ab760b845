"""Records why a table got a new primary index, so that logical replication can tell what changed (rule X14).

The record is part of the old index's garbage row, which commits with the new descriptor.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.sql.catalog.descriptors import (
    ColumnDesc,
    Descriptor,
    TableDesc,
    TypeDesc,
    ViewDesc,
    decode_descriptor,
    encode_descriptor,
)
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import garbage_key
from txndb.sql.types.core import USER_TYPES, type_owner
from txndb.txn.api import ReadView, Txn

_DISCARDED: Final = b"\x01"


class Truncation(msgspec.Struct, frozen=True, array_like=True, tag=1):
    cascade: bool
    restart_identity: bool


class Rewrite(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The rows were copied to the index `new_index_id`, below the commit timestamp."""

    new_index_id: int
    encoded_layout: bytes
    encoded_types: tuple[bytes, ...] = ()
    new_group: tuple[int, int] = (0, 0)
    """The id and the number of buckets of the group that the new index is in."""

    @classmethod
    def of(cls, catalog: Catalog, layout: TableDesc, new: IndexLocation) -> Rewrite:
        types = {found.id: found for found in _types_of(catalog, layout.columns)}
        return cls(
            new.index_id,
            encode_descriptor(layout),
            tuple(map(encode_descriptor, types.values())),
            (new.group_id, new.bucket_count),
        )

    def new_location(self, table_id: int) -> IndexLocation:
        return IndexLocation(table_id, self.new_index_id, *self.new_group)

    @property
    def types(self) -> list[Descriptor]:
        """The layout's user-defined types and their schemas, which the transaction may go on to alter or drop."""
        return list(map(decode_descriptor, self.encoded_types))

    @property
    def layout(self) -> TableDesc:
        """The table as it was just before the rewrite."""
        table = decode_descriptor(self.encoded_layout)
        assert isinstance(table, TableDesc)
        return table


def _types_of(catalog: Catalog, columns: Iterable[ColumnDesc]) -> Iterator[Descriptor]:
    for column in columns:
        owner = (
            catalog.descriptors.get(type_owner(column.type_oid)) if column.type_oid >= USER_TYPES else None
        )
        if isinstance(owner, TypeDesc | TableDesc | ViewDesc):
            yield from filter(None, (owner, catalog.descriptors.get(owner.schema_id)))
            yield from _types_of(catalog, column.fields)
        if isinstance(owner, TypeDesc) and owner.is_range:
            for related in range_types(catalog, owner.oid):
                if related.oid >= USER_TYPES:
                    yield catalog.descriptors[type_owner(related.oid)]


_decoder: msgspec.msgpack.Decoder[Truncation | Rewrite] = msgspec.msgpack.Decoder(Truncation | Rewrite)


def record_replacement(txn: Txn, old: TableDesc, reason: Truncation | Rewrite) -> None:
    """Add the reason to the garbage row of a primary index that the transaction has discarded."""
    txn.put(garbage_key(old.row_location), _DISCARDED + msgspec.msgpack.encode(reason))


async def read_replacement(view: ReadView, index: IndexLocation) -> Truncation | Rewrite | None:
    """Return why a primary index was replaced, if that is recorded. `view` must read at the commit's timestamp."""
    (row,) = await view.get([garbage_key(index)])
    return None if row is None or row == _DISCARDED else _decoder.decode(row[1:])
