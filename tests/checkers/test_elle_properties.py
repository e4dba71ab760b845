"""Tests of the Elle isolation checker on random histories whose isolation level is known or found by brute force."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.checkers.elle_histories import Mops, record, without_results
from tests.support.fuzz.budget import seeds
from tests.support.timing import fewer_steps_than
from txndb.checkers.elle import check_append, check_rw
from txndb.checkers.history import Op
from txndb.checkers.verdict import Verdict

pytestmark = pytest.mark.slow

SEEDS = st.integers(0, 2**32 - 1)
LISTS_AND_REGISTERS = pytest.mark.parametrize("append", [True, False], ids=["lists", "registers"])


def judge(ops: list[Op], append: bool) -> Verdict:
    return check_append(ops) if append else check_rw(ops)


def verdicts_at_level(level: str, append: bool, runs: int = 12, **options: Any) -> list[Verdict]:
    return [judge(record(Random(seed), level, append=append, **options), append) for seed in range(runs)]


@LISTS_AND_REGISTERS
@given(seed=SEEDS)
@settings(max_examples=60)
def test_histories_of_serial_execution_are_judged_strictly_serializable(append: bool, seed: int) -> None:
    verdict = judge(record(Random(seed), "serial", append=append), append)
    assert verdict.valid is True and verdict.anomalies == ()
    assert verdict.weakest_level == "strict_serializable" and verdict.note == ""


@LISTS_AND_REGISTERS
@given(seed=SEEDS)
@settings(max_examples=40)
def test_histories_with_stale_reads_are_judged_serializable(append: bool, seed: int) -> None:
    verdict = judge(record(Random(seed), "stale", append=append), append)
    assert verdict.valid is True
    assert all(anomaly.kind.endswith(("-process", "-realtime")) for anomaly in verdict.anomalies)


@LISTS_AND_REGISTERS
@given(seed=SEEDS)
@settings(max_examples=40)
def test_histories_generated_under_snapshot_isolation_satisfy_strong_snapshot_isolation(
    append: bool, seed: int
) -> None:
    verdict = judge(record(Random(seed), "snapshot", append=append), append)
    assert verdict.levels["strong_snapshot_isolation"]
    assert all(anomaly.kind.startswith("G2-item") for anomaly in verdict.anomalies)


@LISTS_AND_REGISTERS
@given(seed=SEEDS)
@settings(max_examples=40)
def test_histories_generated_under_read_committed_pass_the_check_for_that_level(
    append: bool, seed: int
) -> None:
    assert judge(record(Random(seed), "committed", append=append), append).levels["read_committed"]


@LISTS_AND_REGISTERS
@given(seed=SEEDS)
@settings(max_examples=40)
def test_histories_without_dirty_writes_satisfy_read_uncommitted(append: bool, seed: int) -> None:
    assert judge(record(Random(seed), "uncommitted", append=append), append).levels["read_uncommitted"]


@LISTS_AND_REGISTERS
def test_histories_generated_at_a_weak_isolation_level_often_violate_the_next_stronger_level(
    append: bool,
) -> None:
    """Of twelve random histories per isolation level, at least nine must violate the next stronger level.

    For snapshot isolation, at least three must show write skew (G2-item).
    """
    stale = verdicts_at_level("stale", append, lost=0.0)
    assert sum(not verdict.levels["strict_serializable"] for verdict in stale) >= 9
    skew = verdicts_at_level("snapshot", append, txns=200, sessions=8)
    assert sum("G2-item" in {a.kind for a in verdict.anomalies} for verdict in skew) >= 3
    committed = verdicts_at_level("committed", append, txns=80, sessions=8)
    assert sum(not verdict.levels["snapshot_isolation"] for verdict in committed) >= 9
    uncommitted = verdicts_at_level("uncommitted", append, txns=80, sessions=8)
    assert sum(not verdict.levels["read_committed"] for verdict in uncommitted) >= 9


def test_checker_usually_detects_a_read_that_lacks_the_last_list_element() -> None:
    """Dropping the last list element from one read in a serial history usually violates strict serializability."""
    caught = tried = 0
    for seed in range(100):
        rng = Random(seed)
        ops = record(rng, "serial", txns=40, lost=0.0)
        reads = [m for op in ops if op.type == "ok" for m in op.value if m[0] == "r" and m[2]]
        if not reads:
            continue
        tried += 1
        mop = rng.choice(reads)
        mop[2] = mop[2][:-1]
        caught += not check_append(ops).levels["strict_serializable"]
    assert tried >= 90 and caught >= tried * 0.8


def test_lost_append_is_usually_detected() -> None:
    """An acknowledged append that later reads do not show breaks strict serializability."""
    caught = 0
    for seed in range(40):
        ops = record(Random(seed), "serial", lost=0.0, keys=1)
        last = [m for op in ops if op.type == "ok" for m in op.value if m[0] == "r" and m[2]][-1][2]
        gone = last[len(last) // 2]
        for op in ops:
            for mop in op.value if op.type == "ok" else ():
                if mop[0] == "r" and mop[2]:
                    mop[2] = [element for element in mop[2] if element != gone]
        caught += not check_append(ops).levels["strict_serializable"]
    assert caught >= 36


@pytest.mark.quick
def test_verdicts_do_not_depend_on_names_of_keys() -> None:
    for seed in range(10):
        ops = record(Random(seed), "committed", txns=60, sessions=6)
        renamed = [
            Op(
                op.index,
                op.process,
                op.type,
                op.f,
                [[f, ["k", int(key[1:])], value] for f, key, value in op.value],
            )
            for op in ops
        ]
        assert check_append(renamed).levels == check_append(ops).levels


# --- brute-force checks that try every order


class SmallTxn:
    """A transaction in a history that is small enough to check by brute force."""

    def __init__(self, process: int, steps: Mops, status: str) -> None:
        self.process, self.steps, self.status = process, steps, status
        self.invoked, self.returned = 0, 0

    def before(self, other: SmallTxn) -> bool:
        return self.status == "ok" and self.returned < other.invoked


def _random_small_history(rng: Random, append: bool) -> tuple[list[SmallTxn], list[Op]]:
    """Generate a history of two to four transactions on two keys.

    The transactions run serially, but some reads get random results, and the recorded start and end times may
    overlap.
    """
    values = itertools.count(1)
    written: dict[str, list[int]] = {"x": [], "y": []}
    txns = []
    for process in range(rng.randint(2, 4)):
        steps: Mops = []
        for _ in range(rng.randint(1, 3)):
            key = rng.choice("xy")
            if rng.random() < 0.5:
                steps.append(["r", key, None])
            else:
                steps.append(["append" if append else "w", key, next(values)])
                written[key].append(steps[-1][2])
        txns.append(SmallTxn(process % 3, steps, rng.choices(["ok", "info", "fail"], [8, 1, 1])[0]))
    state: dict[str, Any] = {}
    corruption_rate = rng.choice([0.0, 0.15, 0.6])
    for txn in txns:
        for step in txn.steps:
            if step[0] == "r" and rng.random() < corruption_rate:
                cut = rng.randint(0, len(written[step[1]]))
                step[2] = written[step[1]][:cut] if append else rng.choice([None, *written[step[1]]])
            elif txn.status != "fail":
                _apply(state, step, append)
    return txns, _history_with_random_times(rng, txns)


def _history_with_random_times(rng: Random, txns: list[SmallTxn]) -> list[Op]:
    events = []
    free: dict[int, float] = {}
    for n, txn in enumerate(txns):
        start = max(n + rng.random() * 2, free.get(txn.process, 0))
        end = free[txn.process] = start + 0.1 + rng.random() * 2
        events += [(start, "invoke", txn), (end, txn.status, txn)]
    ops = []
    for position, (_, kind, txn) in enumerate(sorted(events, key=lambda event: event[0])):
        if kind == "invoke":
            txn.invoked = position
        else:
            txn.returned = position
        steps = txn.steps if kind == "ok" else without_results(txn.steps)
        ops.append(Op(position, txn.process, kind, "txn", [list(step) for step in steps]))
    return ops


def _apply(state: dict[str, Any], step: list[Any], append: bool) -> None:
    """Apply one read or write to the key-value map `state`. A read stores its result in `step`."""
    f, key, value = step
    if f == "r":
        step[2] = list(state.get(key, [])) if append else state.get(key)
    else:
        state[key] = [*state.get(key, []), value] if append else value


def _reads_match(steps: Mops, state: dict[str, Any], append: bool) -> bool:
    """Run a transaction's steps on `state`, and return whether each read finds the value that the history recorded."""
    for f, key, value in steps:
        if f != "r":
            _apply(state, [f, key, value], append)
        elif (value or [] if append else value) != (state.get(key, []) if append else state.get(key)):
            return False
    return True


