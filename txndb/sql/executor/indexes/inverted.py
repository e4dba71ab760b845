"""The storage format of inverted (GIN) indexes: one entry for each term of a row, such as an array element.

Terms are extracted by `txndb.sql.types.gin_keys`. Key = index prefix + an eight-byte BLAKE2b hash of the column's
number in the index and the term + the row's encoded primary key. So the entries of one term are in primary key order.
Their values carry no data.

The term for a range, cube or point (`txndb.sql.types.range_keys`) is not hashed, because searches depend on its order.
Key = index prefix + the column's number + the term + the encoded primary key, and the entry's value repeats the encoded
primary key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from hashlib import blake2b
from typing import Final

from txndb.encoding.keys import encode_bytes, encode_int, prefix_end
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, column_type
from txndb.sql.types import gin_keys, range_keys
from txndb.sql.types.core import type_by_oid
from txndb.txn.api import Span

PRESENT: Final = b"\x01"


class EntryCodec:
    """The codec of an index whose keys end with the row's encoded primary key."""

    def __init__(
        self, table: TableDesc, index: IndexDesc, key_of: Callable[[Sequence[Datum]], bytes]
    ) -> None:
        self.index = index
        self.id = index.id
        self.target = table.id, index.id
        """What the statistics count a search of this index as."""
        self.written = (*index.inputs, *table.primary.columns)
        """The positions of the columns that determine a row's index entries."""
        (self._prefix,) = table.location_of(index).prefixes
        self._key_of = key_of
        self._rows = table.row_location

    def _own_key(self, row: Sequence[Datum]) -> bytes | None:
        """Return the encoded primary key that ends a row's index keys, or None if a partial index omits the row."""
        if self.index.where >= 0 and row[self.index.where] is not True:
            return None
        return self._rows.relative(self._key_of(row))


class InvertedCodec(EntryCodec):
    """Encodes the keys of one inverted index."""

    def __init__(
        self, table: TableDesc, index: IndexDesc, key_of: Callable[[Sequence[Datum]], bytes]
    ) -> None:
        super().__init__(table, index, key_of)
        self._types = [type_by_oid(table.column_at(position).type_oid) for position in index.columns]
        self._families = [one.family for one in index.classes]
        if any(column_type(table.column_at(position)).is_nondeterministic for position in index.columns):
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                "nondeterministic collations are not supported for inverted indexes",
            )
        self._terms = list(
            map(
                partial(gin_keys.terms_of, has_word_trigrams=index.has_word_trigrams),
                self._families,
                self._types,
            )
        )

    def _start(self, place: int, term: bytes) -> bytes:
        return self._prefix + encode_bytes(blake2b(b"%d:%b" % (place, term), digest_size=8).digest())

    def keys(self, row: Sequence[Datum]) -> dict[bytes, bytes]:
        """Return the index entries of a row, as a mapping from key to value."""
        if (own := self._own_key(row)) is None:
            return {}
        made = {}
        for place, position in enumerate(self.index.columns):
            if (value := row[position]) is not None and self.holds_ranges(place):
                made[
                    self._prefix + encode_int(place) + range_keys.term(self._families[place], value) + own
                ] = own
            elif value is not None:
                made |= {
                    self._start(place, t) + own: PRESENT for t in dict.fromkeys(self._terms[place](value))
                }
        return made

    def trigram_starts(self, place: int, trigrams: Iterable[str]) -> Counter[bytes]:
        """Return the key prefixes of trigrams, each with the number of those that share it."""
        return Counter(self._start(place, gin_keys.folded(trigram)) for trigram in trigrams)

    def holds_ranges(self, place: int) -> bool:
        return self._families[place] in range_keys.FAMILIES

    def spans(self, place: int, operator: str, value: Datum) -> list[Span] | None:
        """Return the spans of the entries that may meet a condition on a range, or None if any row may."""
        found = range_keys.bounds(self._families[place], operator, value)
        start = self._prefix + encode_int(place)
        return found and [(start + first, prefix_end(start + last)) for first, last in found]

    def starts(self, place: int, operator: str, value: Datum) -> list[list[bytes]]:
        """Return the key prefixes to search for a condition such as `tags @> ARRAY['a', 'b']`, one prefix for each
        term.

        The result is an OR of ANDs: a row may match if it has all terms of at least one inner list.
        """
        found = gin_keys.alternatives(self._families[place], self._types[place], operator, value)
        return [[self._start(place, term) for term in dict.fromkeys(one)] for one in found]
