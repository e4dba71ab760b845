"""Tests of txndb's pytest plugin. Most of them run pytest in a subprocess."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from txndb.testing.cluster import faketime_library
from txndb.testing.plugin import pytest_report_header, seed_of

TESTS = """
import pytest

def test_world(txndb_world):
    connection = txndb_world.connect(autocommit=True)
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    print("seed of the world:", txndb_world.seed)

@pytest.mark.txndb(nodes=1)
def test_size(txndb_world):
    assert txndb_world.nodes == (1,)

def test_that_fails(txndb_world):
    txndb_world.partition([1])
    txndb_world.crash(2)
    assert txndb_world.nodes == ()
"""


TEST_OF_CLOCKS = """
import pytest

@pytest.mark.txndb(nodes=1, clocks=True)
def test_clock(txndb_cluster):
    with txndb_cluster.connect(autocommit=True) as connection:
        look = "SELECT extract(epoch FROM now())"
        before = connection.execute(look).fetchall()[0][0]
        txndb_cluster.skew(1, 3_600_000_000)
        assert connection.execute(look).fetchall()[0][0] - before > 3_500
"""


def run(directory: Path, *options: str, tests: str = TESTS) -> str:
    (directory / "test_it.py").write_text(tests)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-s",
        "-p",
        "no:randomly",
        *options,
    ]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
    return done.stdout + done.stderr


def test_failure_report_shows_the_seed_and_the_injected_faults(tmp_path: Path) -> None:
    out = run(tmp_path, "--txndb-seed=77")
    assert "2 passed" in out and "1 failed" in out, out
    assert "txndb: --txndb-seed=77" in out
    assert f"seed of the world: {seed_of(77, 'test_it.py::test_world')}" in out
    assert 'repeat with: pytest "test_it.py::test_that_fails" --txndb-seed=77' in out
    assert "partition [[1], [2, 3]]" in out and "n2 lost power" in out


def test_pytest_marker_with_clocks_enabled_allows_clock_skew_on_a_real_cluster(tmp_path: Path) -> None:
    if faketime_library() is None:
        pytest.skip("libfaketime is not installed (Debian: faketime)")
    out = run(tmp_path, tests=TEST_OF_CLOCKS)
    assert "1 passed" in out, out


def test_pytest_header_shows_the_random_seed(request: pytest.FixtureRequest) -> None:
    """The header of pytest's report shows the `--txndb-seed` of the run.

    The test needs no subprocess, because the plugin is also active in the pytest session that runs it.
    """
    drawn = request.config.getoption("--txndb-seed")
    assert drawn is not None and pytest_report_header(request.config) == f"txndb: --txndb-seed={drawn}"
