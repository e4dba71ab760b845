"""Measures what an application without a retry loop sees in a failover, a migration and a rolling upgrade.

Each round starts three nodes of the last release, upgrades them, and then causes the other events. Clients transfer
money at READ COMMITTED, and replace their connections as a pool would. The exit status is 1 if money or a commit is
lost. The last release comes from the Git history.
"""

from __future__ import annotations

import argparse
import signal
import time
from collections.abc import Callable
from functools import partial
from statistics import median

from bench.support import ROOT
from bench.support.application import (
    ACCOUNTS,
    TABLES,
    Observed,
    application,
    check_totals,
    combined,
    leaseholder,
    port_of,
)
from bench.support.builds import BUILD_HELP, program_of
from bench.support.clusters import read_metrics, temporary_cluster
from bench.support.rounds import positive
from bench.support.transactions import execute
from tests.support.releases import LAST_RELEASE
from txndb.releases.versions import BINARY_VERSION
from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated

OUTAGE_S = 5
FINALIZE_TIMEOUT_S = 60
OPTIONS = ["--set=txndb.compatibility=postgres18", "--clock=fixed:1000", "--connection-wait-seconds=10"]
SCHEMA = (*TABLES, f"ALTER TABLE accounts SPLIT AT VALUES ({ACCOUNTS // 2})", "ANALYZE")


def kill(cluster: LocalCluster) -> LocalNode:
    node = leaseholder(cluster, "transfers")
    node.kill()
    time.sleep(OUTAGE_S)
    cluster.restart(node)
    return node


def freeze(cluster: LocalCluster) -> LocalNode:
    node = leaseholder(cluster, "transfers")
    node.send_signal(signal.SIGSTOP)
    time.sleep(OUTAGE_S)
    node.send_signal(signal.SIGCONT)
    return node


def migrate(statement: str, cluster: LocalCluster) -> None:
    execute(cluster.nodes[0].url, statement)


def upgrade(cluster: LocalCluster) -> None:
    for place, old in enumerate(cluster.nodes):
        old.stop()
        cluster.nodes[place] = LocalNode(old.number, old.directory, OPTIONS)
        cluster.restart(cluster.nodes[place])
        wait_replicated(cluster.nodes)
    deadline_s = time.monotonic() + FINALIZE_TIMEOUT_S
    name = "txndb_cluster_version"
    while any(read_metrics(node, name)[name] < BINARY_VERSION for node in cluster.nodes):
        if time.monotonic() > deadline_s:
            raise SystemExit("The cluster version did not rise.")
        time.sleep(0.2)


EVENTS: dict[str, Callable[[LocalCluster], LocalNode | None]] = {
    "Rolling upgrade of all nodes": upgrade,
    "No event": lambda cluster: None,
    "ADD COLUMN with a default": partial(migrate, "ALTER TABLE accounts ADD tier int NOT NULL DEFAULT 1"),
    "CREATE INDEX CONCURRENTLY": partial(migrate, "CREATE INDEX CONCURRENTLY ON accounts (balance)"),
    "ADD FOREIGN KEY": partial(
        migrate, "ALTER TABLE transfers ADD FOREIGN KEY (account) REFERENCES accounts"
    ),
    "ALTER COLUMN TYPE with a rewrite": partial(migrate, "ALTER TABLE accounts ALTER balance TYPE numeric"),
    "The leaseholder is killed": kill,
    f"The leaseholder freezes for {OUTAGE_S} s": freeze,
}
"""Each event returns the node that it made fail, if any."""


def run_round(old_program: list[str]) -> dict[str, tuple[Observed, Observed]]:
    """Return what the clients of healthy nodes and those of the failed node saw in each event."""
    results = {}
    with temporary_cluster(
        3, OPTIONS, define_node=lambda cluster, _: cluster.define_node(program=old_program)
    ) as cluster:
        execute(cluster.nodes[0].url, *SCHEMA)
        for title, event in EVENTS.items():
            with application([node.url for node in cluster.nodes]) as seen:
                failed = event(cluster)
            failed_port = failed and port_of(failed.url)
            results[title] = (
                combined([observed for port, observed in seen if port != failed_port]),
                combined([observed for port, observed in seen if port == failed_port]),
            )
        check_totals(cluster.nodes[0].url, combined([side for sides in results.values() for side in sides]))
    return results


def describe(errors: list[str]) -> str:
    return ", ".join(f"{errors.count(code)} × {code}" for code in sorted(set(errors))) or "none"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=positive, default=5)
    parser.add_argument("--old", default=LAST_RELEASE, help=f"the build to upgrade from: {BUILD_HELP}")
    options = parser.parse_args()
    with program_of(options.old, ROOT) as program:
        rounds = [run_round(program) for _ in range(options.rounds)]
    print("| Event | Commits | Errors | Slowest statement, ms | Errors at the failed node |")
    print("|---" * 5 + "|")
    for title in EVENTS:
        healthy = combined([results[title][0] for results in rounds])
        failed = combined([results[title][1] for results in rounds])
        pauses_ms = [1000 * results[title][0].pause_s for results in rounds]
        print(
            f"| {title} | {len(healthy.commits_s):,} | {describe(healthy.errors)} "
            f"| {median(pauses_ms):.0f} ({min(pauses_ms):.0f} to {max(pauses_ms):.0f}) "
            f"| {describe(failed.errors) if failed.pause_s else '–'} |"
        )


if __name__ == "__main__":
    main()