def _possible_committed_sets(txns: list[SmallTxn]) -> Iterator[list[SmallTxn]]:
    """Yield each set of transactions that may have committed: all known commits plus any with an unknown outcome."""
    sure = [txn for txn in txns if txn.status == "ok"]
    maybe = [txn for txn in txns if txn.status == "info"]
    for count in range(len(maybe) + 1):
        for some in itertools.combinations(maybe, count):
            yield [*sure, *some]


def _known_steps(txn: SmallTxn) -> Mops:
    return txn.steps if txn.status == "ok" else [step for step in txn.steps if step[0] != "r"]


def _serializable(txns: list[SmallTxn], append: bool, kept: str) -> bool:
    for chosen in _possible_committed_sets(txns):
        for order in itertools.permutations(chosen):
            pairs = list(itertools.combinations(order, 2))
            if kept == "realtime" and any(b.before(a) for a, b in pairs):
                continue
            if kept == "process" and any(b.before(a) and a.process == b.process for a, b in pairs):
                continue
            state: dict[str, Any] = {}
            if all(_reads_match(_known_steps(txn), state, append) for txn in order):
                return True
    return False


def _snapshot_isolated(txns: list[SmallTxn], append: bool, strong: bool) -> bool:
    """Return whether some order of starts and commits satisfies snapshot isolation.

    Each transaction must read as of its start, and overlapping transactions must not write the same key.
    """
    for chosen in _possible_committed_sets(txns):
        for order in set(itertools.permutations([n for n in range(len(chosen)) for _ in "sc"])):
            if _si_order(chosen, order, append, strong):
                return True
    return False


