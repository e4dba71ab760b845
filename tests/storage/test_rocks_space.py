"""The directory of an otherwise idle RocksDB engine shrinks after its data is deleted."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

from tests.support.waiting import wait_until
from txndb.storage.engine import WriteBatch
from txndb.storage.rocks import RocksEngine
from txndb.storage.rocks_space import GARBAGE_BYTES_MIN

DATA_BYTES = 3 * GARBAGE_BYTES_MIN // 2


def load_and_delete(path: Path, value_bytes: int, *, as_span: bool) -> RocksEngine:
    rng = Random(1)
    load, deletion = WriteBatch(), WriteBatch()
    load.put(b"kept", b"v")
    for number in range(DATA_BYTES // value_bytes):
        load.put(b"%06d" % number, rng.randbytes(value_bytes))
        deletion.delete(b"%06d" % number)
    if as_span:
        deletion = WriteBatch()
        deletion.delete_range(b"0", b"9")
    with closing(RocksEngine(str(path))) as engine:
        engine.write(load)
    engine = RocksEngine(str(path))
    assert engine.disk_bytes() > 0.9 * DATA_BYTES and not engine.needs_flush()
    engine.write(deletion)
    return engine


def test_space_of_deleted_rows_records_and_spans_is_returned(tmp_path: Path) -> None:
    """The cases run together, because RocksDB measures the age of its files on the real clock."""
    load_and_delete(tmp_path / "restarted", 1000, as_span=False).close()
    engines = [
        load_and_delete(tmp_path / "rows", 1000, as_span=False),
        load_and_delete(tmp_path / "records", 500_000, as_span=False),
        load_and_delete(tmp_path / "span", 1000, as_span=True),
        RocksEngine(str(tmp_path / "restarted")),
    ]

    def has_shrunk() -> bool:
        for engine in engines:  # This is what a node does in each tick.
            engine.is_behind()
            if engine.needs_flush():
                engine.flush_memtables()
        return sum(path.stat().st_size for path in tmp_path.rglob("*")) < DATA_BYTES // 4

    with ExitStack() as stack:
        for engine in engines:
            stack.callback(engine.close)
        wait_until(has_shrunk)
        for engine in engines:
            assert list(engine.iterate(b"", b"z")) == [(b"kept", b"v")]
