"""Tests of the pytest option `--strict-skips`, on a small suite whose only missing prerequisite is the Git history."""

import os
import subprocess
import sys

import pytest

from tests.support.skips import ROOT

pytestmark = pytest.mark.slow

CONFTEST = """
from tests.support import skips
skips.is_available = lambda capability: capability is not skips.Capability.GIT_HISTORY
"""
HEADER = "import pytest\nfrom tests.support.skips import Capability, require\n"


def run_suite(directory, option):
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.support.skips", option],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )


@pytest.mark.parametrize(
    ("source", "is_expected"),
    [
        ("def test_skip(): require(Capability.GIT_HISTORY)", True),
        ("def test_skip(): pytest.skip(Capability.MOUNTS.skip_reason)", False),
        ("pytest.importorskip('not_installed')", False),
    ],
)
def test_skipped_test_fails_the_run_unless_the_machine_lacks_its_prerequisite(tmp_path, source, is_expected):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_passing.py").write_text("def test_pass(): pass")
    (tmp_path / "test_skipping.py").write_text(HEADER + source)
    run = run_suite(tmp_path, "--strict-skips")
    assert run.returncode == (0 if is_expected else 1), run.stdout + run.stderr
    assert "expected because this machine lacks the Git history" in run.stdout
    assert ("UNEXPECTED SKIP test_skipping.py" in run.stdout) is not is_expected


@pytest.mark.parametrize(
    ("has_wheel", "summary"), [(False, "1 failed, 2 skipped in"), (True, "2 failed, 1 error in")]
)
def test_missing_rocksdict_skips_tests_only_on_a_python_without_its_wheel(tmp_path, has_wheel, summary):
    (tmp_path / "conftest.py").write_text(
        "from txndb.host import wheels\n"
        f"wheels.PYTHON_HAS_ALL_WHEELS = {has_wheel}\n"
        "wheels.find_spec = lambda package: None\n"
    )
    failure = """raise ImportError("No module named 'rocksdict'")"""
    (tmp_path / "test_module.py").write_text(failure)
    (tmp_path / "test_functions.py").write_text(
        f"def test_rocksdb(): {failure}\ndef test_other(): assert False"
    )
    assert summary in run_suite(tmp_path, "--continue-on-collection-errors").stdout
