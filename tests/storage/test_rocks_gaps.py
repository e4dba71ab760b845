"""Cursors read correctly across runs of deleted keys ("gaps"), and the RocksDB engine lets later reads skip them."""

from __future__ import annotations

from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.rocks.cursor import GAP_ENTRIES_MIN
from txndb.storage.rocks.engine import FLUSH_GAPS, RocksEngine


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_rocksdb_cursor_matches_the_memory_engine_across_deleted_and_overwritten_keys(
    seed: int, tmp_path: Path
) -> None:
    rng = Random(seed)
    keys = [b"%04d" % number for number in range(1500)]
    model = MemoryEngine()
    with closing(RocksEngine(str(tmp_path / "db"))) as engine:
        for turn in range(60):
            batch = WriteBatch()
            first = rng.randrange(len(keys))
            for key in keys[first : first + 3 * GAP_ENTRIES_MIN]:
                batch.delete(key)
            for key in rng.sample(keys, 2) * rng.choice((1, 2 * GAP_ENTRIES_MIN)):
                batch.put(key, b"%d" % turn)
            engine.write(batch)
            model.write(batch)
            if rng.random() < 0.1:
                engine.flush_memtables()
            if rng.random() < 0.3:
                wanted = sorted(rng.choices(keys, k=500))
                assert list(engine.get_all(wanted)) == list(model.get_all(wanted))
            cursor = engine.cursor(keys[-1])
            for _ in range(3):
                start, end = sorted(rng.sample(keys, 2))
                reverse = rng.random() < 0.5
                pairs = islice(cursor.iterate(start, end, reverse=reverse), 3)
                assert list(pairs) == list(model.iterate(start, end, reverse=reverse))[:3]
                assert cursor.seek(end) == model.cursor(keys[-1]).seek(end)
                for low, count in ((start, 2), (start, 1), (rng.choice(keys), 50)):
                    assert cursor.read(low, end, count) == model.cursor(keys[-1]).read(low, end, count)
        del cursor, pairs  # An iterator keeps the directory locked.
    with closing(RocksEngine(str(tmp_path / "db"))) as engine:
        assert list(engine.iterate(b"", b"z")) == list(model.iterate(b"", b"z"))


@pytest.mark.slow
@pytest.mark.parametrize("reverse", [False, True])
def test_runs_of_tombstones_are_scanned_only_once_and_trigger_an_early_memtable_flush(
    reverse: bool, tmp_path: Path
) -> None:
    batch = WriteBatch()
    for gap in range(FLUSH_GAPS):
        batch.put(b"%03d" % gap, b"v")
        for number in range(2 * GAP_ENTRIES_MIN):
            batch.delete(b"%03d/%03d" % (gap, number))
    with closing(RocksEngine(str(tmp_path / "db"))) as engine:
        engine.write(batch)
        assert not engine.needs_flush()
        with patch.object(engine, "cross_gap", wraps=engine.cross_gap) as cross_gap:
            for _ in range(2):
                assert len(list(engine.cursor(b"z").iterate(b"", b"z", reverse=reverse))) == FLUSH_GAPS
        assert cross_gap.call_count == FLUSH_GAPS
        assert engine.needs_flush()
        engine.flush_memtables()
        assert not engine.needs_flush()


def test_backward_scan_does_not_read_tombstones_below_its_span(tmp_path: Path) -> None:
    batch = WriteBatch()
    batch.put(b"b1", b"v")
    for number in range(2 * GAP_ENTRIES_MIN):
        batch.delete(b"a%03d" % number)
    with closing(RocksEngine(str(tmp_path / "db"))) as engine, patch.object(engine, "cross_gap") as cross_gap:
        engine.write(batch)
        assert list(engine.cursor(b"c").iterate(b"b", b"c", reverse=True)) == [(b"b1", b"v")]
        cross_gap.assert_not_called()
