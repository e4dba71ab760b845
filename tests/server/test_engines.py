"""Tests of how a data directory gets and keeps its storage engine, and of clusters that have both engines."""

import asyncio
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

import txndb
from bench.support.clusters import read_metrics
from tests.support.releases import RELEASES, extract
from tests.support.waiting import wait_until
from txndb.exceptions import StoreError
from txndb.host import wheels
from txndb.server.disk.datadir import DataDir
from txndb.shell.cli import main
from txndb.testing.cluster import RealCluster
from txndb.tools.demo import replicas_agree
from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated

ADVICE = "Use Python 3.11 to 3.14: create an environment with `python3.14 -m venv DIR`"
HIDE_ROCKSDICT = """import sys, txndb.host.wheels
sys.modules["rocksdict"] = None
txndb.host.wheels.PYTHON_HAS_ALL_WHEELS = False
"""
DIRECTIONS = [("rocksdb", "sqlite"), ("sqlite", "rocksdb")]
FILES = "txndb_snapshot_files_total"
DIGEST = "SELECT count(*), sum(hashtext(v)) FROM t"


@pytest.fixture
def without_rocksdict(monkeypatch, tmp_path, tmp_path_factory):
    """Hide the package from this process and its children, as on a Python that has no wheel of it."""
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    monkeypatch.setattr(wheels, "PYTHON_HAS_ALL_WHEELS", False)
    site = tmp_path_factory.mktemp("site")
    (site / "sitecustomize.py").write_text(HIDE_ROCKSDICT)
    monkeypatch.setenv("PYTHONPATH", str(site), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


def run(target, *statements):
    """Run statements on a URL or an embedded database, and return the rows of the last one."""
    with txndb.connect(target, autocommit=True) as connection:
        for statement in statements:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def test_new_directory_uses_rocksdb_where_that_is_installed(tmp_path):
    DataDir.open(tmp_path / "chosen", "rocksdb").close()
    DataDir.open(tmp_path / "default").close()
    assert sorted(os.listdir(tmp_path / "default")) == sorted(os.listdir(tmp_path / "chosen"))
    assert (tmp_path / "default" / "engine").is_dir()


@pytest.mark.slow
def test_embedded_database_uses_sqlite_without_rocksdict_and_keeps_it_afterwards(
    without_rocksdict, monkeypatch
):
    run("./bank.db", "CREATE TABLE t AS SELECT 7")
    assert Path("bank.db/engine").read_text() == "sqlite\n"
    monkeypatch.setattr(wheels, "PYTHON_HAS_ALL_WHEELS", True)
    assert run("./bank.db", "SELECT * FROM t") == [(7,)]
    assert not [path for path in Path("bank.db").rglob("*") if path.stat().st_mode & 0o077]
    assert "has an offset of 0 s" in CliRunner().invoke(main, "node time-offset --data bank.db").output


def test_broken_installation_does_not_silently_get_another_engine(without_rocksdict, monkeypatch):
    monkeypatch.setattr(wheels, "PYTHON_HAS_ALL_WHEELS", True)
    with pytest.raises(txndb.Error, match="pip install rocksdict"):
        txndb.connect("./bank.db")
    assert not os.listdir()


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "start --data . --sql 0 --rpc 0 --http 0",
        "start --data . --sql 0 --rpc 0 --http 0 --processes 2",
        "node recover --data . --lost 2",
        "node time-offset --data .",
    ],
    ids=["start", "processes", "recover", "time-offset"],
)
def test_command_on_a_rocksdb_directory_names_a_suitable_python_and_creates_no_file(
    without_rocksdict, command
):
    os.mkdir("engine")
    done = subprocess.run(
        [sys.executable, "-m", "txndb.shell.cli", *command.split()], capture_output=True, text=True
    )
    assert done.returncode == 1 and ADVICE in done.stderr and "Traceback" not in done.stderr
    assert os.listdir() == ["engine"]


def test_embedded_database_in_a_rocksdb_directory_names_a_suitable_python(without_rocksdict):
    os.makedirs("bank.db/engine")
    with pytest.raises(txndb.Error, match=ADVICE):
        txndb.connect("./bank.db")
    assert os.listdir("bank.db") == ["engine"]


def test_sqlite_directory_names_the_extra_if_that_is_missing(tmp_path, monkeypatch):
    DataDir.open(tmp_path, "sqlite").close()
    before = contents(tmp_path)
    monkeypatch.setitem(sys.modules, "apsw", None)
    with pytest.raises(txndb.Error, match=r"pip install 'txndb\[sqlite\]'"):
        txndb.connect(tmp_path)
    assert contents(tmp_path) == before


@pytest.mark.parametrize(("created", "requested"), DIRECTIONS)
def test_directory_refuses_another_engine(tmp_path, created, requested):
    DataDir.open(tmp_path, created).close()
    before = contents(tmp_path)
    with pytest.raises(StoreError, match=rf"created with --store {created}.* replace the node"):
        DataDir.open(tmp_path, requested)
    assert contents(tmp_path) == before


def test_directory_of_an_unknown_engine_is_refused(tmp_path):
    (tmp_path / "engine").write_text("future\n")
    with pytest.raises(StoreError, match="unknown storage engine 'future'"):
        DataDir.open(tmp_path)


def test_sqlite_directory_that_has_lost_its_record_gets_it_back(tmp_path):
    DataDir.open(tmp_path, "sqlite").close()
    (tmp_path / "engine").unlink()
    DataDir.open(tmp_path).close()
    assert (tmp_path / "engine").read_text() == "sqlite\n"


