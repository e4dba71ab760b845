"""How an inverted index is stored: an entry for each term of a row (`txndb.sql.types.gin_keys`).

Key = index prefix + eight bytes of BLAKE2b over the column's place and the term + what follows the prefix in the row's
own key. So the entries of a term are in the order of the table, and their values say nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, Final

from txndb.encoding.keys import encode_bytes, index_prefix
from txndb.errors import sql_error
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, column_type
from txndb.sql.types import gin_keys
from txndb.sql.types.core import type_by_oid

PRESENT: Final = b"\x01"


class InvertedCodec:
    """The keys of one index."""

    def __init__(self, table: TableDesc, index: IndexDesc, key_of: Callable[[Sequence[Any]], bytes]) -> None:
        self.index = index
        self.id = index.id
        self.written = (*index.inputs, *table.primary.columns)
        """The columns that decide on a row's entries."""
        self._prefix = index_prefix(table.id, index.id)
        self._key_of = key_of
        self._skipped = len(index_prefix(table.id, table.primary.id))
        self._types = [type_by_oid(table.column_at(position).type_oid) for position in index.columns]
        for name, type_ in zip(index.opclasses, self._types, strict=True):
            if name not in gin_keys.classes_of(type_):  # also when a column is to have another type
                raise sql_error("42804", f'operator class "{name}" does not accept data type {type_}')
        if any(column_type(table.column_at(position)).is_nondeterministic for position in index.columns):
            raise sql_error("0A000", "nondeterministic collations are not supported for inverted indexes")
        self._terms = list(map(gin_keys.terms_of, index.opclasses, self._types))

    def _start(self, place: int, term: bytes) -> bytes:
        return self._prefix + encode_bytes(blake2b(b"%d:%b" % (place, term), digest_size=8).digest())

    def keys(self, row: Sequence[Any]) -> dict[bytes, bytes]:
        """A row's entries."""
        if self.index.where >= 0 and row[self.index.where] is not True:
            return {}
        own = self._key_of(row)[self._skipped :]
        return {
            self._start(place, term) + own: PRESENT
            for place, position in enumerate(self.index.columns)
            if row[position] is not None
            for term in dict.fromkeys(self._terms[place](row[position]))
        }

    def starts(self, place: int, operator: str, value: Any) -> list[list[bytes]]:
        """The alternatives of a condition, each term as what its keys begin with."""
        found = gin_keys.alternatives(self.index.opclasses[place], self._types[place], operator, value)
        return [[self._start(place, term) for term in dict.fromkeys(one)] for one in found]
