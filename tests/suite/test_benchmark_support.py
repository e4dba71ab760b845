"""The statistics with which the benchmarks compare systems, and how they find other builds."""

from __future__ import annotations

import math
import shutil
import subprocess
import sys
from random import Random

import pytest

from bench.support.builds import program_of
from bench.support.publish import for_manual
from bench.support.rounds import alternate, mean_ratio_of, ratio_of, ratio_over_starts


def test_interval_is_students_for_the_logarithms():
    margin = 4.303 * math.log(2) / math.sqrt(3)
    expected = (2, 2 / math.exp(margin), 2 * math.exp(margin))
    assert ratio_of([10, 2, 400], [10, 1, 100]) == pytest.approx(expected, rel=0.002)


@pytest.mark.slow
@pytest.mark.parametrize(("starts", "rounds", "bias"), [(1, 3, 0), (1, 12, 0), (2, 6, 0.2), (4, 6, 0.2)])
def test_interval_covers_the_true_ratio_in_95_of_100_trials(starts, rounds, bias):
    rng = Random(1)
    covered = 0
    for _ in range(500):
        biases = [rng.gauss(0, bias) for _ in range(starts)]
        ratio = ratio_over_starts(
            [[0.8 * rng.lognormvariate(one, 0.05) for _ in range(rounds)] for one in biases]
        )
        covered += ratio.low <= 0.8 <= ratio.high
    assert 460 <= covered <= 495


def test_alternating_rounds_cancel_a_drift_of_the_machine():
    slowdowns = (1.1**step for step in range(12))
    ours, _, theirs = alternate([3, 7, 2], 4, lambda cost, _: cost * next(slowdowns))
    assert ratio_of(ours, theirs).mean == pytest.approx(1.5)


def test_single_round_or_one_without_commits_gives_no_interval():
    assert f"{ratio_of([1], [4]):.2f}" == "0.25"
    assert f"{ratio_of([0, 2], [4, 4]):.2f}" == "0.25"


def test_interval_is_rounded_for_the_manual():
    table = f"| Workload | Ratio |\n|---|---|\n| update | {ratio_of([1, 2, 4], [1, 1, 1]):.3f} |"
    assert for_manual(table).endswith("| update | 2.0 (0.36 to 11) |\n")


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_build_is_a_revision_a_checkout_or_an_executable(tmp_path):
    server = tmp_path / "txndb" / "server"
    server.mkdir(parents=True)
    for package in (server, server.parent):
        (package / "__init__.py").touch()
    (server / "__main__.py").write_text("print('stored')")
    for arguments in (["init", "-q"], ["add", "."], ["write-tree"]):
        revision = subprocess.check_output(["git", *arguments], cwd=tmp_path, text=True).strip()
    (server / "__main__.py").write_text("print('edited')")
    for build, expected in ((revision, "stored\n"), (str(tmp_path), "edited\n")):
        with program_of(build, tmp_path) as program:
            assert subprocess.check_output(program, cwd=tmp_path, text=True) == expected
    with program_of(sys.executable, tmp_path) as program:
        assert program == [sys.executable]
    with pytest.raises(SystemExit, match="missing is not a Git revision"), program_of("missing", tmp_path):
        pass


def test_mean_of_workloads_has_the_spread_of_their_rounds_and_not_that_between_them():
    assert mean_ratio_of([([2, 4, 6], [1, 2, 3]), ([8, 8, 8], [1, 1, 1])]) == pytest.approx((4, 4, 4))
    assert mean_ratio_of([([1, 4, 16], [1, 1, 1]), ([5, 5, 5], [5, 5, 5])]) == pytest.approx(
        ratio_of([1, 2, 4], [1, 1, 1])
    )
