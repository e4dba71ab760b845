"""Tests of `RealCluster`, which runs real node processes for application tests.

It injects network faults through a TCP proxy, and skews clocks with libfaketime.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from tests.support.sim.transfers import transfer
from tests.support.waiting import wait_until
from txndb.client import OperationalError, run_transaction
from txndb.testing.cluster import RealCluster, faketime_library
from txndb.tools.localcluster import replicated

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    with RealCluster(tmp_path_factory.mktemp("real"), 3) as made:
        with made.connect(autocommit=True) as connection:
            connection.execute("CREATE TABLE account (id INT PRIMARY KEY, balance INT)")
            connection.execute("INSERT INTO account VALUES (1, 100), (2, 100)")
        yield made


@pytest.fixture(autouse=True)
def healed(cluster: RealCluster) -> Iterator[None]:
    with cluster.connect(autocommit=True) as connection:
        connection.execute("UPDATE account SET balance = 100")
    yield
    cluster.heal()


def balances(cluster: RealCluster) -> list[tuple[int, ...]]:
    with cluster.connect(autocommit=True) as connection:
        return connection.execute("SELECT balance FROM account ORDER BY id").fetchall()


@pytest.mark.parametrize("at", [1, 2, 3])
def test_transaction_is_retried_after_a_serialization_failure_injected_at_any_statement(
    cluster: RealCluster, at: int
) -> None:
    plan = cluster.force_retry_errors(2, at)
    run_transaction(cluster.connect(), transfer)
    assert plan.fired == 2 and balances(cluster) == [(99,), (101,)]
    assert f"40001 for the next 2 transaction blocks, at statement {at}" in cluster.story[-1]


@pytest.mark.parametrize("at", [1, 2, 3])
@pytest.mark.parametrize("prepare", [None, 0])
def test_psycopg_receives_an_injected_serialization_failure(
    cluster: RealCluster, at: int, prepare: int | None
) -> None:
    """psycopg raises an injected serialization failure (SQLSTATE 40001), with and without prepared statements.

    After a rollback the connection works again, and the balances are unchanged.
    """
    cluster.force_retry_errors(1, at)
    with psycopg.connect(cluster.node_url(1)) as connection:
        connection.prepare_threshold = prepare
        with pytest.raises(psycopg.errors.SerializationFailure):
            connection.execute("UPDATE account SET balance = balance - %s WHERE id = 1", (1,))
            connection.execute("UPDATE account SET balance = balance + %s WHERE id = 2", (1,))
            connection.commit()
        if at < 3:
            with pytest.raises(psycopg.errors.InFailedSqlTransaction):
                connection.execute("SELECT %s::int", (1,))
        connection.rollback()
        assert connection.execute("SELECT balance FROM account ORDER BY id").fetchall() == [(100,), (100,)]


def leaseholder(cluster: RealCluster) -> int:
    with cluster.connect(autocommit=True) as connection:
        shown = connection.execute("SHOW RANGES FROM TABLE account")
        names = [column[0] for column in shown.description or ()]
        return int(dict(zip(names, shown.fetchall()[0], strict=True))["leaseholder"])


def test_node_cut_off_from_the_majority_cannot_commit(cluster: RealCluster) -> None:
    """An UPDATE fails if it is sent to a node that a network partition has isolated.

    The test isolates a Raft follower, because an isolated leaseholder would propose the commit and keep waiting for
    the outcome instead of failing.
    """
    number = leaseholder(cluster) % 3 + 1
    alone = cluster.connect(number, autocommit=True)
    alone.execute("SET statement_timeout = '2s'")
    cluster.partition([number])
    with pytest.raises(OperationalError):
        alone.execute("UPDATE account SET balance = 0 WHERE id = 1")
    run_transaction(cluster.connect(number % 3 + 1), transfer)
    cluster.heal()
    assert balances(cluster) == [(99,), (101,)]


def test_transactions_commit_while_one_node_is_crashed_or_paused(cluster: RealCluster) -> None:
    earlier = len(cluster.story)  # The tests of this module share the cluster.
    cluster.crash(2)
    run_transaction(cluster.connect(1), transfer)
    cluster.restart(2)
    cluster.pause(1)
    run_transaction(cluster.connect(2), transfer)
    cluster.resume(1)
    assert balances(cluster) == [(98,), (102,)]
    assert [line.split(maxsplit=1)[1] for line in cluster.story[earlier:] if "node 2" in line] == [
        "kill node 2",
        "start node 2",
    ]


def test_transactions_commit_while_the_disk_of_the_leaseholder_is_stalled(cluster: RealCluster) -> None:
    node = cluster._nodes[leaseholder(cluster) - 1]
    cluster.stall_disk(node.number)
    run_transaction(cluster.connect(node.number % 3 + 1), transfer)
    wait_until(lambda: any("the disk has stalled" in text for text in node.status()["troubles"]))
    assert balances(cluster) == [(99,), (101,)]


def test_node_with_a_faked_clock_survives_a_stalled_disk(tmp_path: Path) -> None:
    if faketime_library() is None:
        pytest.skip("libfaketime is not installed (Debian: faketime)")
    with RealCluster(tmp_path, clocks=True) as cluster:
        cluster.stall_disk(1)
        cluster.connect(2, autocommit=True).execute("CREATE TABLE t (k int PRIMARY KEY)")
        wait_until(
            lambda: any("the disk has stalled" in text for text in cluster._nodes[0].status()["troubles"])
        )
        cluster.resume_disk(1)
        assert cluster.connect(1, autocommit=True).execute("SELECT count(*) FROM t").fetchall() == [(0,)]


def test_node_numbers_are_the_ids_that_sql_reports(tmp_path: Path) -> None:
    query = "SELECT node_id FROM txndb_internal.nodes WHERE is_gateway"
    with RealCluster(tmp_path, 5) as cluster:
        ids = [cluster.connect(number).execute(query).fetchone()[0] for number in cluster.nodes]
    assert ids == [1, 2, 3, 4, 5]


def test_a_new_cluster_survives_the_loss_of_its_first_node(tmp_path: Path) -> None:
    """A cluster stays usable if node 1 crashes right after `RealCluster` has started it.

    Nodes report that they are ready before the data is replicated to them, so `RealCluster` must also wait for
    replication.
    """
    with RealCluster(tmp_path) as cluster:
        cluster.crash(1)
        with cluster.connect(2, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id INT PRIMARY KEY)")


@pytest.mark.parametrize(
    ("held", "whole"),
    [
        ({1: [1], 2: [], 3: []}, False),
        ({1: [1, 2], 2: [1, 2], 3: []}, False),
        ({1: [1, 2, 3], 2: [1, 2], 3: []}, False),
        ({1: [1, 2, 3], 2: [1, 2], 3: [1, 2, 3]}, False),
        ({1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3]}, True),
        ({1: [1, 2, 3], 2: [1, 2, 3], 3: [1, 2, 3], 4: []}, True),
        ({1: [1, 2], 2: [1, 2]}, True),
        ({1: []}, False),
    ],
)
def test_replication_is_complete_only_when_every_replica_reports_the_full_replica_set(
    held: dict[int, list[int]], whole: bool
) -> None:
    statuses = [
        {"ranges": [{"range": 1, "applied": 7, "nodes": nodes}] if nodes else []} for nodes in held.values()
    ]
    assert replicated(statuses) is whole


def test_injected_clock_skew_shifts_the_time_that_a_node_reports(tmp_path: Path) -> None:
    if faketime_library() is None:
        pytest.skip("libfaketime is not installed (Debian: faketime)")
    with RealCluster(tmp_path, 1, clocks=True) as cluster, cluster.connect(autocommit=True) as connection:

        def now() -> float:
            return float(connection.execute("SELECT extract(epoch FROM now())").fetchall()[0][0])

        before = now()
        cluster.skew(1, 3_600_000_000)
        assert 3_590 < now() - before < 3_660


def test_injecting_clock_skew_fails_unless_the_cluster_was_created_with_clocks_enabled(
    cluster: RealCluster,
) -> None:
    with pytest.raises(ValueError, match="clocks=True"):
        cluster.skew(1, 5)
    assert cluster.url.count(",") == 2
