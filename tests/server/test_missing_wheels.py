"""Tests txndb on a Python for which rocksdict has no wheel, by hiding that package."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

import txndb
from txndb.errors import StoreError
from txndb.host import wheels
from txndb.shell.cli import main
from txndb.testing.cluster import RealCluster

ADVICE = "Use Python 3.11 to 3.14: create an environment with `python3.14 -m venv DIR`"
HIDE_ROCKSDICT = """import sys, txndb.host.wheels
sys.modules["rocksdict"] = None
txndb.host.wheels.PYTHON_HAS_ALL_WHEELS = False
"""


@pytest.fixture(autouse=True)
def hide_rocksdict(monkeypatch, tmp_path, tmp_path_factory):
    """Hide the package from this process and its children, and work in an empty directory."""
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    monkeypatch.setattr(wheels, "PYTHON_HAS_ALL_WHEELS", False)
    site = tmp_path_factory.mktemp("site")
    (site / "sitecustomize.py").write_text(HIDE_ROCKSDICT)
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(("has_wheel", "advice"), [(False, ADVICE), (True, "pip install rocksdict")])
def test_embedded_database_gives_advice_and_creates_no_directory(monkeypatch, has_wheel, advice):
    monkeypatch.setattr(wheels, "PYTHON_HAS_ALL_WHEELS", has_wheel)
    with pytest.raises(txndb.Error, match=advice):
        txndb.connect("./bank.db")
    assert not os.listdir()


@pytest.mark.parametrize("processes", ["1", "2"])
def test_node_names_a_suitable_python_and_creates_no_directory(processes):
    listeners = [f"--{name}=127.0.0.1:0" for name in ("sql", "rpc", "http")]
    command = [sys.executable, "-m", "txndb.server", "start", "--data=n1", "--processes", processes]
    run = subprocess.run([*command, *listeners], capture_output=True, text=True)
    assert run.returncode == 1 and ADVICE in run.stderr and "Traceback" not in run.stderr
    assert not os.listdir()


@pytest.mark.parametrize(
    "command",
    [
        "node recover --data . --lost 2",
        "node time-offset --data .",
        "demo --nodes 2",
        "jepsen --workload bank --nemesis kill",
    ],
)
def test_tool_names_a_suitable_python_and_creates_no_file(command):
    os.mkdir("engine")
    result = CliRunner().invoke(main, command)
    assert result.exit_code != 0 and ADVICE in result.output
    assert os.listdir() == ["engine"]


def test_backup_is_verified_without_storage_on_disk(tmp_path):
    with txndb.connect(autocommit=True) as connection:
        connection.execute(f"BACKUP INTO '{tmp_path}'")
    assert "all files are intact" in CliRunner().invoke(main, "backup verify .").output


def test_real_cluster_runs_in_memory_and_refuses_the_faults_that_need_a_disk(tmp_path):
    with RealCluster(tmp_path, 1) as cluster:
        for fault in (cluster.restart, cluster.stall_disk):
            with pytest.raises(StoreError, match=wheels.NO_ROCKSDICT):
                fault(1)
        assert cluster.connect().execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.breadth(reason="It is a variant of the demo, whose main form the gate runs.")
@pytest.mark.process
def test_demo_survives_the_loss_of_its_leader_and_says_what_it_left_out():
    result = CliRunner().invoke(main, "demo --seconds 2 --json")
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["killed_node"]
    assert "leaves out storage on disk" in result.stderr
