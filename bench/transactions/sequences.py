"""Compares inserts with an ordered and an unordered serial key, from 18 clients on three real nodes."""

from __future__ import annotations

import argparse
import re
from statistics import geometric_mean

import txndb
from bench.support.clusters import read_metrics, temporary_cluster
from bench.support.pgbench import Workload, finish, start_pgbench
from bench.support.rounds import ratio_of
from txndb.tools.localcluster import LocalCluster

CLIENTS_PER_NODE = 6
SCRIPTS = {
    "autocommit": "INSERT INTO {} (v) VALUES (:client_id) RETURNING id;",
    "block": "BEGIN;\nINSERT INTO {} (v) VALUES (:client_id) RETURNING id;\nCOMMIT;",
    "100-rows": "INSERT INTO {} (v) SELECT generate_series(1, 100);",
}
BATCHED = "txndb_statements_batched_total"


def batched_count(cluster: LocalCluster) -> float:
    return sum(read_metrics(node, BATCHED)[BATCHED] for node in cluster.nodes)


def measure(cluster: LocalCluster, script: str, setting: str, seconds: int) -> tuple[float, float]:
    """Return the transactions a second with this value of the setting, and the share of them that were batched."""
    with txndb.connect(cluster.nodes[0].url, autocommit=True) as conn:
        conn.execute(f"ALTER ROLE CURRENT_USER SET txndb.ordered_sequences = {setting}")
    before = batched_count(cluster)
    workload = Workload("inserts", script.format("journal"))
    running = [
        start_pgbench(workload, node.url, seconds=seconds, clients=CLIENTS_PER_NODE) for node in cluster.nodes
    ]
    output = "".join(map(finish, running))
    count = sum(map(int, re.findall(r"actually processed: (\d+)", output)))
    return sum(map(float, re.findall(r"tps = ([\d.]+)", output))), (batched_count(cluster) - before) / count


def compare(cluster: LocalCluster, name: str, pairs: int, seconds: int) -> str:
    """Measure in pairs, whose order alternates, and return a row of the table."""
    rates: dict[str, list[float]] = {"off": [], "on": []}
    batched = {}
    measure(cluster, SCRIPTS[name], "on", 1)
    for pair in range(pairs):
        for setting in sorted(rates, reverse=pair % 2 == 1):
            rate, batched[setting] = measure(cluster, SCRIPTS[name], setting, seconds)
            rates[setting].append(rate)
    cells = " | ".join(f"{geometric_mean(rates[setting]):,.0f}" for setting in ("off", "on"))
    return f"| {name} | {cells} | {ratio_of(rates['on'], rates['off']):.2f} | {batched['on']:.0%} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=8)
    parser.add_argument("--seconds", type=int, default=2, help="the length of each run")
    parser.add_argument("--scripts", nargs="+", choices=SCRIPTS, default=list(SCRIPTS))
    options = parser.parse_args()
    with temporary_cluster(3, ["--set", "txndb.compatibility=postgres18"]) as cluster:
        with txndb.connect(cluster.nodes[0].url, autocommit=True) as conn:
            conn.execute("CREATE TABLE journal (id bigserial PRIMARY KEY, v int)")
        print(
            "| Inserts | Unordered, a second | Ordered, a second | Ratio | Batched |\n|---|---|---|---|---|"
        )
        for name in options.scripts:
            print(compare(cluster, name, options.pairs, options.seconds), flush=True)


if __name__ == "__main__":
    main()
