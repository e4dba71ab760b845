"""Tests of what only the SQLite engine has: its layers, its lazy range deletions, its log and its page checks."""

import os
import shutil
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import islice
from random import Random

import apsw
import apsw.bestpractice
import pytest

from tests.support.storage.engines import write
from txndb.exceptions import CorruptionError, StoreError
from txndb.storage.memory import MemoryEngine
from txndb.storage.sqlite import engine as sqlite
from txndb.storage.sqlite import writer as sqlite_writer
from txndb.storage.sqlite.engine import SqliteEngine
from txndb.storage.sqlite.schema import DATABASE_NAME, INLINE_BYTES_MAX, PAGE_BYTES, connect, log_path
from txndb.storage.sqlite.snapshots import Snapshot

ALL = (b"", b"\xff" * 9)
MB = 1024 * 1024


@pytest.fixture
def engine(tmp_path):
    with closing(SqliteEngine(str(tmp_path / "db"))) as opened:
        yield opened


@pytest.fixture
def small_purges(monkeypatch):
    """Make each commit purge only a few of the deleted rows."""
    monkeypatch.setattr(sqlite_writer, "PURGE_S", 0)
    monkeypatch.setattr(sqlite_writer, "PURGE_STEP_ROWS", 5)


def key_of(number):
    return b"%06d" % number


def load(engine, count, value_bytes=100):
    write(engine, *(("put", key_of(number), b"v" * value_bytes) for number in range(count)))
    engine.sync()


def settle(engine):
    """Sync for as long as the engine asks for it, as a node does."""
    for _ in range(1000):
        if not engine.needs_sync():
            return
        engine.sync()
    pytest.fail("the engine never stops asking for a sync")


@contextmanager
def stalled_sync(engine):
    """Let a sync in another thread wait for the disk during the block. A sync in this thread would never end."""
    has_begun = threading.Event()
    may_end = threading.Event()

    def stall(_descriptor):
        has_begun.set()
        assert may_end.wait(60)

    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(1) as worker:
        patch.setattr(sqlite_writer, "sync_data", stall)
        write(engine, ("delete", b"never written"))
        syncing = worker.submit(engine.sync)
        try:
            assert has_begun.wait(60)
            yield
        finally:
            may_end.set()
        syncing.result()


class Comparison:
    """Applies the same random operations to a SQLite engine and to an engine in memory."""

    def __init__(self, engine, rng):
        self.engine = engine
        self.model = MemoryEngine()
        self.rng = rng
        self.iterators = []

    def key(self):
        return self.rng.choice([b"", b"\0", b"\xff\xfe"]) + self.rng.randbytes(1) * self.rng.randrange(3)

    def op(self):
        (name,) = self.rng.choices(["put", "delete", "delete_range"], [80, 18, 2])
        if name == "put":
            return (
                name,
                self.key(),
                self.rng.randbytes(self.rng.choice([0, 1, 50, INLINE_BYTES_MAX - 2, 9000])),
            )
        return (name, self.key()) if name == "delete" else (name, self.key(), self.key())

    def write_and_read(self):
        ops = [self.op() for _ in range(self.rng.randrange(40))]
        write(self.engine, *ops)
        write(self.model, *ops)
        start, end = self.key(), self.key()
        reverse = self.rng.random() < 0.5
        expected = list(self.model.iterate(start, end, reverse=reverse))
        iterator = self.engine.iterate(start, end, reverse=reverse)
        begun = self.rng.choice([0, 3, 20])
        assert list(islice(iterator, begun)) == expected[:begun]
        self.iterators.append((iterator, expected[begun:]))
        keys = [self.key() for _ in range(self.rng.randrange(12))]
        assert list(self.engine.get_all(keys)) == list(self.model.get_all(keys))
        cursor = self.engine.cursor(end)
        for key in sorted(keys) + keys:
            assert (found := cursor.seek(key)) == self.model.cursor(end).seek(key)
            assert found == end or cursor.value() == self.model.get(found)
        assert cursor.read(start, end, 11) == self.model.cursor(end).read(start, end, 11)
        assert list(cursor.iterate(start, end, reverse=reverse)) == expected

    def finish_iterators(self):
        while self.iterators:
            iterator, expected = self.iterators.pop()
            assert list(iterator) == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_reads_match_the_memory_engine_during_commits_purges_and_restarts(tmp_path, small_purges, seed):
    rng = Random(seed)
    comparison = Comparison(SqliteEngine(str(tmp_path)), rng)
    for _ in range(60):
        comparison.write_and_read()
        if rng.random() < 0.4:
            with stalled_sync(comparison.engine):
                comparison.write_and_read()
        if rng.random() < 0.2:
            comparison.finish_iterators()
            if rng.random() < 0.4:
                comparison.engine.close()
                comparison.engine = SqliteEngine(str(tmp_path))
    comparison.finish_iterators()
    settle(comparison.engine)
    assert list(comparison.engine.iterate(*ALL)) == list(comparison.model.iterate(*ALL))
    comparison.engine.close()
    with closing(connect(tmp_path / DATABASE_NAME)) as connection:
        assert connection.pragma("integrity_check") == "ok"
        large_keys = connection.execute("SELECT key FROM large_values ORDER BY key").fetchall()
        assert (
            large_keys
            == connection.execute("SELECT key FROM pairs WHERE value IS NULL ORDER BY key").fetchall()
        )


