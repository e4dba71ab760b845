"""Engines ingest sorted files, and row versions that arrive in files are stored as batches store them (rule Z6)."""

import shutil
import time
from random import Random

import pytest

from tests.support.storage.engines import open_engine
from tests.support.storage.versioned import migrated
from txndb.encoding.keys import (
    DATA,
    KEY_MAX,
    LIVE,
    TRANSIENT_INDEX_ID,
    data_key,
    data_span,
    encode_int,
    table_prefix,
)
from txndb.sim.machine.engine import EngineStore
from txndb.storage import extent_map as extents
from txndb.storage import version_files
from txndb.storage.deletions import BYTES_MAX, RecentDeletions
from txndb.storage.engine import WriteBatch
from txndb.storage.extents import garbage as extent_garbage
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import LIVE_END, LIVE_VALUE_BYTES_MAX, VersionedEngine, timestamp_of
from txndb.storage.views import ChangedVersions

PAIRS = [(b"b", b"1"), (b"d", b"")]
ALL = data_span(b"", KEY_MAX)


@pytest.fixture(params=["rocks", "simulated"])
def engine(request, tmp_path):
    if request.param != "simulated":
        made = open_engine(request.param, tmp_path / "db")
    else:
        made = EngineStore(MemoryEngine, Random(1)).open(flush_bytes=1 << 30)
    yield made
    made.close()


def put(engine, pairs):
    batch = WriteBatch()
    for key, value in pairs:
        batch.put(key, value)
    engine.write(batch)


def ingest_after_flush(engine, files):
    deadline_s = time.monotonic() + 30
    while not engine.ingest(files):
        assert time.monotonic() < deadline_s
        if engine.needs_flush():
            engine.flush_memtables()


def test_files_are_ingested_beside_unflushed_writes_and_hidden_from_open_iterators(engine):
    put(engine, [(b"a", b"0"), (b"e", b"0")])
    before = engine.iterate(b"", b"z")
    assert engine.ingest([engine.new_file().write(PAIRS), engine.new_file().write([(b"f", b"2")])])
    assert list(engine.iterate(b"b", b"z")) == [*PAIRS, (b"e", b"0"), (b"f", b"2")]
    assert [key for key, _ in before] == [b"a", b"e"]


@pytest.mark.parametrize("op", [("put", b"c", b"0"), ("delete", b"d"), ("delete_range", b"a", b"z")])
def test_file_among_unflushed_writes_is_refused_until_the_owner_has_flushed(engine, op):
    batch = WriteBatch()
    getattr(batch, op[0])(*op[1:])
    engine.write(batch)
    files = [engine.new_file().write(PAIRS), engine.new_file().write([(b"zz", b"2")])]
    assert not engine.needs_flush()
    assert not engine.ingest(files) and engine.needs_flush() and engine.get(b"zz") is None
    ingest_after_flush(engine, files)
    assert (engine.get(b"b"), engine.get(b"d"), engine.needs_flush()) == (b"1", b"", False)


def test_unsorted_pairs_make_no_file(engine):
    with pytest.raises(OSError, match="ascending"):
        engine.new_file().write(reversed(PAIRS))


def test_rocksdb_keeps_its_log_file_and_a_crash_keeps_only_ingested_files(tmp_path):
    engine = open_engine("rocks", tmp_path / "db")
    put(engine, [(b"c", b"0")])
    logs = list((tmp_path / "db").glob("*.log"))
    assert not engine.ingest([engine.new_file().write(PAIRS)])
    assert engine.ingest([engine.new_file().write([(b"x", b"1")])])
    assert list((tmp_path / "db").glob("*.log")) == logs
    shutil.copytree(tmp_path / "db", tmp_path / "crashed", ignore=shutil.ignore_patterns("LOCK"))
    engine.close()
    assert len(list((tmp_path / "crashed").glob("*.incoming"))) == 1
    restarted = open_engine("rocks", tmp_path / "crashed")
    assert list(restarted.iterate(b"", b"z")) == [(b"c", b"0"), (b"x", b"1")]
    assert not list((tmp_path / "crashed").glob("*.incoming"))
    restarted.close()


