"""Divides a table into partitions, which are consecutive spans of the key space (rule U7).

    ranges       |------ 1 ------|--- 2 ---|------- 3 -------|
    the table            [=======|=========|=====)
    partitions   ...... 1 .......|... 2 ...|....... 3 .........

The first partition has no lower limit and the last has no upper limit. So they cover every row exactly once, wherever
ranges begin later. Range boundaries only make the partitions similar in size, and local to some nodes. A
large range counts as several.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.encoding.keys import bucket_prefixes, group_prefix
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.session.shared.cluster import RangePlace
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import ReadView

SAMPLE_ROWS: Final = 256
"""A table's part of a shared range is measured exactly if it has fewer rows than this."""


class Partition(NamedTuple):
    """The rows from the key `start` up to the start of the next partition."""

    start: bytes
    estimated_bytes: int | None
    sql_addresses: Sequence[str]


class _Piece(NamedTuple):
    """The keys of one table that lie in one range."""

    start: bytes
    end: bytes
    range: RangePlace


def conditions_of(partitions: Sequence[Partition], key_name: str) -> list[str]:
    """Return the SQL condition of each partition. No setting changes the meaning of a bytea constant in hex format."""
    cuts = [f"'\\x{partition.start.hex()}'" for partition in partitions[1:]]
    lows = ["", *(f"{key_name} >= {cut}" for cut in cuts)]
    highs = [*(f"{key_name} < {cut}" for cut in cuts), ""]
    return [" AND ".join(filter(None, limits)) or "true" for limits in zip(lows, highs, strict=True)]


class Divider:
    """Divides the tables of one call. Each method takes the tables that store the rows of one named table."""

    def __init__(self, services: SqlServices, view: ReadView) -> None:
        self._services = services
        self._view = view
        self._last_range: RangePlace | None = None

    async def by_range(self, tables: Sequence[TableDesc]) -> list[Partition]:
        """Return a partition for each range that holds keys of the tables. Their starts reveal primary keys."""
        sized: list[tuple[_Piece, int]] = []
        for table in tables:
            pieces = await self._pieces(table)
            sized += zip(pieces, await self._sizes(table, pieces), strict=True)
        partitions: list[Partition] = []
        range_start = None
        for piece, size in sorted(sized, key=lambda pair: pair[0].start):
            if piece.range.start == range_start:
                last = partitions[-1]
                partitions[-1] = last._replace(estimated_bytes=(last.estimated_bytes or 0) + size)
            else:
                partitions.append(Partition(piece.start, size, piece.range.sql_addresses))
            range_start = piece.range.start
        return partitions or [Partition(b"", 0, ())]

    async def by_bucket(self, tables: Sequence[TableDesc]) -> list[Partition]:
        """Return a partition for each bucket, or only one if there are no buckets. The result reveals no data."""
        starts = sorted({start for table in tables for start in _bucket_starts(table)})
        partitions = [Partition(start, None, (await self._range_at(start)).sql_addresses) for start in starts]
        return partitions or await self.whole(tables)

    async def whole(self, tables: Sequence[TableDesc]) -> list[Partition]:
        """Return one partition, with the addresses of the range in which the tables begin."""
        first = min((table.row_location.prefixes[0] for table in tables), default=None)
        return [Partition(b"", None, () if first is None else (await self._range_at(first)).sql_addresses)]

    async def _range_at(self, key: bytes) -> RangePlace:
        if self._last_range is None or not self._last_range.start <= key < self._last_range.end:
            self._last_range = await self._services.admin.range_place(key)
        return self._last_range

    async def _pieces(self, table: TableDesc) -> list[_Piece]:
        pieces = []
        for start, end in table.row_location.spans:
            while start < end:
                place = await self._range_at(start)
                pieces.append(_Piece(start, min(end, place.end), place))
                start = place.end
        return pieces

    async def _sizes(self, table: TableDesc, pieces: Sequence[_Piece]) -> list[int]:
        """Share the size of a table's rows among its pieces, in proportion to the sizes of their ranges.

        A range's size includes its other tables, so a small piece of a shared range is measured instead.
        """
        total = sum(await self._services.statistics.index_bytes(None, table, table.primary))
        if len(pieces) == 1:
            return [total]
        measured = [await self._measure_if_small(piece) for piece in pieces]
        rest = max(0, total - sum(filter(None, measured)))
        weight = sum(
            piece.range.size_bytes + 1 for piece, size in zip(pieces, measured, strict=True) if size is None
        )
        return [
            rest * (piece.range.size_bytes + 1) // weight if size is None else size
            for piece, size in zip(pieces, measured, strict=True)
        ]

    async def _measure_if_small(self, piece: _Piece) -> int | None:
        if (piece.start, piece.end) == (piece.range.start, piece.range.end):
            return None
        pages = self._view.scan(piece.start, piece.end, limit=SAMPLE_ROWS)
        sizes = [len(key) + len(value) async for page in pages for key, value in page]
        return sum(sizes) if len(sizes) < SAMPLE_ROWS else None


def _bucket_starts(table: TableDesc) -> list[bytes]:
    location = table.row_location
    if location.group_id:
        return bucket_prefixes(group_prefix(location.group_id), location.bucket_count)
    return bucket_prefixes(location.prefixes[0], table.primary.buckets)
