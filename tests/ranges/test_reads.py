"""A read by key gathers no more than one answer holds."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

import pytest

from tests.support.golden import parse_command
from tests.support.ranges import range_script
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import RangeScript, stamp
from txndb.ids import TIMESTAMP_MAX
from txndb.limits import ANSWER_BYTES_MAX, GET_KEYS_MAX, ROW_BYTES_MAX
from txndb.ranges import api
from txndb.ranges.leaseholder.core import REDISPATCH_US_MAX
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine

KEYS = [b"k%04d" % number for number in range(GET_KEYS_MAX)]
FITTING = ANSWER_BYTES_MAX // ROW_BYTES_MAX


class CountingEngine(MemoryEngine):
    """Counts the spans that are looked at: one for each key."""

    looks = 0

    def iterate(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self.looks += 1
        return super().iterate(start, end, reverse=reverse)

    def first_pairs(self, spans: Sequence[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes] | None]:
        for pair in super().first_pairs(spans):
            self.looks += 1
            yield pair


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> RangeScript:
    """A range in which each key has the largest row (in memory one for all)."""
    monkeypatch.setattr(range_script, "MemoryEngine", CountingEngine)
    script = RangeScript()
    script.handle(parse_command("range", 1))
    script.handle(parse_command("time 100", 2))
    batch, row = WriteBatch(), b"r" * ROW_BYTES_MAX
    for key in KEYS:
        mvcc.put(batch, key, stamp(5), row)
    script.engine.write(batch)
    return script


def ask(script: RangeScript, request: api.Request) -> tuple[api.Response | None, int]:
    """The answer, and how many keys were looked at for it."""
    engine = script.engine
    assert isinstance(engine, CountingEngine)
    before = engine.looks
    return script.at.leaseholder.handle(request, 1), engine.looks - before


def get(keys: list[bytes], want_values: bool = True) -> api.Get:
    return api.Get(make_txn("A", 1), b"", keys, EXCLUSIVE, want_values)


def snapshot_get(keys: list[bytes]) -> api.SnapshotGet:
    return api.SnapshotGet(stamp(9), keys)


@pytest.mark.parametrize("request_for", [get, snapshot_get])
def test_what_is_too_large_for_an_answer_is_refused_before_it_is_gathered(
    script: RangeScript, request_for: Callable[[list[bytes]], api.Request]
) -> None:
    answer, looks = ask(script, request_for(KEYS))
    assert looks == FITTING + 1
    assert answer == api.ANSWER_TOO_LARGE
    answer, _ = ask(script, request_for(KEYS[:FITTING]))
    assert isinstance(answer, api.Values) and len(answer.values) == FITTING


def test_keys_that_are_only_locked_are_locked_at_once(script: RangeScript) -> None:
    """Nothing of them is looked at: the bound of what writes them is above every version of the range (M3, T4)."""
    answer, looks = ask(script, get(KEYS, want_values=False))
    assert isinstance(answer, api.Values) and answer.values == [] and looks == 0


def test_many_who_waited_for_one_commit_go_on_in_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each may be a scan of some milliseconds: three hundred in one step outlasted the lease."""
    script = RangeScript()
    lines = ["range", "time 100", "get A b x", "onephase A b=1", *["snapget 100 b"] * 5]
    for number, line in enumerate(lines):
        script.handle(parse_command(line, number))

    def slow() -> int:
        script.time.now_us += REDISPATCH_US_MAX
        return script.time.now_us

    monkeypatch.setattr(script.time, "monotonic_us", slow)
    answered = script.handle(parse_command("apply", 20)).splitlines()
    assert [line for line in answered if "values" in line] == ["#3 values 1 newest=0"]
    later = script.handle(parse_command("time 1000000", 21)).splitlines()
    assert [line for line in later if "values" in line] == [f"#{n} values 1 newest=0" for n in range(4, 8)]


@pytest.mark.parametrize("seed", range(5))
def test_a_run_of_keys_is_read_as_each_of_them_would_be(seed: int) -> None:
    rng = Random(seed)
    script = RangeScript()
    script.handle(parse_command("range", 1))
    keys = [b"k" + number.to_bytes(2, "big") for number in range(300, 300 + RUN_MIN)]
    batch = WriteBatch()
    for key in keys:
        for at in rng.sample(range(1, 9), rng.randrange(4)):
            if rng.random() < 0.3:
                mvcc.delete(batch, key, stamp(at))
            else:
                mvcc.put(batch, key, stamp(at), rng.randbytes(3))
    script.engine.write(batch)
    holder = script.at.leaseholder
    assert holder._reader.gather_run(keys, TIMESTAMP_MAX) == holder._reader.gather(keys, TIMESTAMP_MAX)