def random_versions(rng):
    keys = {b"k" + bytes(rng.choices(b"\0\1ab\xff", k=rng.randint(0, 4))) for _ in range(60)}
    values = (b"", b"v", b"v" * 60, b"w" * (LIVE_VALUE_BYTES_MAX + 1))
    versions = {
        data_key(key, ts): rng.choices(values, (2, 3, 6, 1))[0]
        for key in keys
        for ts in rng.sample(range(1, 100), rng.choice((1, 1, 1, 2, 12)))
    }
    versions[data_key(table_prefix(7) + encode_int(TRANSIENT_INDEX_ID) + b"image", 50)] = b"v"
    return sorted(versions.items())


def load(engine, rng, versions):
    """Store the versions in random pieces: as files, as batches, or as batches after an attempt has been given up."""
    previous_key = b""
    while versions:
        piece = versions[: rng.randint(1, 40)]
        versions = versions[len(piece) :]
        way = rng.choice(("files", "files", "files", "batches", "given up"))
        if way != "batches":
            blocks = [version_files.encode_pairs(piece[at : at + 5]) for at in range(0, len(piece), 5)]
            built = version_files.build(blocks, previous_key, engine.new_file(), engine.new_file())
            engine.write(engine.expect(built.versions))
            for block in built.blocks:
                put(engine.physical, version_files.decode_pairs(block))
        if way != "files":
            put(engine, piece)
        elif built.files:
            ingest_after_flush(engine.physical, built.files)
        previous_key = piece[-1][0]


def garbage_of(engine, threshold):
    return {key for found in extent_garbage.walk(engine, *ALL, threshold, 1_000) for key in found.versions}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["rocks", "simulated", "sqlite"], indirect=True)
@pytest.mark.parametrize("seed", range(30))
def test_z6_versions_in_files_are_stored_and_found_like_those_in_batches(engine, seed, monkeypatch):
    monkeypatch.setattr(version_files, "FILE_BYTES", 500)
    monkeypatch.setattr(extents, "EXTENT_BYTES", 300)
    rng = Random(seed)
    versions = random_versions(rng)
    plain = migrated(MemoryEngine())
    put(plain, versions)
    loaded = migrated(engine)
    loaded.extents.begin_storing()
    load(loaded, rng, versions)

    assert list(engine.iterate(DATA, LIVE_END)) == list(plain.physical.iterate(DATA, LIVE_END))
    expected_garbage = garbage_of(plain, 70)
    for store in (VersionedEngine(engine), loaded):
        assert store.deletions.newest_ts >= deleted_ts(versions)
        for since in range(0, 100, 7):
            listed = store.deletions.since(since, LIVE, LIVE_END)
            assert listed is None or set(listed) >= {key for key, ts in deleted_keys(versions) if ts > since}
            changed = set(ChangedVersions(store, since).iterate(*ALL))
            assert changed >= {pair for pair in versions if timestamp_of(pair[0][-8:]) > since}
        assert garbage_of(store, 70) == expected_garbage


def deleted_keys(versions):
    newest = {key[:-8]: (key, value) for key, value in reversed(versions)}
    return [(LIVE + key[1:-8], timestamp_of(key[-8:])) for key, value in newest.values() if not value]


def deleted_ts(versions):
    return max(ts for _, ts in deleted_keys(versions))


def test_extents_of_ingested_versions_need_no_scan(monkeypatch):
    monkeypatch.setattr(version_files, "FILE_BYTES", 500)
    monkeypatch.setattr(extents, "EXTENT_BYTES", 300)
    versions = [(data_key(b"k%03d" % number, 10), b"v" * 20) for number in range(200)]
    engine = migrated(MemoryEngine())
    built = version_files.build(
        [version_files.encode_pairs(versions)], b"", engine.new_file(), engine.new_file()
    )
    engine.write(engine.expect(built.versions))
    engine.extents.within(*ALL)
    assert engine.extents.measured_bytes(*ALL) == sum(len(key + value) for key, value in versions)
    assert sum(extent.summary.row_count for extent in engine.extents) == 200


def test_forgetting_older_deletions_does_not_claim_that_ingested_ones_are_listed():
    deletions = RecentDeletions(0)
    deletions.add([b"a" * (BYTES_MAX // 2)], 10)
    deletions.add_unlisted(20)
    deletions.add([b"b" * (BYTES_MAX // 2)], 30)
    assert deletions.since(15, b"", b"z") is None
