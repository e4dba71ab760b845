"""Upgrades of real nodes from the earlier releases, which are extracted from the Git history."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache

import pytest

import txndb
from tests.support.releases import RELEASES, extract
from tests.support.waiting import wait_until
from txndb.exceptions import StoreError
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION
from txndb.testing.cluster import free_port
from txndb.tools.localcluster import LocalNode, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.old_releases]

OLD_VERSIONS = [version for version in RELEASES if version < PREVIOUS_VERSION]
TABLE = "CREATE TABLE t (k int PRIMARY KEY, v text, n serial UNIQUE); CREATE INDEX ON t (v)"
DEFINITIONS = """CREATE EXTENSION citext; CREATE TABLE parent (k int PRIMARY KEY, name citext CHECK (name <> ''));
    CREATE TABLE child (k int REFERENCES parent ON DELETE CASCADE); CREATE UNIQUE INDEX ON child ((k + 1)) WHERE k > 0;
    CREATE VIEW named AS SELECT k FROM parent JOIN child USING (k) WHERE name = 'ANN'"""


def use_definitions(nodes):
    for node in nodes:
        with txndb.connect(node.url, autocommit=True) as conn:
            # An upgrade changes descriptors, which may abort a transaction of several statements, as any DDL does.
            conn.execute("INSERT INTO parent VALUES (1, 'Ann')")
            conn.execute("INSERT INTO child VALUES (1)")
            assert conn.execute("TABLE named").fetchall() == [(1,)]
            with pytest.raises(txndb.IntegrityError):
                conn.execute("INSERT INTO child VALUES (1)")
            conn.execute("DELETE FROM parent")
            assert conn.execute("TABLE child").fetchall() == []


class Cluster:
    """Three nodes, each of which runs either an earlier release or this one."""

    def __init__(self, directory, stack, old):
        self.old = old
        self.nodes = {}
        self._directory = directory
        self._stack = stack
        self._ports = {}

    def spawn(self, number, release, *options):
        """Start a node. `release` is `self.old`, or None for this release."""
        others = [self._ports[other]["rpc"] for other in self.nodes if other != number]
        free = {name: f"127.0.0.1:{free_port()}" for name in ("sql", "rpc", "http")}
        ports = self._ports.setdefault(number, free)
        node = LocalNode(number, self._directory / str(number), options, environment=release, **ports)
        self.nodes[number] = node
        self._stack.callback(node.kill)
        node.spawn(others)
        return node

    def run(self, number, release, *options):
        if number in self.nodes and self.nodes[number].is_running:
            assert self.nodes[number].stop() == 0
        self.spawn(number, release, *options).wait_ready(90)

    def found(self, *options):
        for number in (1, 2, 3):
            self.run(number, self.old, *options)
        wait_replicated(list(self.nodes.values()))
        self.query(1, TABLE, "ALTER TABLE t SPLIT AT VALUES (0)")

    def query(self, number, *statements):
        with txndb.connect(self.nodes[number].url, autocommit=True) as conn:
            cursor = [conn.execute(sql) for sql in statements][-1]
            return cursor.description and cursor.fetchall()

    def versions(self, *numbers):
        return {self.nodes[number].status()["cluster_version"] for number in numbers}


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """A function that returns the environment of an earlier release, whose modules all its nodes compile only once."""

    @cache
    def environment(version):
        directory = tmp_path_factory.mktemp(f"release{version}")
        extract(RELEASES[version], directory, "txndb")
        return {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1", "PYTHONDONTWRITEBYTECODE": ""}

    return environment


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


class Writer:
    """A client of one node, which inserts two rows at a time, each into another range, and expects no error."""

    def __init__(self, node, acknowledged):
        self._url = node.url
        self._acknowledged = acknowledged
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(1)

    def __enter__(self):
        self._task = self._pool.submit(self._write)
        self._wait_for_writes()

    def __exit__(self, *error):
        try:
            self._wait_for_writes()
        finally:
            self._stop.set()
            self._pool.shutdown()
        self._task.result()

    def _wait_for_writes(self):
        goal = len(self._acknowledged) + 3
        wait_until(lambda: self._task.done() or len(self._acknowledged) >= goal)

    def _write(self):
        with txndb.connect(self._url, autocommit=True) as conn:
            while not self._stop.wait(0.05):
                key = len(self._acknowledged) + 1
                conn.execute("INSERT INTO t VALUES (%s, 'a'), (%s, 'b')", (key, -key))
                self._acknowledged.append(key)
                assert conn.execute("SELECT sum(k) FROM t WHERE v || 'x' <> 'c'").fetchall() == [(0,)]


def test_rolling_upgrade_and_rollback_fail_no_client_of_another_node(tmp_path, stack, release):
    cluster = Cluster(tmp_path, stack, release(PREVIOUS_VERSION))
    acknowledged = []

    def roll(numbers, *how):
        for number in numbers:
            with Writer(cluster.nodes[number % 3 + 1], acknowledged):
                cluster.run(number, *how)

    cluster.found()
    cluster.query(1, "CREATE TABLE powers AS SELECT -18 AS n", "CREATE UNIQUE INDEX ON powers ((10.0 ^ n))")
    roll((1,), None, "--hold-version", str(PREVIOUS_VERSION))
    cluster.query(1, DEFINITIONS, 'CREATE INDEX ON parent ((name::text) COLLATE "en-x-icu")')
    use_definitions(cluster.nodes.values())
    roll((2, 3), None)
    assert cluster.versions(1, 2, 3) == {PREVIOUS_VERSION}
    roll((3, 2, 1), cluster.old)
    use_definitions(cluster.nodes.values())
    roll((1, 2, 3), None)
    with Writer(cluster.nodes[1], acknowledged):
        wait_until(lambda: cluster.versions(1, 2, 3) == {BINARY_VERSION})
        jobs = "SELECT status FROM txndb_internal.jobs WHERE job_type = 'UPGRADE'"
        wait_until(lambda: cluster.query(2, jobs))
        [(job_id,)] = cluster.query(2, jobs.replace("status", "job_id"))
        cluster.query(2, f"PAUSE JOB {job_id}", f"RESUME JOB {job_id}")  # It then begins at once.
        wait_until(lambda: cluster.query(2, jobs) == [("succeeded",)])
    cluster.query(3, "INSERT INTO powers VALUES (-19)")  # With the older results, both keys would be zero.
    use_definitions(cluster.nodes.values())
    with pytest.raises(StoreError, match=f"version {BINARY_VERSION}"):
        cluster.run(3, cluster.old)
    assert cluster.query(1, "SELECT k FROM t WHERE v = 'a' ORDER BY k") == [(key,) for key in acknowledged]
    assert cluster.query(1, "INSPECT DATABASE") == []


@pytest.mark.parametrize("version", [min(OLD_VERSIONS), PREVIOUS_VERSION])
def test_older_cluster_is_upgraded_as_a_whole_and_shuts_out_an_old_node(tmp_path, stack, release, version):
    upgrade_as_a_whole(tmp_path, stack, release, version)


@pytest.mark.long(reason="Another test upgrades from the oldest release, and from the previous one.")
@pytest.mark.parametrize("version", sorted(OLD_VERSIONS)[1:])
def test_cluster_of_each_release_between_is_upgraded_as_a_whole(tmp_path, stack, release, version):
    upgrade_as_a_whole(tmp_path, stack, release, version)


def upgrade_as_a_whole(tmp_path, stack, release, version):
    cluster = Cluster(tmp_path, stack, release(version))
    held = ("--hold-version", str(version - 1)) if version == PREVIOUS_VERSION else ()
    cluster.found(*held)
    cluster.query(1, "INSERT INTO t VALUES (1, 'a'), (-1, 'b')", *([DEFINITIONS] if version >= 3 else []))
    with pytest.raises(StoreError, match=r"still runs an earlier release.*Stop all nodes"):
        cluster.run(3, None)
    with pytest.raises(StoreError, match=r"cannot join a cluster at version.*Stop all nodes"):
        cluster.run(4, None)
    del cluster.nodes[4]
    cluster.run(3, cluster.old, *held)  # The refused attempt has changed nothing.
    cluster.query(3, "INSERT INTO t VALUES (2, 'a'), (-2, 'b')")

    for node in cluster.nodes.values():
        node.kill()
    for node in [cluster.spawn(number, None) for number in (1, 2)]:
        node.wait_ready(90)
    assert cluster.versions(1, 2) == {PREVIOUS_VERSION}
    returned = cluster.spawn(3, cluster.old, *held)
    wait_until(lambda: "node 3 runs an earlier release" in returned.log_path.read_text())
    cluster.query(1, "INSERT INTO t VALUES (3, 'a'), (-3, 'b')")
    assert [cluster.nodes[number].status()["peers"] for number in (1, 2)] == [[2], [1]]

    returned.kill()
    cluster.run(3, None)
    wait_until(lambda: cluster.versions(1, 2, 3) == {BINARY_VERSION})
    use_definitions(cluster.nodes.values() if version >= 3 else ())
    assert cluster.query(3, "SELECT k FROM t WHERE v = 'a' ORDER BY k") == [(1,), (2,), (3,)]
    assert cluster.query(3, "INSPECT DATABASE") == []
