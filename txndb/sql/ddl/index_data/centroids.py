"""Chooses the centroids of a vector index, by Lloyd's k-means over a sample of the table's rows."""

from __future__ import annotations

import asyncio
import zlib
from math import isqrt
from typing import Final

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, recorded
from txndb.sql.catalog.parameters import STORAGE_PARAMETERS
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import each_row
from txndb.sql.ddl.index_data.index_columns import computing_virtual
from txndb.sql.executor.indexes.vector_index import CENTROID_CODE_MAX, is_angular, quantize
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.types.embeddings import Array, load, numpy
from txndb.sql.types.index_methods import HNSW

CENTROID_BYTES_MAX: Final = 256 * 1024
"""The size limit for an index's centroids, which are stored in the table's descriptor."""
LISTS_MAX: Final = 1024
SAMPLE_BYTES_MAX: Final = 32 * 1024 * 1024
SAMPLE_ROWS_MAX: Final = 20_000
LIST_ROWS_MIN: Final = 50
DIVIDED_ROWS_MIN: Final = 5000
"""An index with fewer rows than this has a single list, which is read in a few milliseconds."""
ROUNDS: Final = 8
ROWS_AT_ONCE: Final = 512


async def with_centroids(
    c: DdlContext, table: TableDesc, index: IndexDesc, *, locking: bool = True
) -> IndexDesc:
    """Return a vector index with centroids computed from the table's current rows. Other indexes are returned
    unchanged.
    """
    if not index.of_vectors:
        return index
    size = table.column_at(index.columns[0]).typmod
    rows, sample = await _sample(
        c, table, index, min(SAMPLE_ROWS_MAX, SAMPLE_BYTES_MAX // (4 * size)), locking
    )
    if rows < DIVIDED_ROWS_MIN:
        return replace(index, centroids=())
    asked = dict(one.split("=", 1) for one in recorded(index).get("reloptions", ())).get("lists", "100")
    lists = isqrt(rows) if index.method == HNSW.name else int(STORAGE_PARAMETERS["lists"].parse(asked))
    lists = min(lists, LISTS_MAX, rows // LIST_ROWS_MIN, CENTROID_BYTES_MAX // (4 + size), len(sample))
    centroids = await _k_means(load(b"".join(sample)).reshape(-1, size), lists, is_angular(index))
    return replace(index, centroids=tuple(quantize(one, CENTROID_CODE_MAX) for one in centroids))


async def _sample(
    c: DdlContext, table: TableDesc, index: IndexDesc, most: int, locking: bool
) -> tuple[int, list[bytes]]:
    """Scan the table, and return the number of vectors to be indexed and a sample of up to `most` distinct ones.

    The sample consists of the vectors with the smallest CRC-32 checksums, sorted by checksum.
    """
    codec = TableCodec(replace(table, indexes=()))
    complete = computing_virtual(c, replace(table, indexes=(index,)), [index])
    sample: dict[int, bytes] = {}
    count = 0

    async def take(rows: list[Row]) -> None:
        nonlocal count, sample
        for row in await complete(rows):
            if (value := row[index.columns[0]]) is not None and (index.where < 0 or row[index.where]):
                sample[zlib.crc32(value)] = value
                count += 1
        if len(sample) > 2 * most:
            sample = {key: sample[key] for key in sorted(sample)[:most]}
        await asyncio.sleep(0)

    await each_row(c, codec, take, None if locking else c.txn.unlocked_view())
    return count, [sample[key] for key in sorted(sample)[:most]]


def _unit(matrix: Array) -> Array:
    lengths = numpy().linalg.norm(matrix, axis=1, keepdims=True)
    return matrix / (lengths + (lengths == 0))


async def _k_means(points: Array, count: int, angular: bool) -> Array:
    """Cluster the points by k-means, and return the `count` centroids.

    The first `count` points are the initial centroids. A centroid that is nearest to no point does not move.
    """
    np = numpy()
    centroids = points[:count].astype(float)
    for _ in range(ROUNDS):
        centroids = _unit(centroids) if angular else centroids
        sums = np.zeros_like(centroids)
        sizes = np.zeros(count)
        squares = (centroids * centroids).sum(axis=1)
        for at in range(0, len(points), ROWS_AT_ONCE):
            part = points[at : at + ROWS_AT_ONCE].astype(float)
            part = _unit(part) if angular else part
            nearest = (squares - 2 * (part @ centroids.T)).argmin(axis=1)
            members = (nearest == np.arange(count)[:, None]).astype(float)
            sums = sums + members @ part
            sizes = sizes + members.sum(axis=1)
            await asyncio.sleep(0)
        centroids[sizes > 0] = sums[sizes > 0] / sizes[sizes > 0, None]
    return _unit(centroids) if angular else centroids
