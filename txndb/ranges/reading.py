"""Reads values, pages of rows and old versions from a replica's data.

It checks neither locks nor the lease, so the caller must decide whether a result may be returned.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from txndb.clock import Clock
from txndb.encoding.columns import DecodedColumns
from txndb.encoding.rows import count_rows, join_rows, rows_apart
from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.pages import Page, PageLru
from txndb.ranges.state import RangeState
from txndb.resources.limits import ANSWER_BYTES_MAX, SCAN_PAGE_BYTES_MAX, SCAN_PAGE_ROWS_MAX, SCAN_PAGE_US_MAX
from txndb.storage import history, mvcc
from txndb.storage.mvcc import PAGE_ROWS_MAX, SCAN_EXAMINED_MAX

Matcher = Callable[[bytes], bool] | mvcc.ScanReducer


class ReplicaReader:
    """Reads the state of one replica."""

    def __init__(
        self, state: RangeState, clock: Clock, compile_program: Callable[[bytes], Matcher], lru: PageLru
    ) -> None:
        self.state = state
        self.clock = clock
        self._compile = compile_program
        self._lru = lru

    def gather(self, keys: list[bytes], at: Timestamp) -> tuple[list[bytes | None], Timestamp] | None:
        """Return the values of `keys` as of `at`, and the timestamp of the newest version among them.

        Deletions below the GC threshold are no longer stored, so the timestamp is at least that (rule I1).

        Stop and return None as soon as they are too large for one response, since a thousand rows may be gigabytes.
        """
        gathered = mvcc.get_all(self.state.engine, keys, at, ANSWER_BYTES_MAX)
        return gathered and (gathered[0], Timestamp(max(gathered[1], self.state.gc_threshold)))

    def gather_newest(self, keys: list[bytes]) -> tuple[list[bytes | None], int] | None:
        """Like `gather` for the newest versions. If a key is absent, the timestamp is only an upper bound."""
        state = self.state
        gathered = mvcc.get_newest(state.engine, keys, ANSWER_BYTES_MAX, state.max_applied_ts)
        return gathered and (gathered[0], max(gathered[1], state.gc_threshold))

    def matches(self, value: bytes | None, program: bytes) -> bool:
        """Return whether a row exists and passes a filter. If the filter fails, its gateway will report the error."""
        if value is None or not program:
            return value is not None
        predicate = self._compile(program)
        try:
            return not isinstance(predicate, mvcc.ScanReducer) and predicate(value)
        except SqlError as error:  # The gateway has more time for a pattern, so the row may match there.
            return error.code == SqlState.STATEMENT_TOO_COMPLEX

    def page(self, request: api.Scan | api.SnapshotScan, at: Timestamp) -> api.Rows:
        """Return one page of a scan as of `at`, plus the first pages of its additional spans (`more`) while
        they fit.
        """
        deadline_us = self.clock.source.monotonic_us() + SCAN_PAGE_US_MAX
        walk = self._walker(request, at, deadline_us)
        page = walk(request.start, request.end)
        first = api.Rows(b"", page.rows, Timestamp(page.max_version_ts), page.resume_key or b"")
        if not request.more or (first.resume and len(first.rows) != request.limit):
            return first
        monotonic_us = self.clock.source.monotonic_us
        more: list[api.Rows] = []
        rows = first.rows
        count = 0
        size = 0
        for start, end in request.more:
            count += len(rows)
            for key, value in rows:
                size += len(key) + len(value)
            if count >= SCAN_PAGE_ROWS_MAX or size >= SCAN_PAGE_BYTES_MAX or monotonic_us() >= deadline_us:
                break
            page = walk(start, end)
            rows = page.rows
            more.append(api.Rows(b"", rows, Timestamp(page.max_version_ts), page.resume_key or b""))
        return msgspec.structs.replace(first, more=tuple(more))

    def _walker(
        self, request: api.Scan | api.SnapshotScan, at: Timestamp, deadline_us: int
    ) -> Callable[[bytes, bytes], mvcc.ScanPage]:
        """Return a function that reads a page of one of the request's spans."""
        start, end = api.bounding_span(request)
        scanner = mvcc.Scanner(self.state.engine, start, end, at, self.state.max_applied_ts)
        matches = self._compile(request.program) if request.program else None
        if isinstance(matches, mvcc.ScanReducer):
            return partial(self._reduce, matches, scanner, at, deadline_us, reverse=request.reverse)
        monotonic_us = self.clock.source.monotonic_us
        return partial(
            scanner.scan,
            limit=min(request.limit or SCAN_PAGE_ROWS_MAX, SCAN_PAGE_ROWS_MAX),
            reverse=request.reverse,
            predicate=None if matches is None else (lambda _, value: matches(value)),
            is_over=lambda: monotonic_us() >= deadline_us,
        )

    def _reduce(
        self,
        reducer: mvcc.ScanReducer,
        scanner: mvcc.Scanner,
        at: Timestamp,
        deadline_us: int,
        start: bytes,
        end: bytes,
        *,
        reverse: bool,
    ) -> mvcc.ScanPage:
        """Run a pushed-down computation, such as an aggregate, over a page of [start, end), and return its result.

        The result takes the place of the rows, as a single pair with an empty key. Rows come from the page cache where
        possible, and are added to it if they are still current.
        """
        monotonic_us = self.clock.source.monotonic_us
        take, answer = reducer.start()
        newest = Timestamp(0)
        examined = 0
        read = self._last_page if reverse else self._first_page
        while True:
            page = read(scanner, start, end, at, reducer)
            newest = max(newest, Timestamp(page.newest))
            examined += PAGE_ROWS_MAX
            try:
                if reverse:
                    end = page.start
                    size = take(join_rows(rows_apart(page.rows)[::-1]), DecodedColumns())
                else:
                    start = page.end
                    size = take(page.rows, page.decoded if isinstance(page, Page) else DecodedColumns())
            finally:
                if isinstance(page, Page):
                    self._lru.use(page)
            if start >= end:
                return mvcc.ScanPage([(b"", answer())], newest, None, examined)
            if size >= SCAN_PAGE_BYTES_MAX or examined >= SCAN_EXAMINED_MAX or monotonic_us() >= deadline_us:
                return mvcc.ScanPage([(b"", answer())], newest, end if reverse else start, examined)

    def _first_page(
        self, scanner: mvcc.Scanner, start: bytes, end: bytes, at: Timestamp, reducer: mvcc.ScanReducer
    ) -> Page | mvcc.JoinedPage:
        cache = self.state.pages
        rows_max = reducer.rows_max
        is_cacheable = rows_max == PAGE_ROWS_MAX
        if is_cacheable and (page := cache.at(start, end, at)) is not None:
            return page
        if reducer.has_fixed_spans:
            # A wider scan, such as ANALYZE's, may have left pages that this span can neither use nor replace.
            cache.evict_across(start)
            cache.evict_across(end)
        scanned = scanner.page(start, cache.boundary(start, end), rows_max)
        # The last page of an arbitrary span is not cached, or short spans would fill the cache with small pages.
        is_reusable = scanned.end < end or reducer.has_fixed_spans
        return self._keep(scanned) if is_cacheable and is_reusable else scanned

    def _last_page(
        self, scanner: mvcc.Scanner, start: bytes, end: bytes, at: Timestamp, reducer: mvcc.ScanReducer
    ) -> Page | mvcc.JoinedPage:
        cache = self.state.pages
        rows_max = reducer.rows_max
        is_cacheable = rows_max == PAGE_ROWS_MAX
        if is_cacheable and (page := cache.ending_at(start, end, at)) is not None:
            return page
        boundary = cache.boundary_before(start, end)
        scanned = scanner.page(boundary, end, rows_max, reverse=True)
        # Only a full page is cached, or each row that is appended to an index would leave a page of one row.
        is_full = scanned.start > boundary or count_rows(scanned.rows) == rows_max
        return self._keep(scanned) if is_cacheable and is_full else scanned

    def _keep(self, page: mvcc.JoinedPage) -> Page | mvcc.JoinedPage:
        """Add a page to the cache if its rows are still current, and return the cached page or else the given one."""
        if not page.is_current:
            return page
        return (
            self.state.pages.keep(page.start, page.end, Timestamp(page.newest), page.rows, self._lru) or page
        )

    def history(self, request: api.SnapshotScan, period: history.Period, end: bytes) -> api.Response:
        """Return one page of the row versions that were written in `period`, for keys below `end`.

        The read is refused if the period begins before the GC threshold, because deletions in it may already have been
        garbage-collected (S1).
        """
        if period.since < self.state.gc_threshold:
            return api.TOO_OLD
        unchanged = not period.whole and self.state.max_applied_ts <= period.since
        versions, resume, first_at, _ = (
            history.Page([], b"", request.at, 0)
            if unchanged
            else history.page(
                self.state.engine, request.start, end, request.at, period, request.limit or history.PAIRS_MAX
            )
        )
        if not resume and end != request.end:
            resume = end
        return api.Rows(
            b"",
            [],
            Timestamp(first_at),
            resume,
            versions=msgspec.msgpack.encode(versions) if versions else b"",
        )
