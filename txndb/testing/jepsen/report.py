"""The results of a Jepsen run: a `RoundReport` for each round, and a `RunReport` that sums them up.

`lost_writes` counts the acknowledged writes that the final read does not show. It is computed, independently of the
checkers, for the workloads that only ever add data (append, set, set-full). For other workloads it is 0, and finding
lost writes is left to their checker.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from txndb.checkers.history import Op
from txndb.testing.jepsen.client import UnknownOutcome
from txndb.testing.jepsen.nemesis import JournalEntry

FINAL_PROCESS: Final = 1_000_000
"""The process number of the client that makes the final read."""


class RoundReport(msgspec.Struct, frozen=True):
    """The results of one workload under some nemeses."""

    ok: bool
    workload: str
    model: str
    nemesis: tuple[str, ...]
    links: str
    nodes: int
    clients: int
    seconds: float
    real_time: bool
    """Whether clocks were within their bound, so that real-time order was checked."""
    operations: dict[str, dict[str, int]]
    """The counts of ok, fail and info, by operation type (`f`)."""
    faults: dict[str, int]
    violations: list[str]
    lost_writes: int
    ambiguous: list[UnknownOutcome]
    """Outcomes that a client did not learn although its gateway was alive."""
    longest_gap_ms: int
    """The longest time under faults in which no operation of any client was ok."""
    skipped: dict[str, str]
    counts: dict[str, int]
    failure: str = ""
    """Why the round could not run: a failure of this machine or of the test harness."""


class RunReport(msgspec.Struct, frozen=True):
    """The results of all rounds."""

    ok: bool
    rounds: list[RoundReport]
    operations: dict[str, int]
    faults: dict[str, int]
    violations: int
    lost_writes: int
    ambiguous: int
    longest_gap_ms: int
    skipped: dict[str, str]
    directory: str
    seed: int


def by_f(ops: Sequence[Op]) -> dict[str, dict[str, int]]:
    """How many operations of each kind had which outcome."""
    table: dict[str, dict[str, int]] = {}
    for op in ops:
        if op.type != "invoke":
            row = table.setdefault(op.f, {"ok": 0, "fail": 0, "info": 0})
            row[op.type] += 1
    return table


def longest_gap_ms(ops: Sequence[Op], from_s: float, to_s: float) -> int:
    """Return the longest stretch between `from_s` and `to_s` in which no operation succeeded, in milliseconds."""
    moments = [op.time_us / 1e6 for op in ops if op.type == "ok" and from_s <= op.time_us / 1e6 <= to_s]
    marks = [from_s, *moments, to_s]
    return int(1000 * max((b - a for a, b in itertools.pairwise(marks)), default=0.0))


def fault_counts(entries: Sequence[JournalEntry]) -> dict[str, int]:
    """How many faults of each kind there were."""
    return dict(sorted(Counter(h.kind for h in entries if h.kind != "note").items()))


def lost_writes(model: str, ops: Sequence[Op]) -> int:
    """Count the acknowledged writes that the final read lacks, for the workloads that only add."""
    if model == "append":
        return _lost_elements(_appended(ops), _lists(ops))
    if model in ("set", "set-full"):
        return _lost_elements(_added(ops), _sets(ops))
    return 0


def _lost_elements(written: dict[Any, set[Any]], seen: dict[Any, set[Any]]) -> int:
    return sum(len(elements - seen[key]) for key, elements in written.items() if key in seen)


def _appended(ops: Sequence[Op]) -> dict[Any, set[Any]]:
    written: dict[Any, set[Any]] = {}
    for op in ops:
        if op.type == "ok" and op.f == "txn":
            for f, key, value in op.value:
                if f == "append":
                    written.setdefault(key, set()).add(value)
    return written


def _lists(ops: Sequence[Op]) -> dict[Any, set[Any]]:
    seen: dict[Any, set[Any]] = {}
    for op in _last_reads(ops):
        for f, key, value in op.value:
            if f == "r":
                seen[key] = set(value or ())
    return seen


def _added(ops: Sequence[Op]) -> dict[Any, set[Any]]:
    written: dict[Any, set[Any]] = {}
    for op in ops:
        if op.type == "ok" and op.f == "add":
            written.setdefault(op.key, set()).add(op.value)
    return written


def _sets(ops: Sequence[Op]) -> dict[Any, set[Any]]:
    return {op.key: set(op.value) for op in _last_reads(ops) if isinstance(op.value, list | tuple)}


def _last_reads(ops: Sequence[Op]) -> list[Op]:
    return [op for op in ops if op.process >= FINAL_PROCESS and op.type == "ok"]


def over_all(rounds: list[RoundReport], directory: str, seed: int) -> RunReport:
    """Sum the reports of the rounds."""
    operations: Counter[str] = Counter()
    faults: Counter[str] = Counter()
    for one in rounds:
        faults.update(one.faults)
        for row in one.operations.values():
            operations.update(row)
    done = {kind for one in rounds for kind in one.nemesis}
    return RunReport(
        ok=all(one.ok for one in rounds),
        rounds=rounds,
        operations=dict(sorted(operations.items())),
        faults=dict(sorted(faults.items())),
        violations=sum(len(one.violations) for one in rounds),
        lost_writes=sum(one.lost_writes for one in rounds),
        ambiguous=sum(len(one.ambiguous) for one in rounds),
        longest_gap_ms=max((one.longest_gap_ms for one in rounds), default=0),
        skipped={kind: why for one in rounds for kind, why in one.skipped.items() if kind not in done},
        directory=directory,
        seed=seed,
    )