def _si_order(txns: list[SmallTxn], order: tuple[int, ...], append: bool, strong: bool) -> bool:
    state: dict[str, Any] = {}
    running: dict[int, set[str]] = {}
    committed: list[int] = []
    for n in order:
        steps = _known_steps(txns[n])
        keys = {key for f, key, _ in steps if f != "r"}
        if n not in running:
            if strong and any(txns[n].before(txns[m]) for m in committed):
                return False
            if strong and any(txns[m].before(txns[n]) and m not in committed for m in range(len(txns))):
                return False
            if not _reads_match(steps, dict(state), append):
                return False
            running[n] = set()
            continue
        if keys & running[n]:
            return False
        for step in steps:
            if step[0] != "r":
                _apply(state, step, append)
        committed.append(n)
        for m in running:
            if m not in committed:
                running[m] |= keys
    return True


@pytest.mark.fuzz
@LISTS_AND_REGISTERS
def test_elle_isolation_verdicts_agree_with_a_brute_force_check_of_small_histories(append: bool) -> None:
    """Elle never reports a violation of an isolation level that the history satisfies.

    It finds every violation in list histories, and nearly every one in register histories.
    """
    missed = dict.fromkeys(("serializable", "process", "strict", "snapshot", "strong snapshot"), 0)
    chosen = seeds(600)
    for seed in chosen:
        txns, ops = _random_small_history(Random(seed), append)
        levels = judge(ops, append).levels
        truth = {
            "serializable": (_serializable(txns, append, ""), levels["serializable"]),
            "process": (_serializable(txns, append, "process"), levels["strong_session_serializable"]),
            "strict": (_serializable(txns, append, "realtime"), levels["strict_serializable"]),
        }
        if len(txns) < 4:
            truth["snapshot"] = (_snapshot_isolated(txns, append, False), levels["snapshot_isolation"])
            truth["strong snapshot"] = (
                _snapshot_isolated(txns, append, True),
                levels["strong_snapshot_isolation"],
            )
        for name, (explained, holds) in truth.items():
            assert holds or not explained, (seed, name)
            missed[name] += holds and not explained
    if append:
        assert set(missed.values()) == {0}
    else:
        assert max(missed.values()) <= max(3, len(chosen) // 150)


@LISTS_AND_REGISTERS
def test_ten_thousand_transactions_are_checked_within_seconds(append: bool) -> None:
    """The limit is about twenty times the usual cost."""
    ops = record(Random(1), "serial", append=append, txns=10_000, sessions=20, keys=100)
    with fewer_steps_than(400_000_000):
        assert judge(ops, append).weakest_level == "strict_serializable"
