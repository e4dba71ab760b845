"""Tests that simulations stream results, although their tables are far smaller than the buffer of a result."""

import pytest

from txndb.sim.canaries.scenes import BANK
from txndb.sim.run import NODE_PARTS, run_options

pytestmark = pytest.mark.slow


def test_bank_adds_up_while_its_results_are_streamed_and_aborted():
    missing = {
        "a result was streamed from a snapshot",
        "a result was streamed in a read-write transaction",
        "a streamed result ended with 40001",
    }
    scene = BANK.but(stresses=("pieces",), think_us=5_000, seconds=0.3, reader_yield_ms=-1)
    for seed in range(1, 21):
        report, _ = run_options(scene.options(seed), NODE_PARTS)
        assert report.ok, report.violation
        missing.difference_update(report.situations)
        if not missing:
            break
    assert not missing
