"""Tests of the checker for Adya's G2 anomaly, in which two transactions' predicate reads miss each other's inserts."""

from __future__ import annotations

from typing import Any

import pytest

from txndb.checkers import g2
from txndb.checkers.calls import HistoryError
from txndb.checkers.history import Op


def inserts(*outcomes: tuple[str, Any, Any]) -> list[Op]:
    """Build a history with one insert per tuple of (outcome, key, pair of row ids). The outcome is ok, fail or info."""
    ops: list[Op] = []
    for process, (kind, key, ids) in enumerate(outcomes):
        ops.append(Op(len(ops), process, "invoke", "insert", [key, ids]))
        ops.append(Op(len(ops), process, kind, "insert", [key, ids]))
    return ops


def test_two_committed_inserts_for_one_key_are_a_g2_anomaly() -> None:
    verdict = g2.check(inserts(("ok", 7, [1, None]), ("ok", 7, [None, 2]), ("ok", 8, [3, None])))
    assert verdict.valid is False and verdict.note == "1 of 2 keys were inserted more than once"
    (anomaly,) = verdict.anomalies
    assert anomaly.kind == "G2" and anomaly.ops == (1, 3)
    assert anomaly.cycle == ((1, "rw", 3), (3, "rw", 1))
    assert anomaly.text.startswith("T1 and T3 inserted rows of key 7")


def test_one_committed_insert_per_key_is_valid() -> None:
    assert g2.check(inserts(("ok", 7, [1, None]), ("fail", 7, [None, 2]), ("ok", 8, [None, 4]))).valid is True


def test_second_insert_for_a_key_is_not_a_g2_anomaly_if_its_outcome_is_unknown() -> None:
    assert g2.check(inserts(("ok", 7, [1, None]), ("info", 7, [None, 2]))).valid is True
    assert g2.check(inserts(("info", 7, [1, None]), ("fail", 7, [None, 2]))).valid is None


def test_g2_checker_accepts_list_valued_keys_and_keys_given_in_a_separate_field() -> None:
    twice = inserts(("ok", ["a", 1], [1, None]), ("ok", ["a", 1], [None, 2]))
    assert g2.check(twice).valid is False
    apart = [
        Op(n, n, "ok", "insert", ids, key)
        for n, (key, ids) in enumerate([("a", [1, None]), ("b", [None, 2])])
    ]
    assert g2.check(apart).valid is True
    apart[1].key = "a"
    assert g2.check(apart).valid is False


@pytest.mark.parametrize("value", [7, [7], [7, 8], [7, [1, 2]], [7, [None, None]], None, "ab"])
def test_malformed_insert_raises_a_descriptive_error(value: Any) -> None:
    with pytest.raises(
        HistoryError, match=r"operation 4: insert has the value .*, expected \[key, \[a, b\]\]"
    ):
        g2.check([Op(4, 0, "ok", "insert", value)])
