"""Tests of the cache of row batches ("pages") that a range keeps for pushed-down scans.

Cached scans must return the same rows as plain scans, and the cache must stay within its memory limit.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from random import Random

import pytest

from tests.support.ranges.range_script import stamp
from tests.support.ranges.writes import start_range, write
from txndb.encoding.columns import ColumnSpec, column_reader
from txndb.encoding.rows import join_rows, pack_row
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api
from txndb.ranges.pages import PageCache, PageLru
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch

KINDS = ("int", "decimal")


def _concatenating_reducer() -> tuple[mvcc.Take, Callable[[], bytes]]:
    pages: list[bytes] = []

    def take(page: bytes, decoded: object) -> int:
        pages.append(page[5:])
        return len(pages)

    return take, lambda: b"".join(pages)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_pushdown_scan_with_cached_pages_matches_a_plain_scan(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.ranges.reading.PAGE_ROWS_MAX", 4)
    rng = Random(seed)
    script = start_range()
    holder, state = script.at.leaseholder, script.at.state
    monkeypatch.setattr(
        holder._reader,
        "_compile",
        lambda program: mvcc.ScanReducer(_concatenating_reducer, 4, has_fixed_spans=seed % 2 == 1),
    )
    monkeypatch.setattr(holder._reader, "_lru", lru := PageLru(4000))
    keys = [b"k%02d" % number for number in range(40)]
    cache_hits = 0
    for now in range(1, 600):
        if rng.random() < 0.1:
            write(script, rng.choice(keys), pack_row((now,)) if rng.random() < 0.7 else None, stamp(now))
            continue
        low, high = (b"a", b"z") if rng.random() < 0.5 else sorted(rng.sample([b"a", *keys, b"z"], 2))
        at = rng.choice((TIMESTAMP_MAX, stamp(now), stamp(rng.randrange(1, now + 1))))
        reverse = rng.random() < 0.4
        plain = mvcc.scan(script.engine, low, high, at, reverse=reverse)
        timestamps = [mvcc.get(script.engine, key, at)[1] for key in keys if low <= key < high]
        found, newest = b"", 0
        while low and high:
            cache_hits += state.pages.at(low, high, at) is not None
            page = holder._reader.page(api.SnapshotScan(at, low, high, 0, reverse, b"digest"), at)
            found, newest = found + page.rows[0][1], max(newest, page.newest)
            low, high = (low, page.resume) if reverse else (page.resume, high)
        assert found == b"".join(value for _, value in plain.rows)
        assert newest >= max(timestamps, default=0)
        _check_invariants(state.pages, lru)
    assert cache_hits > 20


def _check_invariants(pages: PageCache, lru: PageLru) -> None:
    assert lru.bytes == sum(page.size for page in lru.pages) <= lru.bytes_max
    assert sorted(page.start for page in lru.pages) == pages.starts
    ends = sorted((page.start, page.end) for page in lru.pages)
    assert all(one[1] <= other[0] for one, other in itertools.pairwise(ends))


def test_fixed_span_replaces_the_pages_that_cross_its_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    script = start_range()
    reader = script.at.leaseholder._reader
    reducer = mvcc.ScanReducer(_concatenating_reducer, has_fixed_spans=True)
    monkeypatch.setattr(reader, "_compile", lambda program: reducer)
    pages = script.at.state.pages
    for start, end in ((b"a", b"c"), (b"c", b"e"), (b"e", b"g")):
        pages.keep(start, end, stamp(1), join_rows([]), PageLru())
    reader.page(api.SnapshotScan(stamp(2), b"b", b"d", 0, reverse=False, program=b"digest"), stamp(2))
    assert pages.starts == [b"b", b"e"]


def test_least_recently_used_page_is_evicted_first() -> None:
    pages, lru = PageCache(), PageLru(3600)
    for number in range(5):
        pages.keep(b"%d" % number, b"%d" % (number + 1), Timestamp(1), b"r" * 500, lru)
        first = pages.at(b"0", b"9", 1)
        assert first is not None
        lru.use(first)
    assert pages.starts == [b"0", b"3", b"4"]


def test_decoded_columns_are_dropped_when_they_exceed_the_cache_size() -> None:
    pages, lru = PageCache(), PageLru(3000)
    page = pages.keep(b"a", b"b", Timestamp(1), join_rows([pack_row((n, f"{n}.0")) for n in range(40)]), lru)
    assert page is not None
    column_reader([ColumnSpec(0, "int", None)], KINDS)(page.rows, page.decoded)
    lru.use(page)
    assert page.decoded.columns and lru.bytes == page.size > 2000
    assert column_reader([ColumnSpec(1, "decimal", None)], KINDS)(page.rows, page.decoded) == [
        tuple(range(40))
    ]
    lru.use(page)
    assert not page.decoded.columns and lru.bytes == page.size < 1000


def test_commit_of_many_scattered_rows_invalidates_only_the_cached_pages_that_contain_them() -> None:
    state, lru = start_range().at.state, PageLru()
    starts = [b"k%03d" % number for number in range(300)]
    for start in starts:
        state.pages.keep(start, start + b"5", stamp(1), b"", lru)
    inside = [start + rest for start in starts[::3] for rest in (b"4", b"")]
    between = [start + b"5" for start in starts]
    state.write_versions(WriteBatch(), [(key, b"v") for key in [*between, *inside, b"b"]], stamp(2))
    assert state.pages.starts == [start for start in starts if start not in inside]


def test_scan_during_concurrent_writes_caches_only_the_unchanged_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("txndb.ranges.reading.PAGE_ROWS_MAX", 2)
    script = start_range()
    reader = script.at.leaseholder._reader
    monkeypatch.setattr(reader, "_compile", lambda program: mvcc.ScanReducer(_concatenating_reducer, 2))
    for number in range(8):
        write(script, b"k%d" % number, b"%d" % number, stamp(1))
    write(script, b"k2", b"x", stamp(3))
    write(script, b"k5", None, stamp(3))
    page = reader.page(api.SnapshotScan(stamp(2), b"a", b"z", 0, False, b"digest"), stamp(2))
    assert page.rows == [(b"", b"01234567")]
    assert script.at.state.pages.starts == [b"a", b"k5\0"]
