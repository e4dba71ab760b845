"""Tests of MVCC reads, writes and garbage collection, including a comparison with a dict under random operations."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from tests.support.storage.engines import installed_disk_engines, open_engine
from tests.support.storage.versioned import migrated
from txndb.encoding.keys import data_span
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import VersionedEngine

KEY_END = b"\xff"


@pytest.fixture(params=["memory", "rocks", "sqlite", "old layout"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[VersionedEngine]:
    physical = (
        MemoryEngine() if request.param == "old layout" else open_engine(request.param, tmp_path / "db")
    )
    yield VersionedEngine(physical) if request.param == "old layout" else migrated(physical)
    physical.close()


def put(engine: VersionedEngine, key: bytes, ts: int, value: bytes | None) -> None:
    batch = WriteBatch()
    if value is None:
        mvcc.delete(batch, key, ts)
    else:
        mvcc.put(batch, key, ts, value)
    engine.write(batch)


def scan_all(engine: VersionedEngine, ts: int, **options: Any) -> tuple[list[tuple[bytes, bytes]], int]:
    """Scan all keys page by page, and return the rows and the highest version timestamp."""
    rows: list[tuple[bytes, bytes]] = []
    newest = 0
    start, end = b"", KEY_END
    while True:
        page = mvcc.scan(engine, start, end, ts, **options)
        rows += page.rows
        newest = max(newest, page.max_version_ts)
        if page.resume_key is None:
            return rows, newest
        if options.get("reverse"):
            assert page.resume_key < end
            end = page.resume_key
        else:
            assert page.resume_key > start
            start = page.resume_key


def test_a_read_sees_the_newest_version_at_or_below_its_timestamp(engine: VersionedEngine) -> None:
    put(engine, b"k", 10, b"a")
    put(engine, b"k", 20, None)
    put(engine, b"k", 30, b"c")
    assert mvcc.get(engine, b"k", 9) == (None, 0)
    assert mvcc.get(engine, b"k", 10) == (b"a", 10)
    assert mvcc.get(engine, b"k", 19) == (b"a", 10)
    assert mvcc.get(engine, b"k", 20) == (None, 20)
    assert mvcc.get(engine, b"k", 30) == mvcc.get(engine, b"k") == (b"c", 30)
    assert mvcc.get(engine, b"", TIMESTAMP_MAX) == mvcc.get(engine, b"k\x00") == (None, 0)


@pytest.mark.parametrize("value", [b"", b"\x00", b"\x00\x00x", b"\x01", b"\x93abc"])
def test_values_round_trip_and_are_never_mistaken_for_tombstones(
    engine: VersionedEngine, value: bytes
) -> None:
    put(engine, b"k", 1, value)
    assert mvcc.get(engine, b"k") == (value, 1)
    assert mvcc.scan(engine, b"", KEY_END).rows == [(b"k", value)]
    assert mvcc.scan(engine, b"", KEY_END, reverse=True).rows == [(b"k", value)]
    ((_, _, stored),) = mvcc.versions([(b"k", value)], 1)
    assert stored != mvcc.TOMBSTONE and mvcc.decode_value(stored) == value


def test_newest_timestamp_reported_by_a_scan_counts_tombstones_but_not_future_versions(
    engine: VersionedEngine,
) -> None:
    put(engine, b"a", 10, b"1")
    put(engine, b"b", 50, None)
    put(engine, b"c", 30, b"refused")
    put(engine, b"d", 90, b"later")
    for reverse in (False, True):
        page = mvcc.scan(engine, b"a", b"z", 60, reverse=reverse, predicate=lambda key, value: value == b"1")
        assert (page.rows, page.max_version_ts, page.resume_key) == ([(b"a", b"1")], 50, None)
        assert mvcc.scan(engine, b"x", b"z", 60, reverse=reverse).max_version_ts == engine.deletions.newest_ts


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_resumes_after_reaching_a_page_limit(engine: VersionedEngine, reverse: bool) -> None:
    for i in range(30):
        for version in range(1, 4):
            put(engine, b"k%02d" % i, version * 10, b"v%d" % version)
    expected = [(b"k%02d" % i, b"v2") for i in range(30)][:: -1 if reverse else 1]
    assert scan_all(engine, 25, reverse=reverse) == (expected, 20)
    for options in ({"limit": 1}, {"limit": 7}, {"bytes_max": 1}, {"bytes_max": 21}, {"examined_max": 5}):
        assert scan_all(engine, 25, reverse=reverse, **options) == (expected, 20)
    page = mvcc.scan(engine, b"", KEY_END, 25, reverse=reverse, limit=7)
    assert page.rows == expected[:7]
    page = mvcc.scan(
        engine, b"", KEY_END, 25, reverse=reverse, examined_max=10, predicate=lambda key, value: False
    )
    assert page.rows == [] and page.resume_key is not None and page.examined < 20


@pytest.mark.slow
@pytest.mark.parametrize("reverse", [False, True])
def test_scan_seeks_past_keys_with_many_versions(engine: VersionedEngine, reverse: bool) -> None:
    batch = WriteBatch()
    for i in range(5):
        for version in range(1, 2001):
            mvcc.put(batch, b"k%d" % i, version, b"%d" % version)
    engine.write(batch)
    for ts in (1, 1000, 2000, TIMESTAMP_MAX):
        page = mvcc.scan(engine, b"", KEY_END, ts, reverse=reverse)
        value = b"%d" % min(ts, 2000)
        assert page.rows == [(b"k%d" % i, value) for i in range(5)][:: -1 if reverse else 1]
        assert page.examined < 120


def test_gc_keeps_a_tombstone_while_older_versions_remain(engine: VersionedEngine) -> None:
    """Garbage collection runs in batches, and must remove a key's deletion marker (tombstone) last.

    Otherwise a read between two batches would see an older value of the deleted key.
    """
    for ts in range(1, 10):
        put(engine, b"k", ts, b"v%d" % ts)
    put(engine, b"k", 10, None)
    calls = 0
    resume: bytes | None = b""
    while resume is not None:
        batch = WriteBatch()
        page = mvcc.gc(engine, batch, resume, KEY_END, 20, rows_max=3)
        assert len(batch.ops) == page.removed <= 4
        engine.write(batch)
        assert mvcc.get(engine, b"k", 20)[0] is None
        resume = page.resume_key
        calls += 1
    assert calls > 2 and list(engine.iterate(*data_span(b"", KEY_END))) == []


def test_gc_keeps_versions_above_the_threshold_and_continues_from_its_resume_key(
    engine: VersionedEngine,
) -> None:
    for i in range(6):
        for ts in range(1, 41):
            put(engine, b"k%d" % i, ts, b"v%d" % ts)
    batch = WriteBatch()
    page = mvcc.gc(engine, batch, b"", KEY_END, 5, rows_max=8)
    assert (page.removed, page.resume_key) == (8, b"k2")
    engine.write(batch)
    batch = WriteBatch()
    page = mvcc.gc(engine, batch, b"k2", KEY_END, 5, rows_max=1000)
    assert (page.removed, page.resume_key) == (16, None)
    engine.write(batch)
    assert len(list(engine.iterate(*data_span(b"", KEY_END)))) == 6 * 36
    for i in range(6):
        assert mvcc.get(engine, b"k%d" % i, 5) == (b"v5", 5)
        assert mvcc.get(engine, b"k%d" % i, 4) == (None, 0)


def test_gc_of_wide_rows_stops_at_its_byte_limit_and_still_makes_progress(engine: VersionedEngine) -> None:
    for number in range(5):
        for ts in range(1, 5):
            put(engine, b"k%d" % number, ts, b"x" * 1000)
    removed_counts = []
    resume: bytes | None = b""
    while resume is not None:
        batch = WriteBatch()
        page = mvcc.gc(engine, batch, resume, KEY_END, 3, rows_max=1000, bytes_max=500)
        engine.write(batch)
        removed_counts.append(page.removed)
        assert len(removed_counts) <= 10
        resume = page.resume_key
    assert removed_counts == [1] * 10


class CountingEngine:
    """Wraps an engine and counts the iterators that are created."""

    def __init__(self, engine: VersionedEngine) -> None:
        self.engine, self.count = engine, 0

    def get(self, key: bytes) -> bytes | None:
        return self.engine.get(key)

    def iterate(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self.count += 1
        return self.engine.iterate(start, end, reverse=reverse)


def test_skipping_many_rows_newer_than_the_read_timestamp_creates_no_iterators(
    engine: VersionedEngine,
) -> None:
    """Skipping a row must not create a new storage iterator, which costs as much as reading fifty key-value pairs."""
    batch = WriteBatch()
    for i in range(1000):
        mvcc.put(batch, b"k%d" % i, 50, b"v")
    engine.write(batch)
    counted = CountingEngine(engine)
    assert mvcc.gc(counted, WriteBatch(), b"", KEY_END, 20, rows_max=1000).resume_key is None
    assert counted.count == 1
    with patch.object(engine.physical, "cursor", wraps=engine.physical.cursor) as cursor:
        assert mvcc.scan(engine, b"", KEY_END, 20).rows == []
        mvcc.Scanner(engine, b"", KEY_END, 20).page(b"", KEY_END)
    assert cursor.call_count == 4  # Each scan has one for the live rows and one for the history.


KEYS = st.sampled_from([b"", b"\x00", b"a", b"a\x00", b"a\x00\x01", b"a\x01", b"ab", b"b", b"b\xff", b"c"])
STAMPS = st.integers(1, 60)


class MvccMachine(RuleBasedStateMachine):
    """Runs random MVCC operations on all storage engines, and compares the results with a dict
    that maps each key to its versions.
    """

    @initialize()
    def start(self) -> None:
        self.directory = tempfile.TemporaryDirectory()
        self.engines: list[VersionedEngine] = [
            VersionedEngine(MemoryEngine()),
            *(
                migrated(open_engine(name, Path(self.directory.name, name)))
                for name in installed_disk_engines()
            ),
        ]
        self.model: dict[bytes, dict[int, bytes | None]] = {}
        self.threshold = 0

    def visible(self, key: bytes, ts: int) -> tuple[bytes | None, int]:
        versions = [version for version in self.model.get(key, {}) if version <= ts]
        return (self.model[key][max(versions)], max(versions)) if versions else (None, 0)

    @rule(
        writes=st.dictionaries(
            KEYS, st.none() | st.sampled_from([b"", b"\x00z", b"v", b"value"]), max_size=5
        ),
        ts=STAMPS,
    )
    def write(self, writes: dict[bytes, bytes | None], ts: int) -> None:
        ts += self.threshold
        for engine in self.engines:
            for key, value in writes.items():
                put(engine, key, ts, value)
        for key, value in writes.items():
            self.model.setdefault(key, {})[ts] = value

    @rule(key=KEYS, first=STAMPS, count=st.integers(9, 25))
    def write_many(self, key: bytes, first: int, count: int) -> None:
        for ts in range(self.threshold + first, self.threshold + first + count):
            for engine in self.engines:
                put(engine, key, ts, b"%d" % ts)
            self.model.setdefault(key, {})[ts] = b"%d" % ts

    @rule(key=KEYS, ts=STAMPS)
    def get(self, key: bytes, ts: int) -> None:
        for engine in self.engines:
            assert mvcc.get(engine, key, self.threshold + ts) == self.visible(key, self.threshold + ts)

    @rule(
        start=KEYS,
        end=KEYS,
        ts=STAMPS,
        reverse=st.booleans(),
        limit=st.sampled_from([1, 2, 100]),
        examined_max=st.sampled_from([1, 3, 1000]),
    )
    def scan(self, start: bytes, end: bytes, ts: int, reverse: bool, limit: int, examined_max: int) -> None:
        ts += self.threshold
        decided = {key: self.visible(key, ts) for key in sorted(self.model) if start <= key < end}
        expected = [(key, value) for key, (value, _) in decided.items() if value is not None]
        for engine in self.engines:
            rows, newest, low, high = [], 0, start, end
            while True:
                page = mvcc.scan(
                    engine, low, high, ts, limit=limit, reverse=reverse, examined_max=examined_max
                )
                assert len(page.rows) <= limit
                rows += page.rows
                newest = max(newest, page.max_version_ts)
                if page.resume_key is None:
                    break
                low, high = (low, page.resume_key) if reverse else (page.resume_key, high)
            assert rows == (expected[::-1] if reverse else expected)
            exact = max((version for _, version in decided.values()), default=0)
            assert newest in (exact, max(exact, min(ts, engine.deletions.newest_ts)))

    @rule(start=KEYS, end=KEYS, ts=STAMPS, pairs_max=st.sampled_from([1, 3, 1000]))
    def pages(self, start: bytes, end: bytes, ts: int, pairs_max: int) -> None:
        ts += self.threshold
        decided = [self.visible(key, ts) for key in sorted(self.model) if start <= key < end]
        for engine in self.engines:
            values, newest, low = [], 0, start
            while low < end:
                page = mvcc.Scanner(engine, low, end, ts).page(low, end, pairs_max)
                assert low < page.end <= end
                values.append(page.rows[5:])
                newest = max(newest, page.newest)
                low = page.end
            assert b"".join(values) == b"".join([value for value, _ in decided if value is not None])
            exact = max((version for _, version in decided), default=0)
            assert newest in (exact, max(exact, min(ts, engine.deletions.newest_ts)))

    @precondition(lambda self: any(self.model.values()))
    @rule(raised=st.integers(0, 20), rows_max=st.sampled_from([2, 5, 1000]))
    def collect(self, raised: int, rows_max: int) -> None:
        self.threshold += raised
        removed = []
        for engine in self.engines:
            resume: bytes | None = b""
            removed.append(0)
            while resume is not None:
                batch = WriteBatch()
                page = mvcc.gc(engine, batch, resume, KEY_END, self.threshold, rows_max=rows_max)
                engine.write(batch)
                removed[-1] += page.removed
                resume = page.resume_key
        assert removed[0] == removed[1]
        for key, versions in self.model.items():
            value, newest = self.visible(key, self.threshold)
            self.model[key] = {
                ts: v
                for ts, v in versions.items()
                if ts > self.threshold or (ts == newest and value is not None)
            }

    @invariant()
    def version_count_matches_model(self) -> None:
        expected = sum(len(versions) for versions in getattr(self, "model", {}).values())
        for engine in getattr(self, "engines", []):
            assert len(list(engine.iterate(*data_span(b"", KEY_END)))) == expected

    def teardown(self) -> None:
        if hasattr(self, "engines"):
            for engine in self.engines:
                engine.close()
            self.directory.cleanup()


TestMvccMachine = MvccMachine.TestCase
TestMvccMachine.settings = settings(max_examples=25, stateful_step_count=20)


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_page_ends_at_its_time_limit_even_without_matching_rows(reverse: bool) -> None:
    engine = migrated(MemoryEngine())
    batch = WriteBatch()
    for number in range(1000):
        mvcc.put(batch, b"%04d" % number, 1, b"v")
    engine.write(batch)
    start, end, pages, time_checks = b"", b"a", 0, 0

    def is_over() -> bool:
        nonlocal time_checks
        time_checks += 1
        return time_checks % 4 == 0

    while start < end:
        page = mvcc.Scanner(engine, start, end, TIMESTAMP_MAX).scan(
            start, end, reverse=reverse, predicate=lambda key, value: False, is_over=is_over
        )
        assert not page.rows and page.examined <= 4  # A filter may be slow, so each row checks the time.
        pages += 1
        if page.resume_key is None:
            break
        start, end = (start, page.resume_key) if reverse else (page.resume_key, end)
    assert pages in (250, 251)
