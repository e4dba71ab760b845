"""A store knows where it has changed (rule Z4). That must save work, and change no result."""

from itertools import pairwise
from random import Random

import pytest

from tests.support.storage.versioned import migrated
from txndb.encoding.keys import (
    DATA,
    KEY_MAX,
    TRANSIENT_INDEX_ID,
    data_key,
    data_span,
    encode_int,
    table_prefix,
)
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.storage import extent_map as extents
from txndb.storage import history, mvcc, recent_changes
from txndb.storage.engine import WriteBatch
from txndb.storage.extents import garbage as extent_garbage
from txndb.storage.extents import sizes as extent_sizes
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import DATA_END, LIVE_VALUE_BYTES_MAX, VersionedEngine

KEYS = sorted(
    first + rest
    for first in (b"a", b"b", b"c", b"d")
    for rest in (b"", b"\0", b"\0\1", b"\0\xff", b"\1", b"z")
)
TRANSIENT = table_prefix(7) + encode_int(TRANSIENT_INDEX_ID)
WIDE = b"w" * (LIVE_VALUE_BYTES_MAX + 1)
ALL = data_span(b"", KEY_MAX)


class CountingEngine(MemoryEngine):
    """Counts the pairs that scans yield."""

    pair_count = 0

    def iterate(self, start, end, *, reverse=False):
        for pair in super().iterate(start, end, reverse=reverse):
            self.pair_count += 1
            yield pair


def write(engine, keys, ts, value):
    batch = WriteBatch()
    mvcc.write_all(batch, [(key, value) for key in keys], ts)
    engine.write(batch)


def measure(engine, usual_bytes, span=ALL):
    for _ in extent_sizes.measure(engine, *span, usual_bytes):
        pass


def remove(engine, garbage):
    batch = WriteBatch()
    for key in garbage.versions:
        batch.delete(key)
    engine.extents.on_removed(garbage.versions, garbage.size_bytes)
    engine.write(batch)


def collection(engine, threshold, rows_max=1_000):
    """Collect garbage as a leader does, and yield between the steps."""
    for garbage in extent_garbage.walk(engine, *ALL, threshold, rows_max):
        remove(engine, garbage)
        yield True


def changes(engine, since, pairs_max):
    found = []
    start, first_at = b"\0", TIMESTAMP_MAX
    while start:
        period = history.Period(since, False, first_at)
        versions, start, first_at, _ = history.page(engine, start, KEY_MAX, TIMESTAMP_MAX, period, pairs_max)
        found += versions
    return found


def random_batch(rng, now):
    batch = WriteBatch()
    if rng.random() < 0.03:
        batch.delete_range(*data_span(*sorted(rng.sample(KEYS, 2))))
    for _ in range(rng.randint(1, 2)):
        values = (None, b"v%d" % now, b"v" * 50, WIDE)
        writes = [(key, rng.choice(values)) for key in rng.sample(KEYS, rng.choice((1, 1, 1, 2, 9)))]
        if rng.random() < 0.1:
            writes.append((TRANSIENT + b"%d" % rng.randrange(10**9), b"image"))
        if rng.random() < 0.3:
            writes.append((b"e%04d" % now, b"appended" * 20))
        mvcc.write_all(batch, writes, now - rng.choice((0, 0, 1, 4)))
    return batch


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_z4_extents_change_no_result_across_writes_divisions_collections_and_restarts(seed, monkeypatch):
    monkeypatch.setattr(extents, "EXTENT_BYTES", 400)
    monkeypatch.setattr(extents, "ROUNDING_TS", 3)
    monkeypatch.setattr(extents, "LISTED_BYTES_MAX", 3_000)
    monkeypatch.setattr(recent_changes, "KEYS_MAX", 6)
    monkeypatch.setattr(extent_sizes, "STEP_PAIRS", 5)
    rng = Random(seed)
    physical = MemoryEngine()
    engine = VersionedEngine(physical)
    steps = iter(())
    for now in range(20, 220):
        engine.write(random_batch(rng, now))
        if now > 30:
            engine.migrate(3)
        if rng.random() < 0.2:
            measure(
                engine,
                rng.choice((100, 400, 9_000)),
                data_span(*sorted(rng.sample([b"", *KEYS, KEY_MAX], 2))),
            )
        if not next(steps, False):
            steps = collection(engine, now - 10, rows_max=2)
        if now > 50 and not engine.extents.is_stored:
            engine.extents.begin_storing()
        if rng.random() < 0.05:
            engine = VersionedEngine(physical)
            engine.extents.assume_written_before(now)
            steps = iter(())

        since = now - rng.choice((0, 1, 2, 5, 9))
        everything = changes(engine, -1, 1_000)
        assert changes(engine, since, rng.choice((1, 3, 1_000))) == [
            one for one in everything if one[1] > since
        ]
        assert len(everything) == len(list(engine.iterate(*ALL)))
        assert engine.extents.listed_bytes == sum(extent.changes.size_bytes for extent in engine.extents)
        assert all(left.end == right.start for left, right in pairwise(engine.extents))
        if now % 20 == 0:
            list(collection(engine, now - 10))
            assert not mvcc.gc(engine, WriteBatch(), b"", KEY_MAX, now - 10, rows_max=9).removed
    assert len(list(engine.extents)) > 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_extents_count_their_rows_exactly_while_the_store_is_open(seed, monkeypatch):
    monkeypatch.setattr(extents, "EXTENT_BYTES", 400)
    rng = Random(seed)
    engine = migrated(MemoryEngine())
    low, high = data_span(b"a", b"f")
    for now in range(20, 220):
        engine.write(random_batch(rng, now))
        measure(engine, rng.choice((100, 400, 9_000)), (low, high))
        if now % 20 == 0:
            list(collection(engine, now - 10))
        newest = {key[:-8]: value for key, value in engine.iterate(low, high, reverse=True)}
        counted = sum(extent.summary.row_count for extent in engine.extents.overlapping(low, high))
        assert counted == sum(map(bool, newest.values()))


