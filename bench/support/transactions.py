"""The pgbench, sysbench and TPC-C workloads that several benchmarks run."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict

from bench.support.pgbench import Workload, finish, load_pgbench_tables, start, start_pgbench
from bench.support.rounds import alternate
from bench.support.simple_queries import SimpleClient
from txndb.tools.bench import measure
from txndb.tools.bench_client import Client, open_connection
from txndb.tools.tpcc.inputs import Scale
from txndb.tools.tpcc.population import Population
from txndb.tools.tpcc.workload import Tpcc

SCALE = 2
SPLIT = "ALTER TABLE pgbench_accounts SPLIT AT VALUES (100000)"
SYSBENCH_ROWS = 100_000
TPCC_SCALE = Scale(warehouses=2, items=10_000)
TPCC_CLIENTS = 8
LEASES_FOLLOW_S = 15


def add(amount: int, aid: str) -> str:
    return f"UPDATE pgbench_accounts SET abalance = abalance + {amount} WHERE aid = :{aid};\n"


INSERT = "\\set k random(1, 9000000000000000)\nINSERT INTO notes VALUES (:k, 'a short note');\n"
TRANSFER = (
    f"\\set a random(1, 99999)\n\\set b random(100000, 200000)\nBEGIN;\n{add(-1, 'a')}{add(1, 'b')}COMMIT;\n"
)
PGBENCH = {
    "select": Workload("point select", builtin="select-only"),
    "insert": Workload("single-row insert", INSERT),
    "update": Workload("single-row update", "\\set k random(1, 200000)\n" + add(1, "k")),
    "hot": Workload("one hot row", "UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1;\n"),
    "tpcb": Workload("TPC-B, as loaded", builtin="tpcb-like"),
    "transfer": Workload("transfer over two ranges", TRANSFER, split=True),
    "tpcb-split": Workload("TPC-B over several ranges", builtin="tpcb-like", split=True),
}
SYSBENCH = {
    name: Workload(f"sysbench {name}", sysbench=name)
    for name in ("oltp_point_select", "oltp_update_index", "oltp_insert")
}
SYSBENCH |= {
    f"oltp_read_write-{level.split()[-1]}": Workload(
        f"sysbench oltp_read_write, {level.upper()}", sysbench="oltp_read_write", isolation=level
    )
    for level in ("read committed", "serializable")
}
TPCC = {
    f"tpcc-{level.split()[-1]}": Workload(f"TPC-C, {level.upper()}", isolation=level, is_tpcc=True)
    for level in ("read committed", "serializable")
}
SIMPLE_TPCC = TPCC["tpcc-committed"]._replace(title="TPC-C, READ COMMITTED, simple queries", is_simple=True)
WORKLOADS = PGBENCH | SYSBENCH | TPCC | {"tpcc-simple": SIMPLE_TPCC}


class Outcome(NamedTuple):
    count: int
    per_second: float


def execute(url: str, *statements: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement.encode())


def load(url: str, workloads: Sequence[Workload]) -> None:
    """Create and fill the tables that these workloads use."""
    if any(workload.script or workload.builtin for workload in workloads):
        load_pgbench_tables(url, SCALE)
        execute(url, "CREATE TABLE notes (k bigint PRIMARY KEY, v text)")
    if any(workload.sysbench for workload in workloads):
        finish(start([*sysbench("oltp_read_write", url), "prepare"]))
    if any(workload.is_tpcc for workload in workloads):
        with closing(open_connection(url)) as connection:
            Population(connection, TPCC_SCALE).load()
    execute(url, "ANALYZE")  # It would otherwise run automatically, during the first measurements.


def run_tpcc(workload: Workload, urls: Sequence[str], clients: int, seconds: int) -> Outcome:
    client = SimpleClient if workload.is_simple else Client
    terminals = [client(urls[number % len(urls)], number, workload.isolation) for number in range(clients)]
    for terminal in terminals:
        terminal.rand.seed()
    result = measure("tpcc", Tpcc(TPCC_SCALE), terminals, seconds)
    if result.errors:
        raise SystemExit(f"TPC-C failed: {result.first_error}")
    return Outcome(sum(terminal.completed for terminal in terminals), result.tps)


def prepare_gateways(workload: Workload, urls: list[str]) -> list[str]:
    """Return the URLs of the nodes that a workload's clients use.

    TPC-C's clients all use one node, and first run for long enough that the leases move there.
    """
    if not workload.is_tpcc:
        return urls
    run(workload, urls[-1:], TPCC_CLIENTS, LEASES_FOLLOW_S)
    return urls[-1:]


def check_tpcc(url: str) -> None:
    with closing(open_connection(url)) as connection:
        Tpcc(TPCC_SCALE).check(connection)


def sysbench(test: str, url: str) -> list[str]:
    parts = conninfo_to_dict(url)
    names = {"host": "host", "port": "port", "user": "user", "db": "dbname"}
    options = [f"--pgsql-{option}={parts[name]}" for option, name in names.items()]
    return ["sysbench", test, "--db-driver=pgsql", f"--table-size={SYSBENCH_ROWS}", *options]


def run(workload: Workload, urls: Sequence[str], clients: int, seconds: int) -> Outcome:
    """Run a workload with prepared statements, its clients spread evenly over the URLs."""
    if workload.is_tpcc:
        return run_tpcc(workload, urls, clients, seconds)
    shares = [(url, len(range(i, clients, len(urls)))) for i, url in enumerate(urls[:clients])]
    if workload.sysbench:
        pattern = r"transactions: +(\d+) +\(([\d.]+) per sec"
        commands = [
            [*sysbench(workload.sysbench, url), f"--threads={share}", f"--time={seconds}", "run"]
            for url, share in shares
        ]
        running = [start(command, workload.isolation) for command in commands]
    else:
        pattern = r"(?s)actually processed: (\d+).*tps = ([\d.]+)"
        running = [start_pgbench(workload, url, seconds=seconds, clients=share) for url, share in shares]
    totals = [re.findall(pattern, finish(process))[0] for process in running]
    return Outcome(sum(int(count) for count, _ in totals), sum(float(rate) for _, rate in totals))


def rates_in_turns(
    workload: Workload, sides: Sequence[list[str]], clients: int, rounds: int, seconds: int
) -> list[list[float]]:
    """Return the throughput of each system in each round. `sides` has the URLs of each system.

    The URLs are rotated between rounds, so that a single client connects to a different node each time.
    """

    def rate(urls: list[str], turn: int) -> float:
        first = turn % len(urls)
        return run(workload, urls[first:] + urls[:first], clients, seconds).per_second

    return alternate([prepare_gateways(workload, urls) for urls in sides], rounds, rate)
