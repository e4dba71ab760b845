"""The pgbench, sysbench and TPC-C workloads that `ratios.py` and `ledger.py` run."""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict

from support.postgres import program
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


class Workload(NamedTuple):
    """A pgbench script, one of pgbench's built-in scripts, a sysbench test, or TPC-C."""

    title: str
    script: str = ""
    builtin: str = ""
    sysbench: str = ""
    split: bool = False
    """Whether the accounts table must be split into two ranges (with the statement `SPLIT`) before the
    workload runs.
    """
    isolation: str = ""
    """The isolation level for both systems. If empty, each system uses its default."""
    is_tpcc: bool = False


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
WORKLOADS = PGBENCH | SYSBENCH | TPCC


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
        finish(start([str(program("pgbench")), "-i", "-q", "-s", str(SCALE), url]))
        execute(url, "CREATE TABLE notes (k bigint PRIMARY KEY, v text)")
    if any(workload.sysbench for workload in workloads):
        finish(start([*sysbench("oltp_read_write", url), "prepare"]))
    if any(workload.is_tpcc for workload in workloads):
        with closing(open_connection(url)) as connection:
            Population(connection, TPCC_SCALE).load()
    execute(url, "ANALYZE")  # It would otherwise run automatically, during the first measurements.


def run_tpcc(isolation: str, urls: Sequence[str], clients: int, seconds: int) -> Outcome:
    terminals = [Client(urls[number % len(urls)], number, isolation) for number in range(clients)]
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
        return run_tpcc(workload.isolation, urls, clients, seconds)
    shares = [(url, len(range(i, clients, len(urls)))) for i, url in enumerate(urls[:clients])]
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as script:
        script.write(workload.script)
        script.flush()
        if workload.sysbench:
            pattern = r"transactions: +(\d+) +\(([\d.]+) per sec"
            commands = [
                [*sysbench(workload.sysbench, url), f"--threads={share}", f"--time={seconds}", "run"]
                for url, share in shares
            ]
        else:
            pattern = r"(?s)actually processed: (\d+).*tps = ([\d.]+)"
            pgbench = [str(program("pgbench")), "-n", "-M", "prepared", "--max-tries=0", "--random-seed=rand"]
            pgbench += ["-b", workload.builtin] if workload.builtin else ["-f", script.name]
            commands = [[*pgbench, "-T", str(seconds), "-c", str(share), url] for url, share in shares]
        running = [start(command, workload.isolation) for command in commands]
        totals = [re.findall(pattern, finish(process))[0] for process in running]
    return Outcome(sum(int(count) for count, _ in totals), sum(float(rate) for _, rate in totals))


def start(command: list[str], isolation: str = "") -> subprocess.Popen[str]:
    env = dict(os.environ)
    if isolation:
        env["PGOPTIONS"] = "-c default_transaction_isolation=" + isolation.replace(" ", "\\ ")
    return subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def finish(process: subprocess.Popen[str]) -> str:
    """Wait for a program and return its output. If it failed, exit the benchmark with that output as the message."""
    output = process.communicate()[0]
    if process.returncode:
        raise SystemExit(f"{process.args} failed:\n{output}")
    return output


def processor_ms(pids: Sequence[int]) -> float:
    """Return the total processor time of these processes. It comes from schedstat, because clock ticks are too
    coarse.
    """
    files = [path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(path.read_text().split()[0]) for path in files) / 1e6


def settle(pids: Sequence[int], quiet_s: float, bound_s: float = 120) -> None:
    """Wait until these processes have finished their background work, such as analyzing a loaded table."""
    deadline_s = time.monotonic() + bound_s
    while time.monotonic() < deadline_s:
        before = processor_ms(pids)
        time.sleep(quiet_s)
        if processor_ms(pids) - before < 150 * quiet_s:
            return
