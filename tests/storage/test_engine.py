"""Conformance tests for all storage engines, including a comparison with a dict under random
operations.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tests.support.storage.engines import DISK_ENGINES, installed_disk_engines, open_engine, write
from txndb.exceptions import StoreError
from txndb.storage.engine import Engine


@pytest.fixture(params=["memory", *DISK_ENGINES])
def name(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def engine(name: str, tmp_path: Path) -> Iterator[Engine]:
    made = open_engine(name, tmp_path / "db")
    yield made
    made.close()


def pairs(
    engine: Engine, start: bytes = b"", end: bytes = b"\xff" * 4, reverse: bool = False
) -> list[tuple[bytes, bytes]]:
    return list(engine.iterate(start, end, reverse=reverse))


def test_get_reflects_puts_and_deletes(engine: Engine) -> None:
    assert engine.get(b"a") is None
    write(engine, ("put", b"a", b"1"), ("put", b"b", b""), ("put", b"\x00", b"zero"))
    assert (engine.get(b"a"), engine.get(b"b"), engine.get(b"\x00")) == (b"1", b"", b"zero")
    write(engine, ("delete", b"a"), ("delete", b"never"))
    assert engine.get(b"a") is None


def test_forward_and_reverse_iteration_are_sorted_and_exclude_the_end_key(engine: Engine) -> None:
    data = [(bytes([i]), b"v%d" % i) for i in range(10)]
    write(engine, *(("put", key, value) for key, value in reversed(data)))
    assert pairs(engine) == data
    assert pairs(engine, b"\x03", b"\x06") == data[3:6]
    assert pairs(engine, b"\x03", b"\x06", reverse=True) == data[3:6][::-1]
    assert pairs(engine, b"\x03\x00", b"\x06\x00") == data[4:7]
    assert pairs(engine, b"\x03\x00", b"\x06\x00", reverse=True) == data[4:7][::-1]
    assert pairs(engine, reverse=True) == data[::-1]
    assert pairs(engine, b"\x06", b"\x06") == pairs(engine, b"\x07", b"\x02") == []
    assert pairs(engine, b"\x07", b"\x02", reverse=True) == []


def test_later_operations_in_a_write_batch_override_earlier_ones(engine: Engine) -> None:
    write(engine, ("put", b"a", b"1"), ("put", b"a", b"2"), ("put", b"b", b"1"), ("delete", b"b"))
    assert pairs(engine) == [(b"a", b"2")]
    write(engine, ("put", b"b", b"x"), ("delete_range", b"a", b"c"), ("put", b"b", b"y"), ("put", b"c", b"z"))
    assert pairs(engine) == [(b"b", b"y"), (b"c", b"z")]
    write(engine, ("delete_range", b"c", b"b"), ("delete_range", b"b", b"b"))
    assert pairs(engine) == [(b"b", b"y"), (b"c", b"z")]
    write(engine, ("delete_range", b"b", b"c"))
    assert pairs(engine) == [(b"c", b"z")]


@pytest.mark.parametrize("reverse", [False, True])
def test_iterator_does_not_see_writes_after_its_creation(engine: Engine, reverse: bool) -> None:
    write(engine, *(("put", bytes([i]), b"old") for i in range(5)))
    iterator = engine.iterate(b"", b"\xff", reverse=reverse)
    started = engine.iterate(b"", b"\xff", reverse=reverse)
    first = next(started)
    write(
        engine,
        ("put", b"\x02", b"new"),
        ("delete", b"\x03"),
        ("put", b"\x09", b"new"),
        ("delete_range", b"\x00", b"\x02"),
    )
    expected = [(bytes([i]), b"old") for i in range(5)][:: -1 if reverse else 1]
    assert list(iterator) == expected
    assert [first, *started] == expected
    assert pairs(engine) == [(b"\x02", b"new"), (b"\x04", b"old"), (b"\x09", b"new")]


@pytest.mark.parametrize("reverse", [False, True])
def test_iterator_bounds_stay_valid_after_the_caller_frees_them(engine: Engine, reverse: bool) -> None:
    """The storage engine must keep references to an iterator's start and end keys. To expose a use after free, the
    test allocates objects of the same size, which would overwrite the freed keys.
    """
    write(engine, *(("put", b"\x04\x00\x01" + bytes([i]) * 8, b"v") for i in range(9)))
    for _ in range(3):
        opened = [engine.iterate(b"\x04", b"\x04\xff" + b"\xff" * i, reverse=reverse) for i in range(30)]
        other = [bytes([1]) * (2 + i) for i in range(30) for _ in range(20)]
        assert [len(list(iterator)) for iterator in opened] == [9] * 30
        assert len(other) == 600


@pytest.mark.slow
def test_cursor_returns_the_same_pairs_as_fresh_iterators(engine: Engine) -> None:
    write(engine, *(("put", b"%03d" % i, b"v%d" % i) for i in range(0, 200, 2)))
    rng, cursor, at = random.Random(1), engine.cursor(b"190"), 0
    for _ in range(2000):
        at = (at + rng.choice([-9, 0, 1, 2, 3, 5, 8, 30])) % 185
        span, reverse = (b"%03d" % at, b"%03d" % (at + rng.randrange(6))), rng.random() < 0.2
        count = rng.randrange(1, 4)
        assert (
            list(islice(cursor.iterate(*span, reverse=reverse), count))
            == pairs(engine, *span, reverse)[:count]
        )


def test_multi_key_get_matches_single_key_gets(engine: Engine) -> None:
    write(engine, *(("put", b"%03d" % i, b"v" * (i % 3)) for i in range(0, 900, 2)))
    rng = random.Random(1)
    for count in (0, 1, 3, 4, 20, 40, 200, 600):
        keys = [b"%03d" % at for at in rng.choices(range(110, 950), k=count)]
        for ordered in (keys, sorted(keys), [b"%03d" % at for at in range(50)] + sorted(keys)):
            assert list(engine.get_all(ordered)) == [engine.get(key) for key in ordered]


def test_sync_and_memtable_flushes_change_nothing_visible(engine: Engine) -> None:
    for i in range(20):
        write(engine, ("put", b"k%02d" % i, b"v"))
        engine.sync()
        engine.flush_memtables()
    assert len(pairs(engine)) == 20 and not engine.needs_flush()


@pytest.mark.slow
def test_size_estimate_of_a_key_span_is_close_to_its_data_size(engine: Engine) -> None:
    value = os.urandom(200)
    for start in range(0, 30_000, 1000):
        write(engine, *(("put", b"k%06d" % i, value) for i in range(start, start + 1000)))
    whole = engine.approximate_bytes(b"k", b"l")
    tenth = engine.approximate_bytes(b"k010000", b"k013000")
    assert 30_000 * 200 < whole < 30_000 * 300
    assert 3_000 * 190 < tenth < 3_000 * 250
    assert engine.approximate_bytes(b"x", b"y") == 0


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_opening_a_locked_directory_reports_that_it_is_in_use(name: str, tmp_path: Path) -> None:
    first = open_engine(name, tmp_path / "db")
    with pytest.raises(StoreError, match="in use by another process"):
        open_engine(name, tmp_path / "db")
    first.close()
    open_engine(name, tmp_path / "db").close()


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_engine_keeps_its_data_when_reopened(name: str, tmp_path: Path) -> None:
    for round_number in range(3):
        engine = open_engine(name, tmp_path / "db")
        assert len(pairs(engine)) == 50 * round_number
        write(engine, *(("put", b"%d/%02d" % (round_number, i), b"v") for i in range(50)))
        engine.close()


def test_rocksdb_engine_requests_a_memtable_flush_before_its_write_buffer_is_full(tmp_path: Path) -> None:
    """RocksDB must start a new memtable only when txndb calls `flush_memtables`, which syncs first (rule P3).

    The engine therefore asks for a flush before RocksDB would start one itself. Until then, RocksDB's write-ahead log
    must be a single file.
    """
    engine = open_engine("rocks", tmp_path / "db")
    value = bytes(64 * 1024)
    written = 0
    while not engine.needs_flush():
        write(engine, ("put", b"k%06d" % written, value))
        written += 1
    logs = [name for name in os.listdir(tmp_path / "db") if name.endswith(".log")]
    assert len(logs) == 1 and 200 < written < 300
    engine.sync()
    engine.flush_memtables()
    assert not engine.needs_flush()
    assert engine.get(b"k%06d" % (written - 1)) == value
    engine.close()


@pytest.mark.parametrize("name", DISK_ENGINES)
def test_directory_that_cannot_be_created_is_reported(name: str) -> None:
    with pytest.raises(StoreError, match="cannot open the store"):
        open_engine(name, Path("/dev/null/no"))


KEYS = st.binary(min_size=1, max_size=2) | st.sampled_from([b"a", b"a\x00", b"a\xff", b"b"])
OPS = st.one_of(
    st.tuples(st.just("put"), KEYS, st.binary(max_size=3)),
    st.tuples(st.just("delete"), KEYS),
    st.tuples(st.just("delete_range"), KEYS, KEYS),
)


class EngineMachine(RuleBasedStateMachine):
    """Checks that all storage engines behave like a dict, and that an iterator does not see
    writes made after its creation.
    """

    @initialize()
    def start(self) -> None:
        self.directory = tempfile.TemporaryDirectory()
        self.engines = [
            open_engine(name, Path(self.directory.name, name))
            for name in ("memory", *installed_disk_engines())
        ]
        self.model: dict[bytes, bytes] = {}
        self.open: list[tuple[list[Iterator[tuple[bytes, bytes]]], list[tuple[bytes, bytes]]]] = []

    @rule(ops=st.lists(OPS, max_size=6))
    def write(self, ops: list[tuple[Any, ...]]) -> None:
        for engine in self.engines:
            write(engine, *ops)
        for name, key, *rest in ops:
            if name == "put":
                self.model[key] = rest[0]
            elif name == "delete":
                self.model.pop(key, None)
            else:
                for doomed in [k for k in self.model if key <= k < rest[0]]:
                    del self.model[doomed]

    @rule(start=KEYS, end=KEYS, reverse=st.booleans())
    def open_iterators(self, start: bytes, end: bytes, reverse: bool) -> None:
        expected = sorted(((k, v) for k, v in self.model.items() if start <= k < end), reverse=reverse)
        self.open.append(([e.iterate(start, end, reverse=reverse) for e in self.engines], expected))

    @rule()
    def exhaust_iterators(self) -> None:
        for iterators, expected in self.open:
            for iterator in iterators:
                assert list(iterator) == expected
        self.open.clear()

    @rule()
    def flush(self) -> None:
        for engine in self.engines:
            engine.sync()
            engine.flush_memtables()

    @rule(key=KEYS)
    def get(self, key: bytes) -> None:
        for engine in self.engines:
            assert engine.get(key) == self.model.get(key)

    @invariant()
    def same_contents(self) -> None:
        for engine in getattr(self, "engines", []):
            assert pairs(engine) == sorted(self.model.items())

    def teardown(self) -> None:
        if hasattr(self, "engines"):
            self.open.clear()
            for engine in self.engines:
                engine.close()
            self.directory.cleanup()


TestEngineMachine = EngineMachine.TestCase
TestEngineMachine.settings = settings(max_examples=15, stateful_step_count=20)
