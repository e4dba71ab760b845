"""An engine's erasure leaves a deleted key or value in none of its files."""

from random import Random

import pytest

from tests.support.waiting import wait_until
from txndb.exceptions import TxndbError
from txndb.storage.engine import WriteBatch
from txndb.storage.sqlite import engine as sqlite_engine
from txndb.storage.sqlite.schema import DATABASE_NAME, connect, log_path

MARK = b"qZ7vK0marked3Xw2Lp9"


def fill_and_delete(engine):
    """Write marked rows among others, in several commits, delete the marked ones, and return the others."""
    rng = Random(1)
    rows = {rng.randbytes(8) + MARK * (not n % 9): rng.randbytes(rng.choice((20, 3000))) for n in range(600)}
    for keys in (list(rows)[:300], list(rows)[300:]):
        batch = WriteBatch()
        for key in keys:
            batch.put(key, rows[key] + key)
        engine.write(batch)
        engine.flush_memtables()
    batch = WriteBatch()
    for key in rows:
        if MARK in key:
            batch.delete(key)
    engine.write(batch)
    return [(key, value + key) for key, value in sorted(rows.items()) if MARK not in key]


def erase(engine):
    def has_ended():
        engine.is_behind()
        if engine.needs_flush():
            engine.flush_memtables()
        if engine.needs_sync():
            engine.sync()
        return not engine.is_erasing()

    engine.begin_erasing()
    wait_until(has_ended)


def test_sqlite_has_no_page_with_a_deleted_row(tmp_path, monkeypatch):
    def pages():
        connection = connect(tmp_path / DATABASE_NAME)  # The file itself is enciphered, for its checksums.
        try:
            return connection.serialize("main")
        finally:
            connection.close()

    engine = sqlite_engine.SqliteEngine(str(tmp_path))
    kept = fill_and_delete(engine)
    engine.sync()
    assert MARK in pages()
    erase(engine)
    assert log_path(tmp_path / DATABASE_NAME).stat().st_size == 0
    assert MARK not in pages()
    monkeypatch.setattr(sqlite_engine, "REBUILT_BYTES_MAX", 1000)
    with pytest.raises(TxndbError, match="can be rewritten only up to"):
        engine.begin_erasing()
    engine.close()
    engine = sqlite_engine.SqliteEngine(str(tmp_path))
    assert list(engine.iterate(b"", b"\xff" * 9)) == kept
    engine.close()


@pytest.mark.slow
def test_rocksdb_has_no_file_with_a_deleted_row(tmp_path):
    rocks = pytest.importorskip("txndb.storage.rocks.engine")
    engine = rocks.RocksEngine(str(tmp_path))
    kept = fill_and_delete(engine)
    erase(engine)
    assert [path.name for path in tmp_path.iterdir() if MARK in path.read_bytes()] == []
    assert list(engine.iterate(b"", b"\xff" * 9)) == kept
    engine.close()
