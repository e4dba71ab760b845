"""Tests of the option `--record-durations`."""

import os
import subprocess
import sys

import pytest

from tests.support import durations
from tests.support.durations import FIXTURES, Key
from tests.support.skips import ROOT

SAMPLE = """
import subprocess, sys, pytest
from tests.support import timing

timing.duration_s = lambda steps: 0.001  # The costs are then plain milliseconds.
WORK = "import sys, time\\nwhile time.process_time() < 0.3: pass\\nprint(flush=True)\\nsys.stdin.read()"

@pytest.fixture(scope="module")
def server():
    with subprocess.Popen([sys.executable, "-c", WORK], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield

def test_idle(server):
    pass

def test_child():
    subprocess.run([sys.executable, "-c", WORK], input=b"")

def test_skipped():
    pytest.skip()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the recorder reads /proc")
def test_recorder_counts_running_and_ended_children_and_keeps_other_records(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    earlier = {Key("test_other.py", "test_other", "1"): 7, Key("test_sample.py", "test_skipped", ""): 9000}
    durations.save(tmp_path, earlier)
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.durations", "--record-durations"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)

    costs = durations.load(tmp_path)
    assert earlier.items() <= costs.items()
    assert Key("test_sample.py", "test_idle", "") in costs
    assert costs[Key("test_sample.py", FIXTURES, "server")] > 250
    assert costs[Key("test_sample.py", "test_child", "")] > 250
