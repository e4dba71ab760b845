"""Tests of the pytest option `--strict-skips`, on a small suite whose only missing prerequisite is the Git history."""

import os
import subprocess
import sys

import pytest

from tests.support.skips import ROOT

CONFTEST = """
from tests.support import skips
skips.is_available = lambda capability: capability is not skips.Capability.GIT_HISTORY
"""
HEADER = "import pytest\nfrom tests.support.skips import Capability, require\n"


@pytest.mark.slow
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
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.support.skips", "--strict-skips"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert run.returncode == (0 if is_expected else 1), run.stdout + run.stderr
    assert "expected because this machine lacks the Git history" in run.stdout
    assert ("UNEXPECTED SKIP test_skipping.py" in run.stdout) is not is_expected
