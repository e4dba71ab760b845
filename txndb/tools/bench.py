"""`txndb bench`: measures small workloads against txndb or PostgreSQL, given a connection URL.

The client often shares its machine with the server, so it must use little CPU. Each client is one thread, prepares its
statements once, and does not decode results. It uses libpq if psycopg is installed, and txndb's driver otherwise.

    insert  one row with a new key
    update  one row chosen at random
    select  one row chosen at random, by primary key
    bank    BEGIN, two UPDATEs, COMMIT: one account from each half of the table, which on txndb are two ranges
    tpcb    pgbench's transaction, five statements
    tpcc    the five transactions of TPC-C, followed by its consistency checks (`txndb.tools.tpcc`)

A transaction that fails with 40001 or 40P01 is retried, and its latency counts from the first try, as an application
would experience it. Other errors are counted, and the next transaction begins. The first `WARM_UP_S` seconds are not
measured.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Final, Protocol

import msgspec

from txndb.client import Error
from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.tools.bench_client import Client, StatementError, create, fill, is_txndb, open_connection
from txndb.tools.connections import BenchConnection
from txndb.tools.tpcc.inputs import Scale
from txndb.tools.tpcc.workload import Tpcc

WARM_UP_S: Final = 0.5
WORKLOADS: Final = ("insert", "update", "select", "bank", "tpcb", "tpcc")
ROWS_PER_BRANCH: Final = 1000
_RETRIED: Final = (b"40001", b"40P01")


class BenchResult(msgspec.Struct, frozen=True):
    """The results of one run, which `--json` prints."""

    workload: str
    clients: int
    seconds: float
    transactions: int
    tps: float
    p50_ms: float
    p99_ms: float
    errors: int
    retries: int
    first_error: str = ""


class Workload(Protocol):
    """A benchmark workload, which defines its tables and one transaction."""

    def load(self, connection: BenchConnection, rows: int) -> None:
        """Create and fill the tables."""

    def transaction(self, client: Client) -> Callable[[], None]:
        """Prepare the statements on a client, and return a function that runs one transaction."""


class Insert:
    """Inserts one row per transaction. The keys of different clients are far apart, like hashed or prefixed keys."""

    def load(self, connection: BenchConnection, rows: int) -> None:
        create(connection, "bench_insert", "id BIGINT PRIMARY KEY, value TEXT NOT NULL")

    def transaction(self, client: Client) -> Callable[[], None]:
        statement = client.prepare("bench", "INSERT INTO bench_insert VALUES ($1, $2)")
        value = "v" * 100
        next_id = client.number << 40

        def once() -> None:
            nonlocal next_id
            next_id += 1
            client.run(statement, next_id, value)

        return once


class _Rows:
    """A table of `rows` rows for single-row statements."""

    def __init__(self) -> None:
        self.rows = 0

    def load(self, connection: BenchConnection, rows: int) -> None:
        self.rows = rows
        create(connection, "bench_rows", "id INT PRIMARY KEY, number BIGINT NOT NULL, value TEXT NOT NULL")
        fill(connection, "bench_rows", [(i, 0, "v" * 100) for i in range(rows)])


class Update(_Rows):
    """Updates one random row per transaction."""

    def transaction(self, client: Client) -> Callable[[], None]:
        statement = client.prepare("bench", "UPDATE bench_rows SET number = number + 1 WHERE id = $1")

        def once() -> None:
            client.run(statement, client.rand.randrange(self.rows))

        return once


class Select(_Rows):
    """Reads one random row by its primary key."""

    def transaction(self, client: Client) -> Callable[[], None]:
        statement = client.prepare("bench", "SELECT value FROM bench_rows WHERE id = $1")

        def once() -> None:
            if client.run(statement, client.rand.randrange(self.rows)) != 1:
                raise StatementError(b"P0002", "an expected row is missing from the benchmark table")

        return once


class Bank:
    """A workload that transfers money between two accounts, one from each half of the accounts table."""

    def __init__(self) -> None:
        self.half = 0

    def load(self, connection: BenchConnection, rows: int) -> None:
        self.half = max(1, rows // 2)
        create(connection, "bench_bank", "id INT PRIMARY KEY, balance BIGINT NOT NULL")
        if is_txndb(connection):
            connection.execute(f"ALTER TABLE bench_bank SPLIT AT VALUES ({self.half})".encode())
        fill(connection, "bench_bank", [(i, 1000) for i in range(2 * self.half)])

    def transaction(self, client: Client) -> Callable[[], None]:
        move = client.prepare("bench", "UPDATE bench_bank SET balance = balance + $1 WHERE id = $2")

        def once() -> None:
            rand = client.rand
            half = self.half
            accounts = [rand.randrange(half), half + rand.randrange(half)]
            rand.shuffle(accounts)
            client.simple(b"BEGIN")
            client.run(move, -1, accounts[0])
            client.run(move, 1, accounts[1])
            client.simple(b"COMMIT")

        return once


class Tpcb:
    """pgbench's TPC-B-like transaction. There is one branch per thousand accounts, and ten tellers per branch."""

    def __init__(self) -> None:
        self.rows = self.branches = self.tellers = 0

    def load(self, connection: BenchConnection, rows: int) -> None:
        self.rows = rows
        self.branches = max(1, rows // ROWS_PER_BRANCH)
        self.tellers = 10 * self.branches
        for name, count in (("accounts", rows), ("tellers", self.tellers), ("branches", self.branches)):
            table = f"bench_{name}"
            create(connection, table, "id INT PRIMARY KEY, branch INT NOT NULL, balance BIGINT NOT NULL")
            fill(connection, table, [(i, i % self.branches, 0) for i in range(count)])
        create(connection, "bench_history", "teller INT, branch INT, account INT, delta INT, at TIMESTAMP")

    def transaction(self, client: Client) -> Callable[[], None]:
        update = "UPDATE bench_{0} SET balance = balance + $1 WHERE id = $2"
        account = client.prepare("account", update.format("accounts"))
        teller = client.prepare("teller", update.format("tellers"))
        branch = client.prepare("branch", update.format("branches"))
        read = client.prepare("read", "SELECT balance FROM bench_accounts WHERE id = $1")
        note = client.prepare("note", "INSERT INTO bench_history VALUES ($1, $2, $3, $4, CURRENT_TIMESTAMP)")

        def once() -> None:
            rand = client.rand
            a = rand.randrange(self.rows)
            t = rand.randrange(self.tellers)
            b = rand.randrange(self.branches)
            delta = rand.randint(-5000, 5000)
            client.simple(b"BEGIN")
            client.run(account, delta, a)
            client.run(read, a)
            client.run(teller, delta, t)
            client.run(branch, delta, b)
            client.run(note, t, b, a, delta)
            client.simple(b"COMMIT")

        return once


def make_workload(name: str, warehouses: int = 1) -> Workload:
    """Create the workload called `name`, which must be in `WORKLOADS`."""
    workloads: dict[str, Callable[[], Workload]] = {
        "insert": Insert,
        "update": Update,
        "select": Select,
        "bank": Bank,
        "tpcb": Tpcb,
        "tpcc": lambda: Tpcc(Scale(warehouses)),
    }
    return workloads[name]()


def run_bench(
    name: str,
    urls: Sequence[str],
    clients: int,
    seconds: float,
    rows: int,
    *,
    warehouses: int = 1,
    isolation: str = "",
) -> BenchResult:
    """Load the tables, warm up, and measure a workload. Clients begin spread over the URLs."""
    workload = make_workload(name, warehouses)
    with _explaining("cannot prepare the benchmark"):
        with closing(open_connection(urls[0])) as connection:
            workload.load(connection, rows)
        workers = [Client(urls[i % len(urls)], i, isolation) for i in range(clients)]
    result = measure(name, workload, workers, seconds)
    if isinstance(workload, Tpcc):
        with _explaining("cannot check the database"), closing(open_connection(urls[0])) as connection:
            workload.check(connection)
    return result


@contextmanager
def _explaining(failure: str) -> Iterator[None]:
    try:
        yield
    except Error as error:
        raise SqlError(
            error.sqlstate or SqlState.CONNECTION_FAILURE, f"{failure}: {str(error).strip()}"
        ) from None


def measure(name: str, workload: Workload, workers: Sequence[Client], seconds: float) -> BenchResult:
    """Run a workload whose tables are loaded, and close the clients."""
    with _explaining("cannot prepare the benchmark"):
        transactions = list(map(workload.transaction, workers))
    drive(workers, transactions, seconds)
    for client in workers:
        client.close()
    return _summary(name, workers, seconds)


def drive(workers: Sequence[Client], transactions: Sequence[Callable[[], None]], seconds: float) -> None:
    """Repeat each client's transaction in a thread of its own, for the warm-up and `seconds` more."""
    gate = threading.Barrier(len(workers) + 1)
    threads = [
        threading.Thread(target=_drive, args=(client, once, gate, seconds), daemon=True)
        for client, once in zip(workers, transactions, strict=True)
    ]
    for thread in threads:
        thread.start()
    gate.wait()
    for thread in threads:
        thread.join()


def _drive(client: Client, once: Callable[[], None], gate: threading.Barrier, seconds: float) -> None:
    """Run one client's transactions, in its own thread."""
    gate.wait()
    clock = time.perf_counter
    measure_from_s = clock() + WARM_UP_S
    end_s = measure_from_s + seconds
    while (began_s := clock()) < end_s:
        done = _one(client, once, end_s)
        client.completed += done
        now_s = clock()
        if done and measure_from_s <= now_s < end_s:
            client.latencies_s.append(now_s - began_s)


def _one(client: Client, once: Callable[[], None], end_s: float) -> bool:
    """Run one transaction, retrying after conflicts, and return whether it committed."""
    while True:
        try:
            once()
            return True
        except StatementError as e:
            error = e
        try:
            client.reset()
        except (StatementError, Error) as e:
            error = StatementError(b"08006", str(e))
            time.sleep(0.1)  # The server is down; do not dial it in a tight loop.
        if error.sqlstate not in _RETRIED:
            client.errors += 1
            client.first_error = client.first_error or f"{error.sqlstate.decode()} {error}"
            return False
        client.retries += 1
        if time.perf_counter() >= end_s:
            return False


def _summary(name: str, workers: Sequence[Client], seconds: float) -> BenchResult:
    latencies_s = sorted(latency for client in workers for latency in client.latencies_s)
    return BenchResult(
        workload=name,
        clients=len(workers),
        seconds=seconds,
        transactions=len(latencies_s),
        tps=round(len(latencies_s) / seconds, 1),
        p50_ms=round(1000 * percentile(latencies_s, 0.50), 3),
        p99_ms=round(1000 * percentile(latencies_s, 0.99), 3),
        errors=sum(client.errors for client in workers),
        retries=sum(client.retries for client in workers),
        first_error=next((client.first_error for client in workers if client.first_error), ""),
    )


def percentile(ordered: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile of sorted values, or 0 if there are none."""
    if not ordered:
        return 0.0
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]
