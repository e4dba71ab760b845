"""Runs the Raft core's golden scripts: text files of commands with their expected output."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.golden import golden_paths, run_golden
from tests.support.raft.script import RaftScript
from tests.support.ranges.canaries import canaries_of
from txndb.sim.broken import without


@pytest.mark.golden
@pytest.mark.parametrize("path", golden_paths("raft"), ids=lambda path: path.stem)
def test_raft_matches_the_golden_script(path: Path) -> None:
    run_golden(path, RaftScript().handle)


@pytest.mark.parametrize(
    ("path", "rule"),
    [pytest.param(path, rule, id=rule) for path in golden_paths("raft") for rule in canaries_of(path)],
)
def test_script_has_another_output_without_its_rule(path, rule):
    with without([rule]), pytest.raises(AssertionError, match=path.name):
        run_golden(path, RaftScript().handle, may_rewrite=False)
