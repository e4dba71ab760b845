"""Runs the Raft core's golden scripts: text files of commands with their expected output."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.golden import golden_paths, run_golden
from tests.support.raft.script import RaftScript


@pytest.mark.golden
@pytest.mark.parametrize("path", golden_paths("raft"), ids=lambda path: path.stem)
def test_raft_matches_the_golden_script(path: Path) -> None:
    run_golden(path, RaftScript().handle)
