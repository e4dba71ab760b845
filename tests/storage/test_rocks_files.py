"""A store with many data files must not open them again for each read, or rewrite them after a restart."""

import os
from contextlib import closing

import pytest
from rocksdict import SstFileWriter

from txndb.storage.engine import WriteBatch
from txndb.storage.rocks import engine as rocks
from txndb.storage.rocks import space as rocks_space

FILES = 300


def key(file, row):
    return b"%04d/%04d" % (file, row)


def store_with_many_files(directory, row_count):
    engine = rocks.RocksEngine(str(directory / "engine"), open_files=FILES + 20)
    paths = [str(directory / f"{file}.sst") for file in range(FILES)]
    for file, path in enumerate(paths):
        writer = SstFileWriter(rocks._options(rocks.CACHE_BYTES_MIN))
        writer.open(path)
        for row in range(row_count):
            writer[key(file, row)] = os.urandom(120)
        writer.finish()
    engine._db.ingest_external_file(paths)
    return engine


def test_files_stay_open_up_to_the_limit(tmp_path):
    with closing(store_with_many_files(tmp_path, 1)) as engine:
        keys = [key(file, 0) for file in range(FILES)]
        assert all(map(engine.get, keys))
        for path in (tmp_path / "engine").glob("*.sst"):
            path.unlink()  # Only a file that is still open can now be read.
        assert all(map(engine.get, keys))


@pytest.mark.slow
def test_few_deletions_do_not_start_a_pass_over_the_store_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_space, "GARBAGE_BYTES_MIN", 1)
    with closing(store_with_many_files(tmp_path, 100)) as engine:
        batch = WriteBatch()
        for file in range(FILES):
            batch.delete(key(file, 0))
        engine.write(batch)
        engine.flush_memtables()
    with closing(rocks.RocksEngine(str(tmp_path / "engine"), open_files=FILES + 20)) as engine:
        assert not engine.needs_flush()
