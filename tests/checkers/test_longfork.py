"""Tests of the long-fork checker, which detects two reads that see two writes in opposite orders."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.checkers.elle_histories import concurrent
from txndb.checkers import longfork
from txndb.checkers.history import Op
from txndb.resources import limits


def reads(*groups: dict[int, int | None]) -> list[Op]:
    return [Op(i, i, "ok", "read", [["r", k, v] for k, v in group.items()]) for i, group in enumerate(groups)]


def test_reads_that_see_writes_in_opposite_orders_are_a_long_fork() -> None:
    ops = concurrent("wx1", "wy1", "rx1 ry", "rx ry1", registers=True)
    verdict = longfork.check(ops)
    assert verdict.valid is False
    (fork,) = verdict.anomalies
    assert fork.kind == "long-fork" and fork.ops == (6, 7)
    assert fork.text == "T6 saw the write to key x but not to y; T7 saw the write to y but not to x"


def test_reads_that_agree_on_the_order_of_two_writes_are_not_a_long_fork() -> None:
    ops = concurrent("wx1", "wy1", "rx1 ry", "rx1 ry1", "rx ry", registers=True)
    assert longfork.check(ops).valid is True


def test_long_fork_is_detected_between_reads_that_share_only_some_keys() -> None:
    assert longfork.check(reads({1: 1, 2: None, 3: None}, {1: None, 2: 1})).valid is False
    assert longfork.check(reads({1: 1, 2: None, 3: None}, {1: None, 3: 1})).valid is False
    assert longfork.check(reads({1: 1, 2: None}, {3: None, 4: 1})).valid is True
    assert longfork.check(reads({1: 1, 2: None}, {1: 1, 3: None})).valid is True


def test_failed_and_indeterminate_reads_are_ignored() -> None:
    ops = concurrent("wx1", "wy1", "rx1 ry", "?rx ry1", "!rx ry1", registers=True)
    verdict = longfork.check(ops)
    assert verdict.valid is None and verdict.note == "fewer than two reads committed"


def test_a_write_of_unknown_outcome_may_be_seen_or_not() -> None:
    assert longfork.check(concurrent("?wx1", "rx1", "rx", registers=True)).valid is True


def test_reads_of_failed_or_unwritten_values_are_anomalies() -> None:
    failed = longfork.check(concurrent("!wx1", "rx1", "rx1", registers=True))
    assert [(a.kind, a.ops) for a in failed.anomalies] == [("G1a", (3, 5))]
    never = longfork.check(concurrent("wx1", "rx2", "rx1", registers=True))
    assert [a.kind for a in never.anomalies] == ["unwritten-read"] and never.valid is False


def test_key_written_twice_gives_an_unknown_verdict() -> None:
    verdict = longfork.check(concurrent("wx1", "wx2", "wy1", "rx1 ry", "rx ry1", registers=True))
    assert verdict.valid is None and "written more than once" in verdict.note
    retried = longfork.check(concurrent("!wx1", "wx2", "wy1", "rx2 ry", "rx ry1", registers=True))
    assert retried.valid is False


def test_long_fork_verdict_is_unknown_if_there_are_too_many_pairs_of_reads_to_compare(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(longfork, "LONG_FORK_PAIRS_MAX", 2)
    verdict = longfork.check(reads({1: 1, 2: 1}, {1: 1, 3: 1}, {2: 1, 3: 1}, {1: 1, 4: 1}))
    assert verdict.valid is None and "not all reads" in verdict.note
    assert limits.LONG_FORK_PAIRS_MAX > 2


def test_long_fork_checker_accepts_consistent_reads_and_usually_detects_a_corrupted_read() -> None:
    caught = 0
    for seed in range(100):
        rng = Random(seed)
        order = rng.sample(range(6), 6)
        groups = []
        for _ in range(20):
            visible = set(order[: rng.randint(0, 6)])
            keys = rng.sample(range(6), rng.randint(2, 6))
            groups.append({key: 1 if key in visible else None for key in keys})
        assert longfork.check(reads(*groups)).valid is True
        inverted = next(g for g in groups if len(set(g.values())) == 2)
        for key in inverted:
            inverted[key] = None if inverted[key] else 1
        caught += longfork.check(reads(*groups)).valid is False
    assert caught >= 90
