"""Tests of the replica checksum comparison that the demo and `txndb jepsen` use."""

from __future__ import annotations

import pytest

from txndb.tools.demo import compare


@pytest.mark.parametrize(
    ("nodes", "verdict"),
    [
        ([{1: (5, "x")}, {1: (5, "x")}, {1: (5, "x")}], True),
        ([{1: (5, "x")}, {1: (5, "y")}, {1: (5, "x")}], False),
        ([{1: (5, "x")}, {1: (6, "z")}, {1: (5, "x")}], None),
        ([{1: (5, "x"), 2: (1, "a")}, {1: (5, "x")}, {1: (5, "x")}], None),
        ([{1: (5, "x")}, {1: (5, "x")}, {}], None),
        ([], None),
    ],
)
def test_replica_checksums_are_compared_only_at_the_same_log_index(
    nodes: list[dict[int, tuple[int, str]]], verdict: bool | None
) -> None:
    assert compare(nodes) is verdict


def test_replica_checksum_comparison_can_ignore_missing_replicas() -> None:
    nodes = [{1: (5, "x"), 2: (1, "a")}, {1: (5, "x")}, {}]
    assert compare(nodes) is None and compare(nodes, complete=False) is True
    assert compare([{1: (5, "x")}, {1: (5, "y")}, {}], complete=False) is False
