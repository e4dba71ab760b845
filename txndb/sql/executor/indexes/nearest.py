"""Distances for many rows at once: the selection of the nearest ones, and the keys of a sort by distance."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import compress
from math import inf
from typing import Any

from txndb.encoding.rows import join_rows, rows_apart
from txndb.primitives.datum import Datum
from txndb.sql.executor.indexes.vector_index import code_distances
from txndb.sql.types.core import FLOAT8
from txndb.sql.types.embeddings import Array, distance, distances, numpy
from txndb.sql.types.ordering import sort_key


class NearestRows:
    """Selects the `count` stored rows that are nearest to a query vector, plus any that tie with the last of them.

    NULL and NaN count as infinitely far. With `of_codes`, the rows are entries of a vector index, which hold quantized
    vectors (codes).
    """

    def __init__(self, operator: str, query: bytes, count: int, of_codes: bool) -> None:
        self._operator = operator
        self._query = query
        self._count = count
        self._measure = code_distances if of_codes else distances
        self._rows: list[bytes] = []
        self._distances: list[float] = []
        self._bound = inf
        self._bytes = 0

    @property
    def kept(self) -> int:
        return len(self._rows)

    def measure(self, vectors: Sequence[Datum]) -> Array:
        """Return the distance of each vector."""
        np = numpy()
        if all(vectors):
            return np.fmin(self._measure(self._operator, vectors, self._query), inf)
        found = np.full(len(vectors), inf)
        if given := list(filter(None, vectors)):
            found[list(map(bool, vectors))] = self.measure(given)
        return found

    def take(self, page: bytes, vectors: Sequence[Datum], mask: Sequence[Datum] | None = None) -> int:
        """Add the candidates from one page of encoded rows, and return the total bytes of the rows kept so far.

        `vectors` has each row's vector. `mask`, if given, says which rows passed the query's filter.
        """
        places: Sequence[int] = range(len(vectors))
        if mask is not None:
            places = list(compress(places, mask))
            vectors = list(compress(vectors, mask))
        if not vectors:
            return self._bytes
        found = self.measure(vectors)
        if len(found) > self._count and self._bound == inf:
            self._bound = float(numpy().partition(found, self._count - 1)[self._count - 1])
        if near := (found <= self._bound).nonzero()[0].tolist():
            rows = rows_apart(page)
            self._rows += (added := [rows[places[at]] for at in near])
            self._distances += found[near].tolist()
            self._bytes += sum(map(len, added))
            if len(self._rows) >= 2 * self._count:
                self._trim()
        return self._bytes

    def _trim(self) -> None:
        if len(self._rows) > self._count:
            self._bound = sorted(self._distances)[self._count - 1]
            kept = [one <= self._bound for one in self._distances]
            self._rows, self._distances = (
                list(compress(self._rows, kept)),
                list(compress(self._distances, kept)),
            )
            self._bytes = sum(map(len, self._rows))

    def page(self) -> bytes:
        """Return the rows that are kept, in the order in which they came."""
        self._trim()
        return join_rows(self._rows)


def distance_keys(operator: str, operands: Callable[..., list[Any]], *arguments: Any) -> list[Any]:
    """Return the sort keys of a batch of rows for `ORDER BY a <-> b` or another distance operator.

    `operands(*arguments)` gives the pair of vectors for each row. If one side is the same in all rows, the distances
    are computed in one vectorized call.
    """
    pairs = operands(*arguments)
    key = sort_key(FLOAT8)
    assert key is not None
    given = [pair for pair in pairs if None not in pair]
    if not given:
        return [None] * len(pairs)
    lefts, rights = zip(*given, strict=True)
    if rights.count(rights[0]) == len(given):
        found = distances(operator, lefts, rights[0]).tolist()
    elif lefts.count(lefts[0]) == len(given):
        found = distances(operator, rights, lefts[0]).tolist()
    else:
        found = [distance(operator, *pair) for pair in given]
    keys = map(key, found)
    return [None if None in pair else next(keys) for pair in pairs]