@pytest.mark.old_releases
@pytest.mark.process
def test_release_without_sqlite_refuses_a_sqlite_directory_and_changes_nothing(tmp_path):
    extract(RELEASES[21], tmp_path, "txndb")
    DataDir.open(tmp_path / "data", "sqlite").close()
    before = contents(tmp_path / "data")
    node = LocalNode(1, tmp_path, [], environment={"PYTHONPATH": str(tmp_path), "PYTHONSAFEPATH": "1"})
    node.spawn()
    try:
        with pytest.raises(StoreError, match=r"cannot (use|open) the data directory"):
            node.wait_ready()
    finally:
        node.kill()
    assert contents(tmp_path / "data") == before


@pytest.mark.slow
@pytest.mark.process
def test_further_processes_get_the_engine_of_the_directory(tmp_path):
    DataDir.open(tmp_path / "node1" / "data", "sqlite").close()
    with LocalCluster(tmp_path, 1, ["--processes", "2"]):
        assert (tmp_path / "node1/data/processes/2/engine").read_text() == "sqlite\n"


@pytest.mark.slow
@pytest.mark.process
def test_forking_with_an_open_sqlite_database_neither_hangs_the_child_nor_harms_the_parent(without_rocksdict):
    program = Path(__file__).parents[1] / "client" / "forking.py"
    done = subprocess.run(
        [sys.executable, "-W", "ignore::DeprecationWarning", program], capture_output=True, text=True
    )
    assert (done.stdout, done.stderr) == ("4\n", "")


@pytest.mark.slow
@pytest.mark.process
def test_sqlite_node_survives_a_stalled_disk_and_a_crash(without_rocksdict, tmp_path):
    with RealCluster(tmp_path, 1) as cluster:
        with cluster.connect() as connection:
            connection.execute("CREATE TABLE t AS SELECT generate_series(1, 20000) AS k")
        cluster.stall_disk(1)
        cluster.crash(1)
        cluster.restart(1)
        assert cluster.connect().execute("SELECT count(*) FROM t").fetchall() == [(20_000,)]


@pytest.mark.slow
@pytest.mark.parametrize("direction", DIRECTIONS)
def test_backup_moves_a_database_to_the_other_engine(tmp_path, direction):
    source, target = (tmp_path / store for store in direction)
    for directory in (source, target):
        DataDir.open(directory, directory.name).close()
    setup = "CREATE TABLE t AS SELECT repeat(md5(k::text), k) AS v FROM generate_series(1, 100) k"
    digest = run(source, setup, f"BACKUP INTO '{tmp_path}/backup'", DIGEST)
    assert run(target, f"RESTORE TABLE t FROM LATEST IN '{tmp_path}/backup'", DIGEST) == digest


def load(node, first_key, count):
    keys = f"generate_series({first_key}, {first_key + count - 1})"
    run(node.url, f"INSERT INTO t SELECT k, repeat(md5(k::text), 30 + k % 50) FROM {keys} k")


def start_node(cluster, store):
    node = cluster.define_node(["--store", store, "--memory", "1GB"])
    cluster.restart(node)
    wait_replicated([member for member in cluster.nodes if member.is_running], timeout_s=120)
    return node


@pytest.mark.slow
@pytest.mark.process
def test_nodes_of_both_engines_form_one_cluster(tmp_path):
    with closing(LocalCluster(tmp_path, 0)) as cluster:
        first = start_node(cluster, "sqlite")
        run(first.url, "CREATE TABLE t (k int PRIMARY KEY, v text)")
        load(first, 0, 100)
        second = start_node(cluster, "rocksdb")
        load(second, 100, 100)
        assert asyncio.run(replicas_agree(cluster.nodes))


@pytest.mark.long(reason="Another test forms a cluster of both engines, with less data.")
@pytest.mark.process
@pytest.mark.parametrize(("old", "new"), DIRECTIONS)
def test_cluster_changes_its_engine_by_replacing_nodes_between_bulk_loads(tmp_path, old, new):
    """The table is large enough that Raft snapshots and loads are converted by workers, and become files in RocksDB."""
    with closing(LocalCluster(tmp_path, 0)) as cluster:
        first = start_node(cluster, old)
        run(first.url, "CREATE TABLE t (k int PRIMARY KEY, v text)")
        load(first, 0, 25_000)
        digest = run(first.url, DIGEST)
        second = start_node(cluster, new)
        third = start_node(cluster, new)
        assert bool(read_metrics(second, FILES)[FILES]) == (new == "rocksdb")
        run(second.url, f"BACKUP INTO '{tmp_path}/backup'", "DROP TABLE t")
        run(
            second.url,
            f"RESTORE TABLE t FROM LATEST IN '{tmp_path}/backup'",
            "CREATE INDEX ON t (left(v, 800))",
        )
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            cluster.spawn(node)
        for node in cluster.nodes:
            node.wait_ready()
        assert asyncio.run(replicas_agree(cluster.nodes, timeout_s=120))

        fourth = cluster.define_node(["--store", new])
        cluster.restart(fourth)
        result = CliRunner().invoke(main, ["node", "decommission", str(first.info.node), "--url", second.url])
        assert result.exit_code == 0, result.output
        wait_until(lambda: not first.is_running)
        assert asyncio.run(replicas_agree([second, third, fourth], timeout_s=120))
        assert run(fourth.url, DIGEST) == digest
