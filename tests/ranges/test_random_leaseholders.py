"""Leaseholders keep transactions serializable under seeded random faults, and the same faults expose a disabled
safety rule. The test harness is in `leaseholder_world`.
"""

from __future__ import annotations

import pytest

from tests.support.fuzz.budget import seeds
from tests.support.ranges import gateway_model
from tests.support.ranges.leaseholder_world import Violation, run_random_faults
from txndb.exceptions import InternalError
from txndb.ranges.lockitems import SHARED
from txndb.sim.broken import without


@pytest.mark.fuzz
def test_transactions_stay_serializable_under_random_faults() -> None:
    chosen = seeds(15)
    assert sum(run_random_faults(seed).count_committed() for seed in chosen) > len(chosen)


def test_same_seed_gives_the_same_run() -> None:
    assert run_random_faults(7).lines == run_random_faults(7).lines


@pytest.mark.slow
@pytest.mark.parametrize(("canary", "first"), [("K2", 0), ("R4", 17)])
def test_random_faults_expose_a_disabled_safety_rule(
    canary: str, first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one safety rule disabled, a run under random faults must detect a violation.

    The test tries up to 40 seeds, starting at `first`, a seed that is known to expose that rule.
    """
    if canary == "K2":  # The canary does not patch the model gateways of this test.
        monkeypatch.setattr(gateway_model, "WRITTEN", SHARED)
    with without([canary]), pytest.raises((Violation, InternalError)):
        for seed in range(first, first + 40):
            run_random_faults(seed)