def test_writes_go_on_during_a_stalled_sync_and_the_engine_reports_that_it_is_behind(engine):
    with stalled_sync(engine):
        assert not engine.is_behind()
        write(engine, ("put", b"a", bytes(sqlite.BEHIND_BYTES)))
        assert engine.is_behind() and engine.get(b"a") == bytes(sqlite.BEHIND_BYTES)
    settle(engine)
    assert not engine.is_behind()


def test_memtable_stays_bounded_if_the_owner_never_syncs(engine, monkeypatch):
    monkeypatch.setattr(sqlite, "FORCED_SYNC_BYTES", MB)
    monkeypatch.setattr(sqlite, "BEHIND_BYTES", MB + 200_000)
    for number in range(30):
        write(engine, ("put", key_of(number), bytes(100_000)))
        assert not engine.is_behind()


def test_p1_failed_sync_is_never_retried(engine, monkeypatch):
    def fail(_descriptor):
        raise OSError(5, "Input/output error")

    write(engine, ("put", b"a", b"1"))
    with monkeypatch.context() as patch, pytest.raises(StoreError, match=r"a sync of .* Input/output error"):
        patch.setattr(sqlite_writer, "sync_data", fail)
        engine.sync()
    for call in (engine.sync, lambda: write(engine, ("put", b"b", b"2"))):
        with pytest.raises(StoreError, match="Input/output error"):
            call()


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [1000, 100_000])
def test_open_iterator_loads_only_a_page_of_its_span(engine, value_bytes):
    count = 8 * MB // value_bytes
    load(engine, count, value_bytes)
    tracemalloc.start()
    try:
        iterator = engine.iterate(*ALL)
        next(iterator)
        write(engine, ("delete_range", *ALL))
        engine.sync()
        assert sum(len(value) for _, value in iterator) == (count - 1) * value_bytes
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 3 * MB


@pytest.mark.slow
def test_size_estimate_reads_few_rows_and_ignores_deleted_spans(engine, small_purges, monkeypatch):
    load(engine, 30_000)
    write(engine, ("delete_range", key_of(10_000), key_of(20_000)))
    engine.sync()
    counts = []
    read = Snapshot.read

    def count_rows(snapshot, start, end, count_max, *, reverse):
        counts.append(count_max)
        return read(snapshot, start, end, count_max, reverse=reverse)

    monkeypatch.setattr(Snapshot, "read", count_rows)
    assert engine.approximate_bytes(*ALL) == pytest.approx(20_000 * 106, rel=0.03)
    assert sum(counts) < 3000


def test_range_deletion_is_durable_at_once_and_spares_later_writes_while_it_is_purged(
    engine, small_purges, tmp_path
):
    load(engine, 300)
    write(engine, ("delete_range", *ALL))
    engine.sync()
    kept = [(key_of(number), b"new") for number in (20, 21, 150, 299)]
    write(engine, *(("put", *pair) for pair in kept))
    engine.sync()
    shutil.copytree(tmp_path / "db", tmp_path / "crashed")
    with closing(connect(tmp_path / "crashed" / DATABASE_NAME)) as connection:
        assert connection.execute("SELECT count(*) FROM pairs").get > 250
    with closing(SqliteEngine(str(tmp_path / "crashed"))) as restarted:
        assert list(restarted.iterate(*ALL)) == kept and restarted.needs_sync()
        settle(restarted)
        assert list(restarted.iterate(*ALL)) == kept


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [1000, 500_000])
@pytest.mark.parametrize("as_span", [False, True])
def test_space_of_deleted_data_is_returned(engine, value_bytes, as_span):
    count = 10 * MB // value_bytes
    load(engine, count, value_bytes)
    write(engine, ("put", b"kept", b"v"))
    assert engine.disk_bytes() > count * value_bytes
    write(
        engine,
        *([("delete_range", b"0", b"9")] if as_span else [("delete", key_of(n)) for n in range(count)]),
    )
    engine.sync()
    settle(engine)
    assert engine.disk_bytes() < MB and list(engine.iterate(*ALL)) == [(b"kept", b"v")]


