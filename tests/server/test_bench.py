"""Tests of `txndb bench` and `txndb demo`.

Latency percentiles and transaction retries are tested without a server. The workloads run on real node processes.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import cast

import pytest

from txndb.exceptions import SqlError
from txndb.tools.bench import WORKLOADS, Client, StatementError, _one, percentile, run_bench
from txndb.tools.bench_client import open_connection
from txndb.tools.demo import Demo
from txndb.tools.localcluster import LocalCluster, wait_replicated
from txndb.tools.tpcc.consistency import violated_conditions
from txndb.tools.tpcc.inputs import Scale


class FakeClient:
    """A benchmark client whose transaction fails with each of the given SQLSTATEs, and then succeeds."""

    def __init__(self, failures: Sequence[bytes]) -> None:
        self.failures = list(failures)
        self.errors = self.retries = self.gave_up = 0
        self.first_error = ""

    def once(self) -> None:
        if self.failures:
            raise StatementError(self.failures.pop(0), "injected failure")

    def reset(self) -> None:
        self.gave_up += 1


@pytest.mark.parametrize(
    ("failures", "happened", "retries", "errors"),
    [
        ([], True, 0, 0),
        ([b"40001", b"40001"], True, 2, 0),
        ([b"40001", b"23505"], False, 1, 1),
        ([b""], False, 0, 1),
    ],
)
def test_benchmark_retries_serialization_failures_and_counts_other_errors(
    failures: list[bytes], happened: bool, retries: int, errors: int
) -> None:
    client = FakeClient(failures)
    assert _one(cast(Client, client), client.once, float("inf")) is happened
    assert (client.retries, client.errors, client.gave_up) == (retries, errors, len(failures))
    assert bool(client.first_error) is bool(errors)


def test_benchmark_stops_retrying_a_transaction_at_the_deadline() -> None:
    client = FakeClient([b"40001"] * 10)
    assert not _one(cast(Client, client), client.once, 0.0)
    assert client.retries == 1


def test_percentile_uses_the_nearest_rank_method() -> None:
    values = [float(i) for i in range(100)]
    assert [percentile(values, share) for share in (0.0, 0.5, 0.99, 1.0)] == [0.0, 50.0, 99.0, 99.0]
    assert percentile([], 0.5) == 0.0


def test_benchmark_raises_a_connection_error_if_the_server_is_unreachable() -> None:
    with pytest.raises(SqlError, match="cannot prepare the benchmark") as error:
        run_bench("insert", ["postgresql://root@127.0.0.1:1/x"], 1, 0.1, 10)
    assert error.value.code == "08006"


class CountingTime(threading.local):
    """Replaces the module `time`. Each thread has a clock that advances only when it is read."""

    sleep = staticmethod(time.sleep)
    now_s = 0.0

    def perf_counter(self) -> float:
        self.now_s += 0.01
        return self.now_s


@pytest.fixture(scope="module")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Yield the node URLs of a cluster that all workloads share."""
    with LocalCluster(tmp_path_factory.mktemp("bench"), 2) as cluster:
        yield [node.url for node in cluster.nodes]


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("workload", [name for name in WORKLOADS if name != "tpcc"])
def test_each_benchmark_workload_runs_without_an_error(
    workload: str, urls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.tools.bench.time", CountingTime())
    result = run_bench(workload, urls, 3, 0.3, 100)
    assert (result.workload, result.clients, result.errors, result.first_error) == (workload, 3, 0, "")
    assert result.transactions > 0
    assert 0 < result.p50_ms <= result.p99_ms


@pytest.mark.slow
@pytest.mark.process
def test_tpcc_stays_consistent_at_read_committed_and_its_checks_detect_corrupted_tables(
    urls: list[str],
) -> None:
    assert run_bench("tpcc", urls, 4, 0.5, 100, warehouses=2, isolation="read committed").errors == 0
    damages = {
        "UPDATE bench_warehouse SET w_ytd = 0": [1, 8],
        "UPDATE bench_district SET d_next_o_id = 0, d_ytd = 0": [1, 2, 9],
        "UPDATE bench_order SET o_ol_cnt = 0, o_carrier_id = NULL": [4, 5, 6, 7],
        "UPDATE bench_customer SET c_balance = c_balance + 1, c_delivery_cnt = 99": [10, 11, 12],
        "DELETE FROM bench_new_order; INSERT INTO bench_new_order VALUES (1, 1, 1), (1, 1, 3)": [3],
    }
    with closing(open_connection(urls[0])) as connection:
        for damage, conditions in damages.items():
            connection.execute(f"BEGIN; {damage}".encode())
            assert set(conditions) <= set(violated_conditions(connection, Scale(2, 100)))
            connection.execute(b"ROLLBACK")


@pytest.mark.slow
@pytest.mark.process
def test_demo_stays_consistent_when_a_node_is_killed(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "txndb.server", "demo", "--json", "--seconds", "4"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    result = json.loads(done.stdout)
    assert result["ok"] and result["replicas_agree"]
    assert result["total_before"] == result["total_after"]
    assert result["ambiguous"] == result["wrong_totals"] == 0
    assert result["killed_node"] in (1, 2, 3)
    assert (
        result["survival"]["survived"]
        <= result["survival"]["open_transactions"]
        <= result["survival"]["clients"]
    )
    assert result["transfers"] > 0


@pytest.mark.slow
@pytest.mark.process
def test_demo_names_the_killed_node_by_its_id(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 6)
    del cluster.nodes[:3]  # The nodes with the numbers 4 to 6 get the ids 1 to 3.
    with cluster:
        wait_replicated(cluster.nodes)
        processes = {node: node.process for node in cluster.nodes}
        result = asyncio.run(Demo(cluster, seconds=2, kill=True).run(lambda _: None))
        killed = [node.info.node for node, process in processes.items() if process.poll() is not None]
    assert killed == [result.killed_node]
