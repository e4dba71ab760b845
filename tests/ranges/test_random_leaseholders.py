"""Seeded storms around leaseholders (`leaseholder_world`), and proof that the judge would see a bug."""

from __future__ import annotations

import pytest

from tests.support.fuzz.budget import seeds
from tests.support.ranges import gateway_stories
from tests.support.ranges.leaseholder_world import Violation, run_storm
from txndb.errors import InternalError
from txndb.ranges.lockitems import SHARED
from txndb.sim.broken import without


@pytest.mark.fuzz
def test_storms() -> None:
    chosen = seeds(15)
    assert sum(run_storm(seed).count_committed() for seed in chosen) > len(chosen)


def test_the_same_seed_is_the_same_story() -> None:
    assert run_storm(7).lines == run_storm(7).lines


@pytest.mark.parametrize(("canary", "first"), [("K2", 0), ("R4", 17)])
def test_storms_catch_a_rule_that_is_switched_off(
    canary: str, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`first`: a seed that does."""
    if canary == "K2":  # the storms' gateways are their own
        monkeypatch.setattr(gateway_stories, "WRITTEN", SHARED)
    with without([canary]), pytest.raises((Violation, InternalError)):
        for seed in range(first, first + 40):
            run_storm(seed)
