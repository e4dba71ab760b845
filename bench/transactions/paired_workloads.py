"""The tables and transactions of `paired.py`. `whole` is one range on node 0, and `part_N` is several on node N."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from random import Random

import psycopg

from bench.support.transactions import execute
from txndb.tools.localcluster import LocalNode

NODES = 3
RANGES_PER_NODE = 4
ROWS_PER_RANGE = 500
ROWS_PER_TABLE = RANGES_PER_NODE * ROWS_PER_RANGE
HOMES = {"whole": 0} | {f"part_{node}": node for node in range(NODES)}
TIMEOUT_S = 45

Statement = tuple[str, *tuple[int, ...]]
"""The SQL text, followed by its parameters."""
Workload = Callable[[Random], list[Statement]]


def add(table: str, row: int, amount: int) -> Statement:
    return f"UPDATE {table} SET balance = balance + $1 WHERE id = $2", amount, row


def add_in_range(rand: Random, range_number: int, amount: int) -> Statement:
    node, piece = divmod(range_number, RANGES_PER_NODE)
    return add(f"part_{node}", piece * ROWS_PER_RANGE + rand.randrange(ROWS_PER_RANGE), amount)


def select(rand: Random) -> list[Statement]:
    return [("SELECT balance FROM whole WHERE id = $1", rand.randrange(ROWS_PER_TABLE))]


def update(rand: Random) -> list[Statement]:
    """All clients write one range, so their statements share batches."""
    return [add("whole", rand.randrange(ROWS_PER_TABLE), 1)]


def scattered(rand: Random) -> list[Statement]:
    """An update in any of many ranges, which seldom finds another to share a batch with."""
    return [add_in_range(rand, rand.randrange(NODES * RANGES_PER_NODE), 1)]


def block(rand: Random) -> list[Statement]:
    half = ROWS_PER_TABLE // 2
    first = rand.randrange(half - 100)
    return [
        ("BEGIN ISOLATION LEVEL READ COMMITTED",),
        ("SELECT filler FROM whole WHERE id = $1", first),
        ("SELECT sum(balance) FROM whole WHERE id BETWEEN $1 AND $2", first, first + 99),
        add("whole", half + rand.randrange(half), 1),
        ("COMMIT",),
    ]


def transfer(rand: Random) -> list[Statement]:
    """A transfer between any two of many ranges. It locks them in order, and so never deadlocks."""
    source, target = sorted(rand.sample(range(NODES * RANGES_PER_NODE), 2))
    return [("BEGIN",), add_in_range(rand, source, -1), add_in_range(rand, target, 1), ("COMMIT",)]


def two_ranges(rand: Random) -> list[Statement]:
    """A transfer between the same two ranges, which have different leaseholders."""
    debit = add("whole", rand.randrange(ROWS_PER_TABLE), -1)
    return [("BEGIN",), debit, add_in_range(rand, RANGES_PER_NODE, 1), ("COMMIT",)]


WORKLOADS = {one.__name__: one for one in (select, update, scattered, block, transfer, two_ranges)}


class Disturbed(Exception):
    """A start cannot be used. Nodes that get too little of the processor give their leases away, for example."""


def load(nodes: Sequence[LocalNode]) -> None:
    """Create the tables with pinned leases, and switch off what would change their ranges or plans."""
    url = nodes[0].url
    for setting in ("rebalance = off", "range_split_load = 0", "range_merge_after = 0"):
        execute(url, f"SET CLUSTER SETTING {setting}")
    execute(url, _pin("RANGE default", 0))
    columns = "id int PRIMARY KEY, balance int NOT NULL, filler text"
    for table, home in HOMES.items():
        execute(
            url,
            f"CREATE TABLE {table} ({columns}) WITH (autovacuum_enabled = off)",
            _pin(f"TABLE {table}", home),
        )
    _wait_until_placed(nodes)
    rows = f"SELECT g, 0, repeat('x', 80) FROM generate_series(0, {ROWS_PER_TABLE - 1}) g"
    cuts = ", ".join(f"({row})" for row in range(ROWS_PER_RANGE, ROWS_PER_TABLE, ROWS_PER_RANGE))
    for table in HOMES:
        execute(url, f"INSERT INTO {table} {rows}")
        if table != "whole":
            execute(url, f"ALTER TABLE {table} SPLIT AT VALUES {cuts}")
    execute(url, "ANALYZE")
    _wait_until_placed(nodes)


def _pin(target: str, home: int) -> str:
    return f"ALTER {target} CONFIGURE ZONE USING lease_preferences = '[[+home=n{home}]]'"


def is_placed(nodes: Sequence[LocalNode]) -> bool:
    """Whether each range has all its replicas, and its lease where it belongs."""
    with psycopg.connect(nodes[0].url, autocommit=True) as connection:
        return all(
            leaseholder == nodes[home].info.node and len(replicas.split(",")) == NODES
            for table, home in HOMES.items()
            for _, _, _, leaseholder, replicas in connection.execute(f"SHOW RANGES FROM TABLE {table}")
        )


def _wait_until_placed(nodes: Sequence[LocalNode]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not is_placed(nodes):
        if time.monotonic() > deadline_s:
            raise Disturbed("the leases did not move to their nodes")
        time.sleep(0.2)
