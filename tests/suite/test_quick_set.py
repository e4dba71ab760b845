"""`make test` leaves out the slow tests, but still touches every part of txndb."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.skips import ROOT

REQUIRED = (
    "tests/sim/test_seeds.py::test_database_has_no_violations_under_all_faults[",
    "tests/security/test_between_nodes.py::test_tls_cluster_survives_the_crash_of_its_leader",
)
"""A simulated seed under faults, and three real nodes that lose their leader."""
COMPARED = "tests/sql/test_against_postgres.py"
HEADER = """import subprocess, pytest
from txndb.sim.world import World
"""


def run_pytest(*arguments, **options):
    command = [sys.executable, "-m", "pytest", "-q", *arguments]
    return subprocess.run(command, capture_output=True, text=True, **options).stdout


@pytest.mark.slow
def test_quick_set_covers_every_package_the_compared_statements_a_seed_and_a_lost_leader():
    listed = run_pytest("--collect-only", "-m", "not (slow or live_postgres or old_releases)", cwd=ROOT)
    tests = [line for line in listed.splitlines() if "::" in line]
    assert [name for name in REQUIRED if not any(test.startswith(name) for test in tests)] == []

    scripts = "".join(f"\n{path.read_text('utf-8')}" for path in ROOT.glob("tests/sql/postgres*/*.txt"))
    assert sum(test.startswith(COMPARED) for test in tests) == scripts.count("\n== ")

    sources = "".join(
        (ROOT / path).read_text("utf-8") for path in {test.partition("::")[0] for test in tests}
    )
    imported = set(re.findall(r"(?:txndb\.|from txndb import )(\w+)", sources))
    assert {path.parent.name for path in ROOT.glob("txndb/*/__init__.py")} - imported == set()


@pytest.mark.slow
def test_unmarked_test_fails_if_it_runs_a_simulation_or_several_nodes(tmp_path):
    start = "subprocess.run(['true', 'txndb', 'start', '--join=127.0.0.1:1'])"
    (tmp_path / "test_costly.py").write_text(
        f"{HEADER}def test_simulation(): World.run(None)\n"
        f"@pytest.fixture(scope='module')\ndef cluster(): {start}\n"
        "def test_cluster(cluster): pass\n"
        "def test_one_node(): subprocess.run(['true', 'txndb', 'start'])\n"
        f"@pytest.mark.slow\ndef test_marked(): {start}\n"
    )
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    printed = run_pytest("-p", "tests.support.slow", cwd=tmp_path, env=environment)
    assert "because it runs a whole simulation" in printed and "because it runs txndb with --join" in printed
    assert re.search(r"1 failed, 2 passed.* 1 error", printed), printed
