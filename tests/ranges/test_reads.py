"""Reads at the leaseholder: the limit on response size, lock-only reads, and resuming blocked reads."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from unittest.mock import Mock

import pytest

from tests.support.golden import parse_command
from tests.support.ranges import range_script
from tests.support.ranges.lock_script import make_txn
from tests.support.ranges.range_script import RangeScript, stamp
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.ranges.leaseholder.core import REDISPATCH_US_MAX
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN
from txndb.resources.limits import ANSWER_BYTES_MAX, GET_KEYS_MAX, ROW_BYTES_MAX
from txndb.storage import mvcc
from txndb.storage.engine import Cursor, WriteBatch
from txndb.storage.memory import MemoryEngine

KEYS = [b"k%04d" % number for number in range(GET_KEYS_MAX)]
ROWS_PER_RESPONSE = ANSWER_BYTES_MAX // ROW_BYTES_MAX


class CountingEngine(MemoryEngine):
    """A storage engine that counts the wide values that are looked up. A point read makes one lookup per key."""

    lookups = 0

    def cursor(self, end: bytes) -> Cursor:
        cursor = super().cursor(end)

        def value() -> bytes:
            self.lookups += 1
            return cursor.value()

        return Mock(wraps=cursor, value=value)


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> RangeScript:
    """A range in which every key has a row of the maximum size. All keys share one bytes object to save memory."""
    monkeypatch.setattr(range_script, "MemoryEngine", CountingEngine)
    script = RangeScript()
    script.handle(parse_command("range", 1))
    script.handle(parse_command("time 100", 2))
    batch, row = WriteBatch(), b"r" * ROW_BYTES_MAX
    for key in KEYS:
        mvcc.put(batch, key, stamp(5), row)
    script.engine.write(batch)
    return script


def send(script: RangeScript, request: api.Request) -> tuple[api.Response | None, int]:
    """Send a request, and return its response and the number of engine lookups that it caused."""
    engine = script.engine.physical
    assert isinstance(engine, CountingEngine)
    before = engine.lookups
    return script.at.leaseholder.handle(request, 1), engine.lookups - before


def get(keys: list[bytes], want_values: bool = True) -> api.Get:
    return api.Get(make_txn("A", 1), b"", keys, EXCLUSIVE, want_values)


def snapshot_get(keys: list[bytes]) -> api.SnapshotGet:
    return api.SnapshotGet(stamp(9), keys)


@pytest.mark.slow
@pytest.mark.parametrize("request_for", [get, snapshot_get])
def test_multi_key_read_stops_once_the_response_is_too_large(
    script: RangeScript, request_for: Callable[[list[bytes]], api.Request]
) -> None:
    answer, lookups = send(script, request_for(KEYS))
    assert lookups == ROWS_PER_RESPONSE + 1
    assert answer == api.ANSWER_TOO_LARGE
    answer, _ = send(script, request_for(KEYS[:ROWS_PER_RESPONSE]))
    assert isinstance(answer, api.Values) and len(answer.values) == ROWS_PER_RESPONSE


def test_locking_keys_without_fetching_values_does_not_read_the_storage_engine(script: RangeScript) -> None:
    """A request that only locks a key need not read its version timestamp, because a write's commit timestamp
    exceeds every version in the range anyway (rules M3 and T4).
    """
    answer, lookups = send(script, get(KEYS, want_values=False))
    assert isinstance(answer, api.Values) and answer.values == [] and lookups == 0


def test_reads_blocked_by_one_commit_resume_in_time_limited_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """A read may take milliseconds, so resuming hundreds of blocked reads at once could stall the node until the
    range's lease expires.
    """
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
def test_reading_consecutive_keys_in_one_pass_matches_point_reads(seed: int) -> None:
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
    values, timestamps = zip(*[mvcc.get(script.engine, key) for key in keys], strict=True)
    assert holder._reader.gather(keys, TIMESTAMP_MAX) == (list(values), max(timestamps))
