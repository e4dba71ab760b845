"""Helpers that create a range in the `RangeScript` test harness and write keys to that range."""

from __future__ import annotations

from tests.support.golden import parse_command
from tests.support.ranges.range_script import RangeScript
from txndb.primitives.ids import Timestamp
from txndb.storage.engine import WriteBatch


def start_range() -> RangeScript:
    script = RangeScript()
    script.handle(parse_command("range", 1))
    script.handle(parse_command("time 1000", 2))
    return script


def write(script: RangeScript, key: bytes, value: bytes | None, at: Timestamp) -> None:
    """Write a version of `key` at timestamp `at` directly to the storage engine, as applying a Raft command would."""
    batch = WriteBatch()
    script.at.state.write_versions(batch, [(key, value)], at)
    script.engine.write(batch)