@pytest.mark.parametrize("iterator_count", [1, 8])
def test_write_ahead_log_is_emptied_once_the_iterators_that_need_it_have_ended(
    engine, tmp_path, monkeypatch, iterator_count
):
    """Among more than four snapshots, the newest shares an older position, so the first attempt is refused."""
    monkeypatch.setattr(sqlite_writer, "LOG_BYTES_MAX", 1)
    monkeypatch.setattr(sqlite, "READER_WAIT_S", 0)
    log = tmp_path / "db" / f"{DATABASE_NAME}-wal"
    iterators = []
    for number in range(iterator_count):
        iterators.append(engine.iterate(*ALL))
        write(engine, ("put", key_of(number), b"v"))
        engine.sync()
    assert log.stat().st_size and not engine.needs_sync()
    assert [len(list(iterator)) for iterator in iterators] == list(range(iterator_count))
    settle(engine)
    assert not log.stat().st_size


def flip_a_bit(page, _other):
    return page[:4000] + bytes([page[4000] ^ 1]) + page[4001:]


DAMAGES = {"bit": flip_a_bit, "zeros": lambda page, _: bytes(len(page)), "misplaced": lambda _, other: other}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_to_any_page_is_reported_or_harmless(tmp_path, damage):
    pairs = [
        (key_of(number), Random(number).randbytes(20_000 if number == 7 else 300)) for number in range(100)
    ]
    with closing(SqliteEngine(str(tmp_path))) as engine:
        write(engine, *(("put", *pair) for pair in pairs))
    path = tmp_path / DATABASE_NAME
    intact = path.read_bytes()
    pages = [intact[start : start + PAGE_BYTES] for start in range(0, len(intact), PAGE_BYTES)]
    harmless = 0
    for number, page in enumerate(pages):
        path.write_bytes(
            b"".join([*pages[:number], DAMAGES[damage](page, pages[number - 1]), *pages[number + 1 :]])
        )
        try:
            with closing(SqliteEngine(str(tmp_path))) as engine:
                assert list(engine.iterate(*ALL)) == pairs
            harmless += 1
        except CorruptionError as error:
            assert str(path) in error.message
    assert harmless == 2  # A scan reads neither the index of samples nor SQLite's map of pages.


def test_commit_that_meets_a_damaged_page_reports_corruption(tmp_path):
    with closing(SqliteEngine(str(tmp_path))) as engine:
        load(engine, 1000)
    with (tmp_path / DATABASE_NAME).open("r+b") as file:
        file.seek(-PAGE_BYTES, os.SEEK_END)
        file.write(b"damage")
    with closing(SqliteEngine(str(tmp_path))) as engine, pytest.raises(CorruptionError, match="is damaged"):
        load(engine, 1000)


def test_damaged_page_in_the_write_ahead_log_is_reported_and_not_copied_to_the_database(tmp_path):
    engine = SqliteEngine(str(tmp_path / "db"))
    load(engine, 1000)
    with (tmp_path / "db" / f"{DATABASE_NAME}-wal").open("r+b") as file:
        file.seek(-1000, os.SEEK_END)
        file.write(b"damage")
    with pytest.raises(CorruptionError, match="is damaged"):
        list(engine.iterate(*ALL))
    with pytest.raises(CorruptionError, match="is damaged"):
        engine.close()


def test_store_of_a_later_format_is_refused(tmp_path):
    SqliteEngine(str(tmp_path)).close()
    with closing(connect(tmp_path / DATABASE_NAME)) as connection:
        connection.pragma("user_version", 2)
    with pytest.raises(StoreError, match="it has format 2"):
        SqliteEngine(str(tmp_path))


@pytest.mark.parametrize("name", [DATABASE_NAME, f"{DATABASE_NAME}-wal"])
def test_missing_file_is_reported(tmp_path, name):
    SqliteEngine(str(tmp_path)).close()
    (tmp_path / name).unlink()
    with pytest.raises(CorruptionError, match=f"{name} is missing"):
        SqliteEngine(str(tmp_path))


