"""Tests of rolling upgrades and downgrades under load. The earlier releases are extracted from Git history."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import txndb
from tests.support.breadth import only_in_gate
from tests.support.releases import RELEASES, extract
from txndb.errors import StoreError
from txndb.releases.versions import BINARY_VERSION, Since
from txndb.testing.cluster import free_port
from txndb.tools.localcluster import LocalNode, wait_replicated

VERSIONS_IN_GATE = (min(RELEASES), max(RELEASES))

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


@pytest.fixture
def old(tmp_path, version):
    """Extract an earlier release, and return the environment variables that make a node run it."""
    extract(RELEASES[version], tmp_path, "txndb")
    return {"PYTHONPATH": str(tmp_path), "PYTHONSAFEPATH": "1"}


def write_pairs(url, acknowledged, stop, progress, is_starting):
    """Until `stop` is set, insert two rows per statement, each into a different key range of the table.

    The positive key of each successful INSERT is appended to `acknowledged`. The writer leaves more of the processor to
    a node while the event `is_starting` is set.
    """
    key = 0
    while not stop.wait(0.1 if is_starting.is_set() else 0.01):
        key += 1
        with suppress(txndb.OperationalError), txndb.connect(url, autocommit=True) as conn:
            conn.execute("INSERT INTO t VALUES (%s, 'a'), (%s, 'b')", (key, -key))
            acknowledged.append(key)
            assert conn.execute("SELECT sum(k) FROM t WHERE v || 'x' <> 'c'").fetchall() == [(0,)]
        with progress:
            progress.notify()


@pytest.mark.process
@pytest.mark.parametrize(
    "version",
    only_in_gate(
        VERSIONS_IN_GATE, RELEASES, reason="The gate upgrades from the oldest and the newest release."
    ),
)
@pytest.mark.old_releases
def test_rolling_upgrade_and_downgrade_under_load_lose_no_writes(old, version, tmp_path):
    nodes, acknowledged, stop, progress = {}, [], threading.Event(), threading.Condition()
    is_starting = threading.Event()
    with ExitStack() as stack:

        def run(number, environment, *options):
            if number in nodes:
                assert nodes[number].stop() == 0
            others = [node.info.rpc for node in nodes.values() if node.number != number]
            ports = {
                name: f"127.0.0.1:{free_port()}" for name in ("sql", "rpc", "http") if number not in nodes
            }
            nodes[number] = node = LocalNode(
                number, tmp_path / str(number), options, environment=environment, **ports
            )
            stack.callback(node.kill)
            is_starting.set()
            node.spawn(others)
            node.wait_ready(90)
            is_starting.clear()

        def until(done):
            with progress:
                assert progress.wait_for(done, 90)

        def roll(numbers, *how):
            for number in numbers:
                run(number, *how)
                until(lambda goal=len(acknowledged) + 3: load.done() or len(acknowledged) >= goal)

        for number in (1, 2, 3):
            run(number, old)
        wait_replicated(list(nodes.values()))
        url = "txndb://" + ",".join(node.info.sql for node in nodes.values())
        with txndb.connect(url, autocommit=True) as conn:
            conn.execute("CREATE TABLE t (k int PRIMARY KEY, v text, n serial UNIQUE); CREATE INDEX ON t (v)")
            conn.execute("ALTER TABLE t SPLIT AT VALUES (0)")
        load = stack.enter_context(ThreadPoolExecutor()).submit(
            write_pairs, url, acknowledged, stop, progress, is_starting
        )
        stack.callback(stop.set)
        roll((1,), None, "--hold-version", str(version))
        # leaseholders on the old release may not know the citext type
        with txndb.connect(nodes[1].url) as conn:
            # The scan locks only keys that the writer has passed, because an older writer would abort it.
            query = f"SELECT v FROM t WHERE k BETWEEN 1 AND {acknowledged[1]} AND v::citext = 'A' LIMIT 1"
            assert conn.execute(query).fetchall() == [("a",)]
            if version >= 3:
                conn.execute(DEFINITIONS)
            if version >= Since.COLLATIONS:
                conn.execute('CREATE INDEX ON parent ((name::text) COLLATE "en-x-icu")')
        use_definitions(nodes.values() if version >= 3 else ())
        roll((2, 3), None)
        roll((3, 2, 1), old)
        roll((1, 2, 3), None)
        until(lambda: all(node.status()["cluster_version"] == BINARY_VERSION for node in nodes.values()))
        use_definitions(nodes.values() if version >= 3 else ())
        stop.set()
        load.result()
        with txndb.connect(url) as conn:
            assert 1 not in [row[0] for row in conn.execute("SHOW RANGES FROM TABLE t")]
        with pytest.raises(
            StoreError, match="identity is unreadable" if version == 1 else f"version {BINARY_VERSION}"
        ):
            run(3, old)
        with txndb.connect(url) as conn:
            assert {key for (key,) in conn.execute("SELECT k FROM t WHERE v = 'a'")} >= set(acknowledged)
