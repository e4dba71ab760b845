"""An application without a retry loop, which transfers money and replaces its connections as a pool would."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Event
from urllib.parse import urlsplit

import psycopg
from psycopg.rows import namedtuple_row

from txndb.tools.localcluster import HOST, LocalCluster, LocalNode

ACCOUNTS = 20_000
CLIENTS_PER_NODE = 3
THINK_S = 0.02
LIFETIME_S = 2
CONNECT_TIMEOUT_S = 2
RECONNECT_PAUSE_S = 0.1
MARGIN_S = 1
"""The clients run for this long before and after an event."""
TABLES = (
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
    "CREATE TABLE transfers (id bigserial PRIMARY KEY, account int)",
    f"INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), 0",
)


@dataclass
class Observed:
    """What the clients of one node saw."""

    commits_s: list[float] = field(default_factory=list)
    """The time of each commit."""
    errors: list[str] = field(default_factory=list)
    pause_s: float = 0
    """The time of the slowest statement."""


def combined(parts: Sequence[Observed]) -> Observed:
    return Observed(
        sorted(time_s for part in parts for time_s in part.commits_s),
        [error for part in parts for error in part.errors],
        max((part.pause_s for part in parts), default=0),
    )


def port_of(url: str) -> int:
    return urlsplit(url).port or 0


def _transfer(connection: psycopg.Connection, observed: Observed) -> None:
    payer, payee = sorted(random.sample(range(ACCOUNTS), 2))
    for statement, values in (
        ("BEGIN", None),
        ("UPDATE accounts SET balance = balance - 1 WHERE id = %s", [payer]),
        ("UPDATE accounts SET balance = balance + 1 WHERE id = %s", [payee]),
        ("INSERT INTO transfers (account) VALUES (%s)", [payer]),
        ("COMMIT", None),
    ):
        time.sleep(random.uniform(0, 2 * THINK_S))
        began_s = time.monotonic()
        try:
            connection.execute(statement, values)
        finally:
            observed.pause_s = max(observed.pause_s, time.monotonic() - began_s)
    observed.commits_s.append(time.monotonic())


def _run_client(urls: list[str], seen: dict[int, Observed], ending: Event) -> None:
    """Transfer money at the first of the URLs that accepts a connection, and note what was seen at each port."""
    hosts = {"host": ",".join([HOST] * len(urls)), "port": ",".join(str(port_of(url)) for url in urls)}
    while not ending.is_set():
        try:
            connection = psycopg.connect(urls[0], autocommit=True, connect_timeout=CONNECT_TIMEOUT_S, **hosts)
        except psycopg.OperationalError:
            seen[port_of(urls[0])].errors.append("refused")
            ending.wait(RECONNECT_PAUSE_S)
            continue
        with connection:
            observed = seen[connection.info.port]
            expires_s = time.monotonic() + LIFETIME_S
            try:
                while time.monotonic() < expires_s and not ending.is_set():
                    _transfer(connection, observed)
            except psycopg.Error as error:
                observed.errors.append(error.sqlstate or "closed")
                connection.close()


@contextmanager
def application(urls: list[str]) -> Iterator[list[tuple[int, Observed]]]:
    """Run the clients during the block, and yield their growing observations, each with its port."""
    orders = [urls[first:] + urls[:first] for first in range(len(urls))] * CLIENTS_PER_NODE
    observations = [{port_of(url): Observed() for url in urls} for _ in orders]
    ending = Event()
    with ThreadPoolExecutor(len(orders)) as threads:
        clients = [
            threads.submit(_run_client, order, seen, ending)
            for order, seen in zip(orders, observations, strict=True)
        ]
        try:
            time.sleep(MARGIN_S)
            yield [pair for seen in observations for pair in seen.items()]
            time.sleep(MARGIN_S)
        finally:
            ending.set()
        for client in clients:
            client.result()


def leaseholder(cluster: LocalCluster, table: str) -> LocalNode:
    """Return the node with the lease of a table's last range."""
    with psycopg.connect(cluster.nodes[0].url, autocommit=True, row_factory=namedtuple_row) as connection:
        last = connection.execute(f"SHOW RANGES FROM TABLE {table}".encode()).fetchall()[-1]
    return next(node for node in cluster.nodes if node.info.node == last.leaseholder)


def check_totals(url: str, total: Observed) -> None:
    """Exit unless every acknowledged transfer is stored. One that ended in an error may be stored too."""
    with psycopg.connect(url) as connection:
        ((balance, stored),) = connection.execute(
            "SELECT sum(balance), (SELECT count(*) FROM transfers) FROM accounts"
        )
    commits = len(total.commits_s)
    if balance or not commits <= stored <= commits + len(total.errors):
        raise SystemExit(f"The balances add up to {balance}, and {stored} of {commits} transfers are stored.")
