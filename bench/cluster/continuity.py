"""Measures what an application without a retry loop sees in a failover, a migration and a rolling upgrade.

Each round starts three nodes of the last release, upgrades them, and then causes the other events. Clients transfer
money at READ COMMITTED, and replace their connections as a pool would. The exit status is 1 if money or a commit is
lost. The last release comes from the Git history.
"""

from __future__ import annotations

import argparse
import random
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from statistics import median
from threading import Event
from urllib.parse import urlsplit

import psycopg
from psycopg.rows import namedtuple_row

from bench.support import ROOT
from bench.support.builds import BUILD_HELP, program_of
from bench.support.clusters import read_metrics, temporary_cluster
from bench.support.rounds import positive
from bench.support.transactions import execute
from tests.support.releases import LAST_RELEASE
from txndb.releases.versions import BINARY_VERSION
from txndb.tools.localcluster import HOST, LocalCluster, LocalNode, wait_replicated

ACCOUNTS = 20_000
CLIENTS_PER_NODE = 3
THINK_S = 0.02
LIFETIME_S = 2
OUTAGE_S = 5
MARGIN_S = 1
"""The clients run for this long before and after an event."""
FINALIZE_TIMEOUT_S = 60
OPTIONS = ["--set=txndb.compatibility=postgres18", "--clock=fixed:1000", "--connection-wait-seconds=10"]
SCHEMA = (
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
    "CREATE TABLE transfers (id bigserial PRIMARY KEY, account int)",
    f"INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), 0",
    f"ALTER TABLE accounts SPLIT AT VALUES ({ACCOUNTS // 2})",
    "ANALYZE",
)


@dataclass
class Observed:
    """What the clients of one node saw."""

    commits: int = 0
    errors: list[str] = field(default_factory=list)
    pause_s: float = 0
    """The time of the slowest statement."""


def transfer(connection: psycopg.Connection, observed: Observed) -> None:
    payer, payee = sorted(random.sample(range(ACCOUNTS), 2))
    for statement, values in (
        ("BEGIN", None),
        ("UPDATE accounts SET balance = balance - 1 WHERE id = %s", [payer]),
        ("UPDATE accounts SET balance = balance + 1 WHERE id = %s", [payee]),
        ("INSERT INTO transfers (account) VALUES (%s)", [payer]),
        ("COMMIT", None),
    ):
        began_s = time.monotonic()
        try:
            connection.execute(statement, values)
        finally:
            observed.pause_s = max(observed.pause_s, time.monotonic() - began_s)
        time.sleep(random.uniform(0, 2 * THINK_S))
    observed.commits += 1


def run_client(ports: list[int], ending: Event) -> dict[int, Observed]:
    """Transfer money at the first of the ports that accepts a connection, and return what was seen at each."""
    seen = {port: Observed() for port in ports}
    url = f"postgresql://root@{','.join(f'{HOST}:{port}' for port in ports)}/defaultdb"
    while not ending.is_set():
        with psycopg.connect(url, autocommit=True) as connection:
            observed = seen[connection.info.port]
            expires_s = time.monotonic() + LIFETIME_S
            try:
                while time.monotonic() < expires_s and not ending.is_set():
                    transfer(connection, observed)
            except psycopg.Error as error:
                observed.errors.append(error.sqlstate or "closed")
    return seen


def port_of(node: LocalNode) -> int:
    return urlsplit(node.url).port or 0


@contextmanager
def application(nodes: list[LocalNode]) -> Iterator[list[tuple[int, Observed]]]:
    """Run the clients during the block. Afterwards, the list has their observations, each with its port."""
    ports = list(map(port_of, nodes))
    orders = [ports[first:] + ports[:first] for first in range(len(ports))] * CLIENTS_PER_NODE
    ending = Event()
    seen: list[tuple[int, Observed]] = []
    with ThreadPoolExecutor(len(orders)) as threads:
        clients = [threads.submit(run_client, order, ending) for order in orders]
        try:
            time.sleep(MARGIN_S)
            yield seen
            time.sleep(MARGIN_S)
        finally:
            ending.set()
        seen += [pair for client in clients for pair in client.result().items()]


def leaseholder(cluster: LocalCluster) -> LocalNode:
    """Return the node with the lease of the range in which every transfer is recorded."""
    with psycopg.connect(cluster.nodes[0].url, autocommit=True, row_factory=namedtuple_row) as connection:
        last = connection.execute("SHOW RANGES FROM TABLE transfers").fetchall()[-1]
    return next(node for node in cluster.nodes if node.info.node == last.leaseholder)


def kill(cluster: LocalCluster) -> LocalNode:
    node = leaseholder(cluster)
    node.kill()
    time.sleep(OUTAGE_S)
    cluster.restart(node)
    return node


def freeze(cluster: LocalCluster) -> LocalNode:
    node = leaseholder(cluster)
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


def combined(parts: list[Observed]) -> Observed:
    errors = [error for part in parts for error in part.errors]
    return Observed(
        sum(part.commits for part in parts), errors, max((part.pause_s for part in parts), default=0)
    )


def check_totals(url: str, total: Observed) -> None:
    """Exit unless every acknowledged transfer is stored. One that ended in an error may be stored too."""
    with psycopg.connect(url) as connection:
        ((balance, stored),) = connection.execute(
            "SELECT sum(balance), (SELECT count(*) FROM transfers) FROM accounts"
        )
    if balance or not total.commits <= stored <= total.commits + len(total.errors):
        raise SystemExit(
            f"The balances add up to {balance}, and {stored} of {total.commits} transfers are stored."
        )


def run_round(old_program: list[str]) -> dict[str, tuple[Observed, Observed]]:
    """Return what the clients of healthy nodes and those of the failed node saw in each event."""
    results = {}
    with temporary_cluster(
        3, OPTIONS, define_node=lambda cluster, _: cluster.define_node(program=old_program)
    ) as cluster:
        execute(cluster.nodes[0].url, *SCHEMA)
        for title, event in EVENTS.items():
            with application(cluster.nodes) as seen:
                failed = event(cluster)
            failed_port = failed and port_of(failed)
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
            f"| {title} | {healthy.commits:,} | {describe(healthy.errors)} "
            f"| {median(pauses_ms):.0f} ({min(pauses_ms):.0f} to {max(pauses_ms):.0f}) "
            f"| {describe(failed.errors) if failed.pause_s else '–'} |"
        )


if __name__ == "__main__":
    main()
