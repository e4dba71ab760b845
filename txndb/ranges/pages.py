"""A cache of current rows as scans found them, so that later scans need not iterate over them one by one.

Stepping through the engine's pairs costs several times as much as reading the rows in them. A large scan proceeds in
pages of some hundred rows. Each page is cached as one array until one of its keys is written or it is evicted.

Invariants:
1. A page holds the rows of all keys in [start, end) that are visible at its `newest`, an upper bound on the
   timestamps of their versions, and at any later one.
2. Pages of a range do not overlap.
3. A node's pages and their decoded columns take at most `PageLru.bytes_max`. The least recently used is evicted first.

The cache is in memory only, per replica. A read below a page's `newest` does not use that page.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict

import msgspec

from txndb.encoding.columns import DecodedColumns
from txndb.primitives.ids import Timestamp
from txndb.resources.limits import PAGE_CACHE_BYTES_MIN


class Page(msgspec.Struct, eq=False):
    """The cached rows of [start, end), packed into one byte string by `txndb.encoding.rows.join_rows`."""

    start: bytes
    end: bytes
    newest: Timestamp
    rows: bytes
    home: PageCache
    lru: PageLru
    decoded: DecodedColumns = msgspec.field(default_factory=DecodedColumns)
    decoded_bytes: int = 0
    """The size of `decoded` as the LRU has counted it."""

    @property
    def size(self) -> int:
        """The approximate size of the page in bytes."""
        return len(self.rows) + 2 * len(self.start) + 600 + self.decoded_bytes


class PageLru:
    """The pages of all ranges of a node, the least recently used first."""

    def __init__(self, bytes_max: int = PAGE_CACHE_BYTES_MIN) -> None:
        self.bytes_max = bytes_max
        self.bytes = 0
        self.pages: OrderedDict[Page, None] = OrderedDict()

    def add(self, page: Page) -> None:
        """Add a page, and evict others to make room."""
        self.pages[page] = None
        self.bytes += page.size
        while self.bytes > self.bytes_max:
            oldest = next(iter(self.pages))
            oldest.home.remove(oldest)

    def use(self, page: Page) -> None:
        """Mark a page as the most recently used, and account for columns that were decoded from it since its last use.

        If the cache has no room for them, the page's decoded columns are dropped rather than another page evicted,
        because reading a page again costs more than decoding it.
        """
        self.pages.move_to_end(page)
        if grown := page.decoded.bytes - page.decoded_bytes:
            if self.bytes + grown > self.bytes_max:
                page.decoded = DecodedColumns()
                grown = -page.decoded_bytes
            page.decoded_bytes += grown
            self.bytes += grown

    def remove(self, page: Page) -> None:
        """Remove a page that is invalid or evicted."""
        del self.pages[page]
        self.bytes -= page.size


class PageCache:
    """The cached pages of one range."""

    def __init__(self) -> None:
        self.starts: list[bytes] = []
        """The start keys of the pages, ascending."""
        self._pages: dict[bytes, Page] = {}

    def at(self, start: bytes, end: bytes, timestamp: int) -> Page | None:
        """Return the cached page that begins at `start`, if it ends by `end` and has no version newer than
        `timestamp`.
        """
        page = self._pages.get(start)
        return page if page is not None and page.end <= end and timestamp >= page.newest else None

    def boundary(self, start: bytes, end: bytes) -> bytes:
        """Return where a new page from `start` must end: at the next cached page, or at `end`."""
        place = bisect_right(self.starts, start)
        return min(self.starts[place], end) if place < len(self.starts) else end

    def ending_at(self, start: bytes, end: bytes, timestamp: int) -> Page | None:
        """Like `at`, for a backward scan: return the page that ends at `end`, unless it begins before `start`."""
        page = self._last_before(end)
        is_usable = page is not None and start <= page.start and page.end == end and timestamp >= page.newest
        return page if is_usable else None

    def boundary_before(self, start: bytes, end: bytes) -> bytes:
        """Return where a new page that ends at `end` must begin: at the edge of a cached page, or at `start`."""
        page = self._last_before(end)
        if page is None:
            return start
        return max(start, page.end if page.end < end else page.start)

    def _last_before(self, key: bytes) -> Page | None:
        place = bisect_left(self.starts, key)
        return self._pages[self.starts[place - 1]] if place else None

    def keep(self, start: bytes, end: bytes, newest: Timestamp, rows: bytes, lru: PageLru) -> Page | None:
        """Cache the rows that a scan found in [start, end), which must be the newest versions.

        Return the new page, or None if it overlaps a cached page or does not fit in the cache.
        """
        place = bisect_left(self.starts, start)
        if place < len(self.starts) and self.starts[place] < end:
            return None
        if place and self._pages[self.starts[place - 1]].end > start:
            return None
        page = self._pages[start] = Page(start, end, newest, rows, self, lru)
        self.starts.insert(place, start)
        lru.add(page)
        return self._pages.get(start)

    def remove(self, page: Page) -> None:
        del self.starts[bisect_left(self.starts, page.start)]
        del self._pages[page.start]
        page.lru.remove(page)

    def evict_across(self, key: bytes) -> None:
        """Evict the page that has keys on both sides of `key`, so that new pages can begin and end there."""
        page = self._last_before(key)
        if page is not None and page.end > key:
            self.remove(page)

    def on_writes(self, lowest: bytes, highest: bytes) -> None:
        """Invalidate the pages from `lowest` to `highest`, after a write of many keys between them."""
        if not self.starts:
            return
        first = max(bisect_right(self.starts, lowest) - 1, 0)
        for start in self.starts[first : bisect_right(self.starts, highest)]:
            page = self._pages[start]
            if page.end > lowest:
                self.remove(page)

    def on_keys_written(self, keys: list[bytes]) -> None:
        """Invalidate the pages of the keys that were written, and no others."""
        if not self.starts:
            return
        keys = sorted(keys)
        position = 0
        while position < len(keys):
            key = keys[position]
            place = bisect_right(self.starts, key)
            # The other keys before the next page can lie only in the same page as this one.
            position = bisect_left(keys, self.starts[place]) if place < len(self.starts) else len(keys)
            if place and key < (page := self._pages[self.starts[place - 1]]).end:
                self.remove(page)
