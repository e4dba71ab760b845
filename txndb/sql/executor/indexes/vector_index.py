"""The storage format of vector indexes. `USING hnsw` and `USING ivfflat` both build an inverted file (IVF).

Vectors are clustered into numbered lists, and a row belongs to the list with the nearest centroid. Each vector is
stored with scalar quantization, as a *code*: a scale factor and one byte for each element. The index descriptor holds
the centroids, also as codes. Without centroids there is one list. Jégou, Douze and Schmid, "Product Quantization for
Nearest Neighbor Search" (2011), §IV, describe the inverted file.

Key = index prefix + list number + the row's encoded primary key. The value holds the vector's code and the encoded
primary key.

Invariant: every processor assigns a row to the same list, or a delete would miss its entry. So the only sums that
affect the choice are sums of integers, which are exact in any order: they use single precision below 2^24, and
otherwise double precision.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property, lru_cache
from typing import Any, Final

from txndb.encoding.keys import encode_int, prefix_end
from txndb.encoding.rows import pack_row
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.executor.indexes.inverted import EntryCodec
from txndb.sql.types.embeddings import Array, check_dimensions, dimensions, load, measure, numpy
from txndb.txn.api import Span

DIMENSIONS_MAX: Final = {"vector": 2000, "halfvec": 4000}
CODE_MAX: Final = 127
CENTROID_CODE_MAX: Final = 63
ENTRY_KINDS: Final = ("bytes", "bytes")


@lru_cache(maxsize=64)
def _code_type(size: int) -> Any:
    return numpy().dtype([("scale", "<f4"), ("elements", "i1", (size,))])


def quantize(vector: Array, largest: int = CODE_MAX) -> bytes:
    """Quantize a vector: return its scale factor followed by one signed byte per element, of magnitude up
    to `largest`.
    """
    np = numpy()
    wide = vector.astype(float)
    scale = float(np.abs(wide).max()) / largest
    return bytes(np.array(scale, "<f4").tobytes() + np.rint(wide / (scale or 1)).astype("i1").tobytes())


def _unpack(codes: Sequence[bytes]) -> tuple[Array, Array]:
    """Return the scales of some codes, and their elements as a matrix."""
    found = numpy().frombuffer(b"".join(codes), _code_type(len(codes[0]) - 4))
    return found["scale"], found["elements"].astype("f4")


def code_distances(operator: str, codes: Sequence[bytes], query: bytes) -> Array:
    """Estimate the distance from `query` to each of these quantized vectors."""
    scales, matrix = _unpack(codes)
    if operator != "<=>":
        with numpy().errstate(all="ignore"):
            matrix *= scales[:, None]
    return measure(operator, matrix, load(query))


def code_lengths(codes: Sequence[bytes]) -> Array:
    """Return the Euclidean length of each of these quantized vectors."""
    scales, matrix = _unpack(codes)
    return scales.astype(float) * numpy().linalg.norm(matrix, axis=1)


def is_angular(index: IndexDesc) -> bool:
    """Whether the index assigns vectors to lists by their direction alone. Its centroids are then unit vectors."""
    return index.classes[0].operators[0] in ("<=>", "<#>")


class VectorCodec(EntryCodec):
    """Encodes the entries of one vector index."""

    def __init__(
        self, table: TableDesc, index: IndexDesc, key_of: Callable[[Sequence[Datum]], bytes]
    ) -> None:
        super().__init__(table, index, key_of)
        self._dimensions = table.column_at(index.columns[0]).typmod
        # After a change of the column's type, the centroids may have other dimensions.
        self._centroids = [code for code in index.centroids if len(code) == 4 + self._dimensions]
        self.lists = len(self._centroids) or 1

    @cached_property
    def _unpacked(self) -> tuple[Array, Array, Array]:
        scales, matrix = _unpack(self._centroids)
        scales = scales.astype(float)
        wide = matrix.astype(float)
        squares = 0 if is_angular(self.index) else scales * scales * (wide * wide).sum(axis=1)
        is_exact = self._dimensions * CODE_MAX * CENTROID_CODE_MAX < 2**24
        return matrix if is_exact else wide, 2 * scales, squares

    def _remoteness(self, code: bytes) -> Array:
        """Return a number for each list that grows with the distance of its centroid from a vector."""
        (matrix, factors, squares) = self._unpacked
        (scale, elements) = _unpack([code])
        return squares - factors * float(scale[0]) * (matrix @ elements[0])

    def keys(self, row: Sequence[Datum]) -> dict[bytes, bytes]:
        """Return a row's entry, if it has one."""
        value = row[self.index.columns[0]]
        if value is None or (own := self._own_key(row)) is None:
            return {}
        code = quantize(load(value))
        number = int(self._remoteness(code).argmin()) if self.lists > 1 else 0
        return {self._prefix + encode_int(number) + own: pack_row((code, own))}

    def spans(self, query: bytes, count: int, skipped: int = 0) -> list[Span]:
        """Return the spans of the `count` lists nearest to a vector, without the first `skipped`, in key order."""
        check_dimensions(self._dimensions, dimensions(query))
        numbers = [0]
        if self.lists > 1:
            numbers = self._remoteness(quantize(load(query))).argsort(kind="stable")[skipped:count].tolist()
        starts = [self._prefix + encode_int(number) for number in sorted(numbers)]
        return [(start, prefix_end(start)) for start in starts]