def row_keys(numbers):
    return [b"k%06d" % number for number in numbers]


@pytest.fixture(params=[b"narrow" * 20, WIDE], ids=["narrow", "wide"])
def loaded(request, monkeypatch):
    """A restarted store with 40 extents of 50 rows, which were loaded in key order at timestamp 10."""
    monkeypatch.setattr(extents, "EXTENT_BYTES", 50 * len(data_key(b"k000000", 10) + request.param))
    monkeypatch.setattr(extents, "jittered", lambda limit, start: limit)
    monkeypatch.setattr(extents, "ROUNDING_TS", 5)
    engine = migrated(CountingEngine())
    engine.extents.begin_storing()
    for first in range(0, 2_000, 50):
        write(engine, row_keys(range(first, first + 50)), 10, request.param)
    restarted = VersionedEngine(engine.physical)
    restarted.physical.pair_count = 0
    return restarted


def test_z4_loaded_rows_are_never_read_for_their_size_or_for_garbage(loaded):
    measure(loaded, extents.EXTENT_BYTES, (DATA, DATA_END))
    list(collection(loaded, 100))
    assert (len(list(loaded.extents)), loaded.physical.pair_count) == (41, 0)
    measure(loaded, extents.EXTENT_BYTES)
    assert loaded.extents.measured_bytes(*ALL) == sum(len(key + value) for key, value in loaded.iterate(*ALL))


def test_z4_load_before_another_table_is_not_read_for_its_size_either(loaded):
    value = b"v" * (extents.EXTENT_BYTES // 50)
    for first in range(0, 1_000, 25):
        write(loaded, [b"a" + key for key in row_keys(range(first, first + 25))], 20, value)
    loaded.physical.pair_count = 0
    measure(loaded, extents.EXTENT_BYTES, (DATA, DATA_END))
    assert loaded.physical.pair_count < 200
    assert loaded.extents.measured_bytes(DATA, DATA_END) == sum(
        len(key + value) for key, value in loaded.iterate(*ALL)
    )


def test_z4_collecting_a_few_versions_reads_at_most_their_extents_and_only_once(loaded):
    write(loaded, row_keys([70, 1_500]), 30, b"new")
    loaded.extents.within(*ALL)
    loaded.physical.pair_count = 0
    list(collection(loaded, 29))
    assert loaded.physical.pair_count == 0
    list(collection(loaded, 30))
    is_wide = extents.EXTENT_BYTES > 50 * LIVE_VALUE_BYTES_MAX
    assert loaded.physical.pair_count <= (110 if is_wide else 5)
    assert len(list(loaded.iterate(*ALL))) == 2_000
    assert all(extent.summary.due_ts == TIMESTAMP_MAX for extent in loaded.extents)


def test_z4_changes_are_found_without_a_scan_and_after_a_restart_in_their_extents(loaded):
    keys = row_keys([70, 1_500])
    write(loaded, keys, 30, None)
    loaded.physical.pair_count = 0
    assert changes(loaded, 20, 1_000) == [(key, 30, None) for key in keys]
    assert loaded.physical.pair_count == 0
    restarted = VersionedEngine(loaded.physical)
    loaded.physical.pair_count = 0
    assert changes(restarted, 20, 1_000) == [(key, 30, None) for key in keys]
    assert loaded.physical.pair_count <= 2 * 2 * 51


def test_z4_map_is_not_stored_until_storing_begins():
    engine = migrated(MemoryEngine())
    write(engine, KEYS, 10, b"v")
    older_release = WriteBatch()
    mvcc.delete(older_release, b"x", 90)
    engine.physical.write(older_release)
    assert changes(VersionedEngine(engine.physical), 80, 1_000) == [(b"x", 90, None)]


def test_size_of_a_key_with_many_versions_is_measured_in_bounded_steps(monkeypatch):
    monkeypatch.setattr(extent_sizes, "STEP_PAIRS", 10)
    engine = migrated(CountingEngine())
    for ts in range(1, 201):
        write(engine, [b"hot"], ts, b"v")
    engine.physical.pair_count = 0
    counts = [engine.physical.pair_count for _ in extent_sizes.measure(engine, *ALL, 1_000)]
    assert max(later - earlier for earlier, later in pairwise([0, *counts])) <= 15
    assert sum(extent.summary.old_bytes for extent in engine.extents.within(*ALL)) == 199 * 15


def test_z4_walk_stays_in_its_span_although_extents_are_merged_across_its_end():
    engine = migrated(MemoryEngine())
    for ts in (10, 20):
        write(engine, [b"a", b"b", b"c"], ts, b"v")
    low, high = data_span(b"", b"c")
    engine.extents.divide(data_span(b"b", b"c")[0])
    steps = extent_garbage.walk(engine, low, high, 20, 1_000)
    found = next(steps).versions
    engine.extents.merge_with_next(engine.extents.within(low, high)[-1])
    found += [key for garbage in steps for key in garbage.versions]
    assert found == [data_key(b"a", 10), data_key(b"b", 10)]
