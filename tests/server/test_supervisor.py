"""Tests of `txndb start --processes N`, which runs several worker processes as a single service."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import psycopg
import pytest

import txndb
from tests.support.waiting import wait_until
from txndb.host import platform
from txndb.server.config import ConfigError, ServerConfig, parse_processes
from txndb.server.disk.machinedir import MachineDir
from txndb.server.supervisor import Supervisor
from txndb.tools.localcluster import LocalNode

pytestmark = pytest.mark.process


def query(machine, sql):
    with psycopg.connect(machine.url, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else None


def gateways(machine):
    return {query(machine, "SELECT pg_backend_pid() >> 20")[0][0] for _ in range(4)}


def worker_pid(machine, directory):
    return int((machine.directory / "data" / directory / "LOCK").read_text())


def has_ended(pid):
    try:
        with open(f"/proc/{pid}/stat") as stat:
            return stat.read().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


def start_error(machine, *options):
    command = [sys.executable, "-m", "txndb.server", "start", "--data", machine.directory / "data", *options]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 1
    return ended.stderr


@pytest.fixture
def machine(tmp_path):
    node = LocalNode(1, tmp_path, ["--processes", "2"])
    node.spawn()
    try:
        node.wait_ready()
        yield node
    finally:
        node.stop()


@pytest.mark.slow
def test_worker_processes_share_a_sql_address_are_restarted_if_killed_and_stop_together(machine):
    assert (machine.info.nodes, machine.info.pid) == ((1, 2), machine.process.pid)
    assert gateways(machine) == {1, 2}
    with urlopen(f"http://{machine.info.http}/metrics") as answer:
        assert b'txndb_serving{node="1"} 1.0\ntxndb_serving{node="2"} 1.0' in answer.read()
    # A range may be moving to the new process now, which can abort a transaction of several statements.
    query(machine, "CREATE TABLE t (k int PRIMARY KEY)")
    query(machine, "INSERT INTO t SELECT generate_series(1, 100)")
    query(machine, "ALTER TABLE t SPLIT AT VALUES (50), (200)")
    holders = "SELECT array_agg(node_id ORDER BY node_id) FROM txndb_internal.replicas"
    wait_until(lambda: query(machine, holders) == [([1, 1, 2, 2],)])

    # The cancel request is the next connection, so it reaches the other process.
    asleep = "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'"
    for protocol in ("3.0", "3.2"):  # The newer one has longer keys.
        with (
            psycopg.connect(machine.url, autocommit=True, max_protocol_version=protocol) as sleeper,
            ThreadPoolExecutor() as pool,
        ):
            sleeping = pool.submit(sleeper.execute, "SELECT pg_sleep(60)")
            with psycopg.connect(machine.url, autocommit=True) as watcher, psycopg.connect(machine.url):
                wait_until(lambda: watcher.execute(asleep).fetchall())
            sleeper.cancel_safe()
            assert isinstance(sleeping.exception(30), psycopg.errors.QueryCanceled)

    for directory in ("processes/2", "."):
        pid = worker_pid(machine, directory)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda pid=pid: has_ended(pid) and gateways(machine) == {1, 2})
        assert query(machine, "SELECT count(*) FROM t") == [(100,)]
    wait_until(lambda: urlopen(f"http://{machine.info.http}/healthz").close() is None)

    pids = [worker_pid(machine, directory) for directory in (".", "processes/2")]
    # The rows lie in three ranges, so one belongs to the other worker, which has no client of its own.
    with psycopg.connect(machine.url) as writer:
        writer.execute("INSERT INTO t VALUES (0), (101), (201)")
        machine.process.terminate()
        wait_until(lambda: machine.log_path.read_text().count("stopping: draining") == 2)
        writer.execute("SELECT pg_sleep(0.5)")
    assert machine.process.wait(60) == 0
    assert all(map(has_ended, pids))
    with pytest.raises(txndb.Error, match="was started with --processes"):
        txndb.connect(machine.directory / "data")
    assert "holds the data of 2 processes" in start_error(machine)


@pytest.mark.slow
def test_worker_processes_exit_with_a_killed_supervisor_and_one_can_be_decommissioned_after_restart(machine):
    query(machine, "CREATE TABLE t AS SELECT 7")
    assert "is in use by another node" in start_error(machine, "--processes", "2", "--sql", "127.0.0.2")
    pids = [worker_pid(machine, directory) for directory in (".", "processes/2")]
    machine.kill()
    wait_until(lambda: all(map(has_ended, pids)))
    machine.spawn()
    machine.wait_ready()
    query(machine, "ALTER NODE 2 DECOMMISSION")
    wait_until((machine.directory / "data/processes/2.decommissioned").exists)
    assert gateways(machine) == {1}
    assert query(machine, "TABLE t") == [(7,)]
    machine.stop()
    (machine.directory / "data/processes/1.decommissioned").touch()
    assert "has been decommissioned" in start_error(machine, "--processes", "2")


def test_second_worker_process_uses_rpc_and_advertised_ports_one_above_the_first(tmp_path):
    config = ServerConfig(tmp_path, advertise="db1:7000")
    supervisor = Supervisor(config, MachineDir(tmp_path), 2)
    second = supervisor._config_of(supervisor._workers[1], config, config.listeners({})["rpc"])
    assert (second.rpc, second.advertise) == ("127.0.0.1:7434", "db1:7001")


@pytest.mark.parametrize("text", ["0", "-1", "two", "", "257"])
def test_invalid_process_count_is_rejected(text):
    with pytest.raises(ConfigError, match="expected auto, or a number"):
        parse_processes(text)


def test_usable_cores_respects_the_cgroup_cpu_quota(tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "_CGROUPS", tmp_path)
    (tmp_path / "cpu.max").write_text("max 100000\n")
    assert platform.usable_cores() == len(os.sched_getaffinity(0))
    (tmp_path / "cpu.max").write_text("150000 100000\n")
    assert platform.usable_cores() == 1


CGROUPS_V1 = "4:memory:/a.slice/db\n3:cpu,cpuacct:/a.slice/db\n0::/a.slice/db\n"


@pytest.mark.parametrize(
    ("own_groups", "memory", "cpu"),
    [
        ("0::/a.slice/db\n", "a.slice/memory.high", None),
        (CGROUPS_V1, "memory/memory.limit_in_bytes", "cpu"),
        (CGROUPS_V1, "memory/a.slice/db/memory.limit_in_bytes", "cpu/a.slice/db"),
    ],
    ids=["memory.high", "v1 container", "v1 service"],
)
def test_limits_are_found_in_each_layout_of_control_groups(tmp_path, monkeypatch, own_groups, memory, cpu):
    files = {"own": own_groups, memory: 1 << 30, "cpu/a.slice/cpu.cfs_quota_us": -1}
    files["cpu/a.slice/cpu.cfs_period_us"] = 100_000
    if cpu:
        files |= {f"{cpu}/cpu.cfs_quota_us": 300_000, f"{cpu}/cpu.cfs_period_us": 100_000}
    for name, value in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    monkeypatch.setattr(platform, "_CGROUPS", tmp_path)
    monkeypatch.setattr(platform, "_OWN_CGROUP", tmp_path / "own")
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: range(64))
    assert (platform.memory_limit_bytes(), platform.usable_cores()) == (1 << 30, 3 if cpu else 64)
