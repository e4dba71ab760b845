"""Golden scripts (commands with expected output) for the leaseholder.

A script can name the safety rules that it covers, and must fail when one of those rules is disabled.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.golden import golden_paths, run_golden
from tests.support.ranges.canaries import canaries_of
from tests.support.ranges.range_script import RangeScript
from txndb.exceptions import InternalError
from txndb.sim.broken import without

PATHS = golden_paths("leaseholder")


@pytest.mark.slow
@pytest.mark.golden
@pytest.mark.parametrize("path", PATHS, ids=lambda path: path.stem)
def test_leaseholder_matches_the_golden_script(path: Path) -> None:
    """Run one script against a leaseholder, and compare the output with the output recorded in the script."""
    run_golden(path, RangeScript().handle)


@pytest.mark.parametrize(
    ("path", "rule"),
    [(p, rule) for p in PATHS for rule in canaries_of(p)],
    ids=lambda value: str(value)[-24:],
)
def test_golden_script_fails_when_the_safety_rule_it_covers_is_disabled(path: Path, rule: str) -> None:
    with without([rule]), pytest.raises((AssertionError, InternalError)):
        run_golden(path, RangeScript().handle, may_rewrite=False)
