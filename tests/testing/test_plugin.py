"""Tests of txndb's pytest plugin. Most of them run pytest in a subprocess."""

from __future__ import annotations

import sys
from functools import partial
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.client.pytest_run import run_pytest
from txndb.testing.cluster import faketime_library
from txndb.testing.plugin import pytest_report_header, seed_of

pytestmark = pytest.mark.slow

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


run = partial(run_pytest, tests=TESTS)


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


@pytest.mark.quick
def test_pytest_header_shows_the_random_seed(request: pytest.FixtureRequest) -> None:
    """The header of pytest's report shows the `--txndb-seed` of the run.

    The test needs no subprocess, because the plugin is also active in the pytest session that runs it.
    """
    drawn = request.config.getoption("--txndb-seed")
    assert drawn is not None and pytest_report_header(request.config) == f"txndb: --txndb-seed={drawn}"


TEST_OF_SETTINGS = """
import pytest, txndb

pytestmark = pytest.mark.txndb(compatibility="postgres18")

@pytest.mark.txndb(nodes=1, settings={"statement_timeout": "9s"}, limits={"lock_wait": "1s"}, mode="fast")
def test_settings(txndb_world):
    first, second = txndb_world.connect(autocommit=True), txndb_world.connect()
    assert first.execute("SHOW transaction_isolation").fetchone() == ("read committed",)
    assert first.execute("SHOW statement_timeout").fetchone() == ("9s",)
    first.execute("CREATE TABLE t AS SELECT 1 AS a")
    second.execute("UPDATE t SET a = 2")
    with pytest.raises(txndb.OperationalError, match="lock"):
        first.execute("UPDATE t SET a = 3")

@pytest.mark.txndb(compatibility="postgres81")
def test_wrong_mode(txndb_world):
    pass
"""


def test_marker_configures_the_nodes_and_warns_of_unknown_arguments(tmp_path: Path) -> None:
    output = run(tmp_path, tests=TEST_OF_SETTINGS)
    assert "1 passed, 1 warning, 1 error" in output, output
    assert "the marker txndb ignores mode" in output
    assert "the nodes cannot start with --set txndb.compatibility=postgres81" in output


def test_repeat_command_works_in_the_directory_of_the_run(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests").mkdir()
    output = run_pytest(tmp_path / "tests", tests="def test_it(txndb_world): assert False")
    assert 'repeat with: pytest "test_it.py::test_it"' in output


@pytest.mark.quick
def test_pytest_does_not_rewrite_the_modules_of_txndb(monkeypatch):
    monkeypatch.delitem(sys.modules, "txndb.testing.world", raising=False)
    pytest.register_assert_rewrite("txndb.testing.world")  # pytest does this for an installed package.
    assert type(find_spec("txndb.testing.world").loader) is SourceFileLoader
