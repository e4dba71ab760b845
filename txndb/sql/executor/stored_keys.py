"""Compares the stored keys of an index with the keys that this node makes from the values in the same entries."""

from __future__ import annotations

import asyncio
from itertools import product
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.executor.table import TableCodec
from txndb.txn.api import KV, ReadView

PAGE_ENTRIES: Final = 256


class StoredKeys:
    """Checks that the stored keys of one ordered index equal the keys that this node would encode for its entries."""

    def __init__(self, table: TableDesc, index: IndexDesc) -> None:
        self._table = TableCodec(table)
        self._index = self._table.index_codec(index.id)

    async def sample_matches(self, view: ReadView) -> bool:
        """Check the entries at both ends of the index, because one end may have only NULLs."""
        for span, reverse in product(self._index.spans, (False, True)):
            page = await _read_page(view, *span, reverse=reverse)
            if not all(self._matches(key, value) for key, value in page):
                return False
        return True

    async def all_match(self, kv: KV) -> bool:
        """Check every entry. Each page has its own snapshot, so that the size of the index does not matter."""
        for first, end in self._index.spans:
            start = first
            while page := await _read_page(kv.snapshot(), start, end, reverse=False):
                if not all(self._matches(key, value) for key, value in page):
                    return False
                start = page[-1][0] + b"\x00"
                await asyncio.sleep(0)
        return True

    def _matches(self, key: bytes, value: bytes) -> bool:
        index = self._index
        if index.primary:
            return key == index.unique_key(self._table.decode(value))
        row: list[Datum] = [None] * self._table.width
        for position, cell in zip(index.stored, index.decode(value), strict=True):
            row[position] = cell
        return (index.unique and key == index.unique_key(row)) or key == index.full_key(row)


async def _read_page(view: ReadView, start: bytes, end: bytes, *, reverse: bool) -> list[tuple[bytes, bytes]]:
    batches = view.scan(start, end, reverse=reverse, limit=PAGE_ENTRIES)
    return [entry async for batch in batches for entry in batch]
