"""Each simulator workload completes all its kinds of operations, and its checker rejects invalid histories.

Stale reads count as anomalies only when the checker is asked to enforce real-time order.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest

from txndb.checkers.history import History
from txndb.checkers.models import MODELS
from txndb.sim.options import APPLICATION, HOMES, SQL_WORKLOADS, WORKLOADS
from txndb.sim.run import NODE_PARTS, Request, load_parts, run_seed
from txndb.sim.world import World
from txndb.workloads import MAKERS
from txndb.workloads.append import Append
from txndb.workloads.verdicts import judge

EXPECTED_OPERATIONS: dict[str, set[str]] = {
    "analytics": {"read", "transfer"},
    "append": {"txn"},
    "bank": {"read", "transfer"},
    "comments": {"read", "write"},
    "counter": {"add", "read"},
    "cycle": {"read", "swap"},
    "g2": {"insert", "read"},
    "locks": {"generate"},
    "long-fork": {"read", "write"},
    "migrations": {"add", "maintain", "read"},
    "monotonic": {"add", "read"},
    "multi-register": {"txn"},
    "mutex": {"acquire", "release"},
    "readers": {"read", "rewrite", "transfer"},
    "register": {"cas", "is", "read", "write"},
    "queue": {"dequeue", "drain", "enqueue"},
    "restarts": {"generate", "move", "read"},
    "rw": {"txn"},
    "batches": {"read", "write", "cas"},
    "ordered-ids": {"generate"},
    "parents": {"add", "generate", "hold", "read"},
    "paths": {"insert", "read"},
    "snapshots": {"late read", "rebuild", "txn"},
    "skew": {"insert", "read"},
    "sequential": {"read", "write"},
    "set": {"add", "read"},
    "set-full": {"add", "read"},
    "unique-ids": {"generate"},
}
"""The operations that each workload completes in a run without faults."""


def test_every_workload_is_registered_and_has_a_checker_model() -> None:
    assert set(MAKERS) == {*WORKLOADS, *SQL_WORKLOADS} - {APPLICATION, HOMES} == {*EXPECTED_OPERATIONS, "ddl"}
    own = {"schema"}  # Only the simulator uses this model.
    assert {maker(Random(1)).model for maker in MAKERS.values()} <= {*MODELS, *own}


@pytest.mark.slow
@pytest.mark.parametrize("workload", sorted(EXPECTED_OPERATIONS))
def test_workload_completes_every_kind_of_operation_without_faults(workload: str) -> None:
    world = World(
        Request(workload=workload, faults="none", nodes=3, seconds=0.5).options(1), load_parts(NODE_PARTS)
    )
    report = world.run()
    assert report.violation == ""
    assert {op.f for op in world.history.ops if op.type == "ok"} - {"past"} == EXPECTED_OPERATIONS[workload]
    # Without real time, the checker of "snapshots" assumes serializable clients, but these may show write skew.
    assert not world.workload.check(world.history, real_time=workload == "snapshots")


def _history(*lines: tuple[Any, ...]) -> History:
    """Build an operation history from tuples of (process, event type, operation name, value, optional key)."""
    history = History()
    for place, (process, kind, f, value, *key) in enumerate(lines):
        history.add(process, kind, f, value, key[0] if key else None, place)
    return history


def _completed_call(
    process: int, f: str, argument: Any, result: Any, key: Any = None
) -> list[tuple[Any, ...]]:
    return [(process, "invoke", f, argument, key), (process, "ok", f, result, key)]


_STALE = "stale: an operation does not see what ended before it began"
_BROKEN = "broken: no serial order explains it"
INVALID_HISTORIES: list[tuple[str, str, list[tuple[Any, ...]]]] = [
    (
        "append",
        _STALE,
        [
            *_completed_call(0, "txn", [["append", 0, 1]], [["append", 0, 1]]),
            *_completed_call(1, "txn", [["r", 0, None]], [["r", 0, []]]),
            *_completed_call(1, "txn", [["r", 0, None]], [["r", 0, [1]]]),
        ],
    ),
    (
        "append",
        _BROKEN,
        [
            (0, "invoke", "txn", [["r", 0, None], ["append", 1, 1]]),
            (1, "invoke", "txn", [["r", 1, None], ["append", 0, 2]]),
            (0, "ok", "txn", [["r", 0, []], ["append", 1, 1]]),
            (1, "ok", "txn", [["r", 1, []], ["append", 0, 2]]),
            *_completed_call(0, "txn", [["r", 0, None], ["r", 1, None]], [["r", 0, [2]], ["r", 1, [1]]]),
        ],
    ),
    (
        "rw",
        _BROKEN,
        [
            (0, "invoke", "txn", [["r", 0, None], ["w", 0, 1]]),
            (1, "invoke", "txn", [["r", 0, None], ["w", 0, 2]]),
            (0, "ok", "txn", [["r", 0, None], ["w", 0, 1]]),
            (1, "ok", "txn", [["r", 0, None], ["w", 0, 2]]),
        ],
    ),
    (
        "multi-register",
        _STALE,
        [
            *_completed_call(0, "txn", [["w", 0, 1], ["w", 1, 2]], [["w", 0, 1], ["w", 1, 2]]),
            *_completed_call(1, "txn", [["r", 0, None], ["r", 1, None]], [["r", 0, None], ["r", 1, None]]),
        ],
    ),
    (
        "locks",
        _BROKEN,
        [*_completed_call(0, "generate", None, 1, 0), *_completed_call(1, "generate", None, 1, 0)],
    ),
    (
        "queue",
        _BROKEN,
        [
            *_completed_call(0, "enqueue", 1, 1),
            *_completed_call(0, "dequeue", None, 1),
            *_completed_call(1, "dequeue", None, 1),
        ],
    ),
    (
        "ordered-ids",
        _BROKEN,
        [*_completed_call(0, "generate", "ordered", 2, 0), *_completed_call(1, "generate", "ordered", 1, 0)],
    ),
    (
        "parents",
        _BROKEN,
        [*_completed_call(0, "generate", None, 1, 0), *_completed_call(1, "generate", None, 1, 0)],
    ),
    ("parents", _BROKEN, _completed_call(0, "hold", None, [1, 2], 0)),
    ("parents", _BROKEN, [*_completed_call(0, "add", None, 0, 0), *_completed_call(1, "read", None, [])]),
    ("restarts", _STALE, [*_completed_call(0, "move", None, 2), *_completed_call(1, "generate", None, 7)]),
    (
        "paths",
        _BROKEN,
        [
            *_completed_call(0, "insert", None, [1, [1, None]]),
            *_completed_call(1, "insert", None, [1, [None, 1]]),
        ],
    ),
    (
        "skew",
        _BROKEN,
        [
            *_completed_call(0, "insert", None, [1, [1, None]]),
            *_completed_call(1, "insert", None, [1, [None, 1]]),
        ],
    ),
    ("counter", _BROKEN, [*_completed_call(0, "add", 5, 5, 0), *_completed_call(1, "read", None, 0, 0)]),
    (
        "monotonic",
        _BROKEN,
        [
            *_completed_call(0, "add", None, 1, 0),
            *_completed_call(1, "add", None, 1, 0),
            *_completed_call(1, "read", None, [1], 0),
        ],
    ),
    (
        "snapshots",
        _STALE,
        [
            *_completed_call(0, "txn", [["append", 0, 1]], [["append", 0, 1]]),
            *_completed_call(1, "txn", [["r", 0, None]], [["r", 0, []]]),
            *_completed_call(2, "txn", [["r", 0, None]], [["r", 0, [1]]]),
        ],
    ),
    ("readers", _BROKEN, _completed_call(0, "read", None, [(0, 5, 0)])),
    ("migrations", _BROKEN, [*_completed_call(0, "add", 7, 7), *_completed_call(0, "read", None, [])]),
    ("set", _BROKEN, [*_completed_call(0, "add", 7, 7, 0), *_completed_call(0, "read", None, [], 0)]),
    (
        "set-full",
        _STALE,
        [
            *_completed_call(0, "add", 7, 7, 0),
            *_completed_call(0, "read", None, [], 0),
            *_completed_call(0, "read", None, [7], 0),
        ],
    ),
    ("sequential", _STALE, _completed_call(0, "read", 3, [3, [1, None]])),
    (
        "long-fork",
        _BROKEN,
        [
            (0, "invoke", "write", [["w", 0, 1]]),
            (1, "invoke", "write", [["w", 1, 2]]),
            *_completed_call(2, "read", [["r", 0, None], ["r", 1, None]], [["r", 0, 1], ["r", 1, None]]),
            *_completed_call(3, "read", [["r", 1, None], ["r", 0, None]], [["r", 1, 2], ["r", 0, None]]),
            (0, "ok", "write", [["w", 0, 1]]),
            (1, "ok", "write", [["w", 1, 2]]),
        ],
    ),
    (
        "comments",
        _STALE,
        [
            *_completed_call(0, "write", 0, 0, 0),
            *_completed_call(0, "write", 1, 1, 0),
            *_completed_call(1, "read", None, [1], 0),
        ],
    ),
    (
        "g2",
        _BROKEN,
        [
            *_completed_call(0, "insert", [0, [1, None]], [0, [1, None]]),
            *_completed_call(1, "insert", [0, [None, 2]], [0, [None, 2]]),
        ],
    ),
    (
        "g2",
        _BROKEN,
        [
            *_completed_call(0, "insert", [0, [1, None]], [0, [1, None]]),
            *_completed_call(1, "read", None, [0, 0]),
        ],
    ),
    (
        "mutex",
        _BROKEN,
        [*_completed_call(0, "acquire", None, None, 0), *_completed_call(1, "acquire", None, None, 0)],
    ),
    (
        "unique-ids",
        _BROKEN,
        [*_completed_call(0, "generate", None, 1, 0), *_completed_call(1, "generate", None, 1, 0)],
    ),
    ("batches", _STALE, [*_completed_call(0, "write", 1, 1, 0), *_completed_call(1, "read", None, None, 0)]),
    (
        "register",
        _STALE,
        [*_completed_call(0, "write", 1, 1, (0, 0)), *_completed_call(1, "read", None, None, (0, 0))],
    ),
    (
        "register",
        _BROKEN,
        [*_completed_call(0, "write", 1, 1, (0, 0)), *_completed_call(1, "read", None, 9, (0, 0))],
    ),
    (
        "register",
        _BROKEN,
        [
            *_completed_call(0, "write", 1, 1, (0, 0)),
            *_completed_call(0, "cas", (1, 2), True, (0, 0)),
            *_completed_call(1, "cas", (1, 3), True, (0, 0)),
        ],
    ),
]


@pytest.mark.parametrize(
    ("workload", "how", "lines"),
    INVALID_HISTORIES,
    ids=[f"{w}-{h.split(':')[0]}" for w, h, _ in INVALID_HISTORIES],
)
def test_workload_checker_rejects_an_invalid_history(
    workload: str, how: str, lines: list[tuple[Any, ...]]
) -> None:
    history = _history(*lines)
    assert MAKERS[workload](Random(1)).check(history)
    relaxed = MAKERS[workload](Random(1)).check(history, real_time=False)
    assert bool(relaxed) == (how == _BROKEN), relaxed


def test_historical_reads_may_be_stale_but_must_be_consistent() -> None:
    seen = _completed_call(1, "past", [["r", 0, None], ["r", 1, None]], [["r", 0, []], ["r", 1, []]])
    torn = _completed_call(1, "past", [["r", 0, None], ["r", 1, None]], [["r", 0, [1]], ["r", 1, []]])
    both = [["append", 0, 1], ["append", 1, 2]]
    last = _completed_call(2, "txn", [["r", 0, None], ["r", 1, None]], [["r", 0, [1]], ["r", 1, [2]]])
    for past, wrong in ((seen, False), (torn, True)):
        workload = next(made for seed in range(50) if (made := Append(Random(seed))).past)
        assert bool(workload.check(_history(*_completed_call(0, "txn", both, both), *past, *last))) == wrong


def test_read_of_a_write_rolled_back_to_a_savepoint_is_detected() -> None:
    workload = Append(Random(1))
    workload.performer._undone.add(-1)
    found = workload.check(_history(*_completed_call(0, "txn", [["r", 0, None]], [["r", 0, [-1]]])))
    assert any("rolled back" in text for text in found)


@pytest.mark.long(reason="It is a canary for a checker that other tests run.")
def test_ddl_workload_detects_a_stale_index_value_that_compares_equal_to_the_new_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def equal(before: Sequence[Any], after: Sequence[Any], positions: Sequence[int]) -> bool:
        return all(before[p] == after[p] for p in positions)

    monkeypatch.setattr("txndb.sql.executor.writes.entries._untouched", equal)
    request = Request(workload="ddl", faults="none", nodes=3, seconds=2.0)
    assert "table forms holds" in run_seed(request, 1)[0].violation


@pytest.mark.long(reason="It is a canary for a checker that other tests run.")
def test_ddl_workload_detects_a_foreign_key_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unchecked(*_: object) -> None:
        return None

    monkeypatch.setattr("txndb.sql.executor.constraints.row_checks.check_children", unchecked)
    request = Request(workload="ddl", faults="none", nodes=3, seconds=3.0)
    assert "children" in run_seed(request, 1)[0].violation


@pytest.mark.parametrize(
    "error",
    ["42P01: relation does not exist", "23505: duplicate key", "54001: stack depth", "XX000: internal"],
)
def test_unexpected_sqlstate_is_reported_as_a_violation(error: str) -> None:
    bank = MAKERS["bank"](Random(1))
    history = _history((0, "invoke", "read", None))
    history.add(0, "fail", "read", None, None, 1, "57P03: no leaseholder answers")
    assert judge(bank, history, real_time=True) == []
    history.add(0, "invoke", "read", None, None, 2)
    history.add(0, "fail", "read", None, None, 3, error)
    assert judge(bank, history, real_time=True) == [f"read None None: {error}"]