def test_creation_that_was_interrupted_begins_again(tmp_path):
    (tmp_path / f"{DATABASE_NAME}.new").write_bytes(b"half written")
    (tmp_path / f"{DATABASE_NAME}-wal").touch()
    with closing(SqliteEngine(str(tmp_path))) as engine:
        assert not list(engine.iterate(*ALL))


@pytest.mark.slow
@pytest.mark.parametrize("is_torn", [False, True])
def test_p3_commit_that_overflows_the_cache_is_recovered_entirely_or_not_at_all(tmp_path, is_torn):
    """SQLite then writes pages to its log before the commit, and overwrites some of them there."""
    with closing(SqliteEngine(str(tmp_path / "db"), cache_bytes=256 * 1024)) as engine:
        load(engine, 5000)
        before = list(engine.iterate(*ALL))
        log_bytes = (tmp_path / "db" / f"{DATABASE_NAME}-wal").stat().st_size
        updates = [("put", key_of(number), b"w" * 200) for number in range(0, 5000, 2)]
        write(engine, *updates, *(("delete", key_of(number)) for number in range(1, 5000, 6)))
        engine.sync()
        after = list(engine.iterate(*ALL))
        shutil.copytree(tmp_path / "db", tmp_path / "crashed")
    if is_torn:
        with (tmp_path / "crashed" / f"{DATABASE_NAME}-wal").open("r+b") as log:
            log.seek(log_bytes + 100_000)
            log.write(bytes(512))
    with closing(SqliteEngine(str(tmp_path / "crashed"))) as restarted:
        assert list(restarted.iterate(*ALL)) == (before if is_torn else after)


def flip_bit(path, offset):
    with open(path, "r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


@pytest.mark.slow
@pytest.mark.parametrize("damaged_commit", [0, 1])
@pytest.mark.parametrize("copied", ["nothing", "half", "all"])
def test_damaged_log_never_mixes_old_and_new_pages(tmp_path, monkeypatch, copied, damaged_commit):
    live, crashed = tmp_path / "live" / DATABASE_NAME, tmp_path / "crashed" / DATABASE_NAME
    with closing(SqliteEngine(str(live.parent))) as engine:
        load(engine, 500, value_bytes=100)
    with closing(SqliteEngine(str(live.parent))) as engine:
        states = []
        log_sizes = []
        for count, value_bytes in ((10, 101), (500, 102)):
            states.append(list(engine.iterate(*ALL)))
            log_sizes.append(log_path(live).stat().st_size)
            load(engine, count, value_bytes)
        states.append(list(engine.iterate(*ALL)))
        old_pages = live.read_bytes()
        if copied == "half":  # The crash comes before the end of the copy is recorded.
            monkeypatch.setattr("txndb.storage.sqlite.copies.CopyRecord.finish", lambda record: None)
        if copied != "nothing":
            engine._writer.copy_log()
        shutil.copytree(live.parent, crashed.parent)
    monkeypatch.undo()
    if copied == "half":
        crashed.write_bytes(crashed.read_bytes()[: 6 * PAGE_BYTES] + old_pages[6 * PAGE_BYTES :])
    flip_bit(log_path(crashed), log_sizes[damaged_commit] + 1000)
    if copied == "nothing" or (copied, damaged_commit) == ("all", 0):
        with closing(SqliteEngine(str(crashed.parent))) as engine:
            assert list(engine.iterate(*ALL)) == states[damaged_commit if copied == "nothing" else -1]
    else:
        for _ in range(2):  # A refusal must leave the evidence in place.
            with pytest.raises(CorruptionError, match=r"store\.db-wal has lost commits"):
                SqliteEngine(str(crashed.parent))


@pytest.mark.slow
def test_commit_numbers_may_wrap_around(tmp_path, monkeypatch):
    monkeypatch.setattr("txndb.storage.sqlite.copies.COMMIT_NUMBERS", 8)
    for count in range(1, 12):
        with closing(SqliteEngine(str(tmp_path / str(count - 1)))) as engine:
            assert len(list(engine.iterate(*ALL))) == count - 1
            load(engine, count)
            shutil.copytree(tmp_path / str(count - 1), tmp_path / str(count))


def test_connection_hooks_of_the_program_do_not_reach_the_store(tmp_path, monkeypatch):
    hooked = []
    monkeypatch.setattr(apsw, "connection_hooks", [apsw.bestpractice.connection_wal, hooked.append])
    for count in (1, 2):
        with closing(SqliteEngine(str(tmp_path))) as engine:
            load(engine, count)
            assert len(list(engine.iterate(*ALL))) == count
    with closing(apsw.Connection("")) as own:
        assert hooked == [own]
