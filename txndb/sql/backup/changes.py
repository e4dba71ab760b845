"""Sorts the changes of whole ranges by index, for the increments of a continuous schedule (rule J17).

A range also holds keys that are no changes of the backed-up data: those of temporary tables, of dropped indexes, of
indexes that are still being filled, and the images of transient rows (rule X11). None of them is in a known index.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from operator import itemgetter
from typing import Final

import msgspec

from txndb.encoding.keys import decode_table_prefix, prefix_end
from txndb.encoding.locations import IndexLocation
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.sql.backup.archive import decode_page
from txndb.storage.history import HistoryPage, Version

CHANGES: Final = IndexLocation(0, 1)
"""This pseudo-index marks the parts of a backup that are whole ranges. No file holds it."""


class ChangedRanges:
    """Picks the versions of the known indexes from pages that span any number of indexes."""

    def __init__(self, known: Mapping[tuple[int, int], IndexLocation]) -> None:
        self._known = known
        self.changed_indexes: set[IndexLocation] = set()

    def includes(self, index: IndexLocation) -> bool:
        return self._known.get((index.table_id, index.index_id)) == index

    def _locate(self, key: bytes) -> tuple[IndexLocation | None, bytes]:
        """Return the known index of a key, if any, and the end of the index's span in which the key lies."""
        if (ids := decode_table_prefix(key)) is None:
            return None, key + b"\0"
        prefix = key[: ids[2]]
        index = self._known.get(ids[:2])
        is_known = index is not None and index.prefix_beside(key) == prefix
        return index if is_known else None, prefix_end(prefix)

    def skip_unknown(self, page: HistoryPage, end: bytes) -> HistoryPage:
        """Let the next page begin after an unknown index, so that a bulk load is not read before it is published."""
        if page.resume >= end or decode_table_prefix(page.resume) is None:
            return page
        index, span_end = self._locate(page.resume)
        return page if index else HistoryPage(page.versions, min(span_end, end), TIMESTAMP_MAX)

    def by_index(self, page: bytes) -> Iterator[tuple[IndexLocation, bytes]]:
        """Yield a page for each known index. The first key stays first, since it may continue the previous page."""
        versions = decode_page(page)
        grouped: dict[IndexLocation, list[Version]] = {}
        first = 0
        while first < len(versions):
            index, span_end = self._locate(versions[first][0])
            after = bisect_left(versions, span_end, first, key=itemgetter(0))
            if index is not None:
                grouped.setdefault(index, []).extend(versions[first:after])
            first = after
        self.changed_indexes.update(grouped)
        for index, some in grouped.items():
            yield index, msgspec.msgpack.encode(some)
