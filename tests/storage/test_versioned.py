"""`VersionedEngine` stores the current ("live") rows separately from their MVCC history.

This must change no result, and must make the cost of a scan independent of the size of the history.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from tests.support.storage.engines import open_engine
from tests.support.storage.versioned import migrated
from txndb.encoding.keys import KEY_MAX, LIVE, data_key, data_span, decode_data_key
from txndb.encoding.rows import join_rows
from txndb.exceptions import InternalError
from txndb.storage import deletions, mvcc, versioned
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import LIVE_VALUE_BYTES_MAX, VersionedEngine

KEYS = sorted(
    first + rest
    for first in (b"", b"a", b"b")
    for rest in (b"", b"\0", b"\0\1", b"\0\2", b"\0\xff", b"\1", b"z")
)
WIDE = b"w" * (LIVE_VALUE_BYTES_MAX + 1)


def write(engine: VersionedEngine, keys: list[bytes], ts: int, value: bytes | None) -> None:
    batch = WriteBatch()
    mvcc.write_all(batch, [(key, value) for key in keys], ts)
    engine.write(batch)


def random_batch(rng: Random, now: int) -> WriteBatch:
    """Return range deletions and versions, some of which are out of order or replace an existing version."""
    batch = WriteBatch()
    for _ in range(rng.randint(1, 4)):
        if rng.random() < 0.03:
            batch.delete_range(*data_span(*sorted(rng.sample(KEYS, 2))))
        values = (None, None, b"", b"v%d" % now, WIDE + b"%d" % now)
        writes = [(key, rng.choice(values)) for key in rng.sample(KEYS, rng.choice((1, 1, 3, 18)))]
        mvcc.write_all(batch, writes, now - rng.choice((0, 0, 1, 2, 9)))
    return batch


def check_reads(rng: Random, engine: VersionedEngine, plain: MemoryEngine, ts: int) -> None:
    """Compare the reads of `engine` with the versions in `plain`, which has received the same batches."""
    reverse = rng.random() < 0.5
    low, high = sorted(data_key(rng.choice(KEYS), ts + rng.randrange(3)) for _ in range(2))
    for span in ((low, high), data_span(b"", KEY_MAX)):
        assert list(engine.iterate(*span, reverse=reverse)) == list(plain.iterate(*span, reverse=reverse))
    assert engine.get(low) == plain.get(low)

    values: dict[bytes, bytes | None] = dict.fromkeys(KEYS)
    timestamps = dict.fromkeys(KEYS, 0)
    for engine_key, stored in reversed(list(plain.iterate(b"", b"\xff"))):
        key, version_ts = decode_data_key(engine_key)
        if version_ts <= ts:
            values[key] = mvcc.decode_value(stored) if stored else None
            timestamps[key] = version_ts
    for keys in (KEYS, rng.choices(KEYS, k=3)):
        expected = [values[key] for key in keys], max(timestamps[key] for key in keys)
        assert mvcc.get_all(engine, keys, ts, 1 << 20) == expected

    scanner = mvcc.Scanner(engine, b"", rng.choice((KEYS[-1], KEY_MAX)), ts)
    for _ in range(2):
        start, end = sorted(rng.sample(KEYS, 2))
        keys = [key for key in sorted(KEYS, reverse=reverse) if start <= key < end]
        for page in (
            scanner.scan(start, end, reverse=reverse),
            mvcc.scan(engine, start, end, ts, reverse=reverse),
        ):
            assert page.rows == [(key, values[key]) for key in keys if values[key] is not None]
            assert max(timestamps[key] for key in keys) <= page.max_version_ts <= ts
        joined = scanner.page(start, end, rng.choice((1, 3, 30)), reverse=reverse)
        covered = [key for key in KEYS if joined.start <= key < joined.end]
        assert keys[0] in covered and set(covered) <= set(keys)
        assert joined.rows == join_rows([values[key] for key in covered if values[key] is not None])
        assert max(timestamps[key] for key in covered) <= joined.newest <= ts


def check_newest_values(engine: VersionedEngine, keys: list[bytes], now: int) -> None:
    values, newest_ts = mvcc.get_all(engine, keys, now, 1 << 20)
    newest_values, bound_ts = mvcc.get_newest(engine, keys, 1 << 20, now)
    assert newest_values == values
    assert newest_ts <= bound_ts <= (now if None in values else newest_ts)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_versioned_engine_matches_a_plain_engine_across_layout_migration_restarts_and_gc(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletions, "BYTES_MAX", 5000)
    rng = Random(seed)
    plain = MemoryEngine()
    with closing(open_engine(("rocks", "memory", "sqlite")[seed % 3], tmp_path / "db")) as physical:
        engine = VersionedEngine(physical)
        for now in range(20, 140):
            if now % 16 == 0:
                physical.sync()
            if rng.random() < 0.1:
                batch = WriteBatch()
                mvcc.gc(engine, batch, rng.choice(KEYS), KEY_MAX, now - 10, rows_max=rng.choice((2, 500)))
            else:
                batch = random_batch(rng, now)
            engine.write(batch)
            plain.write(batch)
            if now > 30 and rng.random() < 0.4:
                engine.migrate(rng.randint(1, 3))
            if rng.random() < 0.1:
                engine = VersionedEngine(physical)
            check_reads(rng, engine, plain, now - rng.choice((0, 1, 2, 3, 10)))
            check_newest_values(engine, rng.choices(KEYS, k=2), now)
        assert engine.is_migrated


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_examines_only_live_rows_and_those_deleted_since_its_timestamp(reverse: bool) -> None:
    engine = migrated(MemoryEngine())
    keys = [b"%03d" % number for number in range(300)]
    for ts in range(1, 6):
        write(engine, keys, ts, b"job")
    write(engine, keys[:100] + keys[103:], 6, None)
    engine = VersionedEngine(engine.physical)
    write(engine, [b"101"], 8, None)
    for ts, count in ((7, 3), (8, 2)):
        page = mvcc.scan(engine, b"", KEY_MAX, ts, reverse=reverse)
        assert len(page.rows) == page.examined == count


def test_deletions_reach_the_history_in_key_order() -> None:
    engine = migrated(MemoryEngine())
    write(engine, KEYS, 1, b"v")
    with patch.object(engine.physical, "write") as physical_write:
        write(engine, KEYS, 2, None)
    (batch,) = physical_write.call_args.args
    history = [data_key(key, ts) for key in KEYS for ts in (2, 1)]
    assert [key for _, key, _ in batch.ops if key in history] == sorted(history)


@pytest.mark.parametrize("value", [WIDE, WIDE[1:]], ids=["in the history", "live"])
def test_page_ends_when_it_is_full(value: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mvcc, "SCAN_PAGE_BYTES_MAX", 3 * len(value))
    engine = migrated(MemoryEngine())
    write(engine, KEYS, 1, value)
    page = mvcc.Scanner(engine, b"", KEY_MAX, 1).page(b"", KEY_MAX)
    assert (page.rows, page.end) == (join_rows([value] * 3), KEYS[2] + b"\0")


def test_store_keeps_the_old_layout_until_its_migration_begins() -> None:
    physical = MemoryEngine()
    engine = VersionedEngine(physical)
    write(engine, [b"k"], 1, b"v")
    write(engine, [b"k"], 2, None)
    assert list(physical.iterate(b"", b"\xff")) == [(data_key(b"k", 2), b""), (data_key(b"k", 1), b"v")]


def test_wide_value_is_not_copied_into_the_live_row_key_space() -> None:
    engine = migrated(MemoryEngine())
    write(engine, [b"k"], 1, WIDE)
    assert [entry for _, entry in engine.physical.iterate(LIVE, KEY_MAX)] == [b""]


def test_write_batch_that_both_adds_and_deletes_mvcc_versions_is_refused() -> None:
    batch = WriteBatch()
    batch.delete(data_key(b"k", 2))
    mvcc.put(batch, b"k", 1, b"v")
    with pytest.raises(InternalError, match="both adds and removes"):
        migrated(MemoryEngine()).write(batch)


@pytest.mark.parametrize("reverse", [False, True])
def test_iterating_over_wide_rows_reads_only_a_few_pairs_for_each_one(reverse, monkeypatch):
    """Raft snapshots and size measurements yield to the event loop between pairs, so no pair may take long."""
    engine = migrated(MemoryEngine())
    write(engine, [b"%04d" % number for number in range(200)], 5, WIDE)
    read = []
    iterate = engine.physical.iterate

    def recording(*span, reverse):
        return (read.append(pair) or pair for pair in iterate(*span, reverse=reverse))

    monkeypatch.setattr(engine.physical, "iterate", recording)
    for count, _ in enumerate(engine.iterate(*data_span(b"", KEY_MAX), reverse=reverse), 1):
        assert len(read) <= 2 * count + 2
    assert count == 200


def test_rows_of_two_kilobytes_need_no_iterator_once_they_are_written_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    engine = migrated(MemoryEngine())
    with monkeypatch.context() as older_release:
        older_release.setattr(versioned, "LIVE_VALUE_BYTES_MAX", 512)
        write(engine, [b"k"], 1, b"a" * 2000)
    write(engine, [b"k"], 2, b"b" * 2000)
    with monkeypatch.context() as without_iterators:
        without_iterators.delattr(MemoryEngine, "cursor")
        write(engine, [b"k"], 3, b"c" * 2000)
        assert mvcc.get_newest(engine, [b"k"], 1 << 20, 3) == ([b"c" * 2000], 3)
    assert [mvcc.get(engine, b"k", ts) for ts in (1, 2)] == [(b"a" * 2000, 1), (b"b" * 2000, 2)]
