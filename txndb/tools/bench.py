"""`txndb bench`: measures small workloads against txndb or PostgreSQL, given a connection URL.

The client often shares its machine with the server, so it must use little CPU. Each client is one thread, prepares its
statements once, and does not decode results. It uses libpq if psycopg is installed, and txndb's driver otherwise.

    insert  one row with a new key
    update  one row chosen at random
    select  one row chosen at random, by primary key
    bank    BEGIN, two UPDATEs, COMMIT: one account from each half of the table, which on txndb are two ranges
    tpcb    pgbench's transaction, five statements

A transaction that fails with 40001 is retried, and its latency counts from the first try, as an application would
experience it. Other errors are counted, and the next transaction begins. The first `WARM_UP_S` seconds are not
measured.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final, Protocol

import msgspec

from txndb.client import Error
from txndb.errors import SqlError
from txndb.sqlstate import SqlState
from txndb.tools.connections import BenchConnection, DriverConnection

WARM_UP_S: Final = 0.5
LOAD_BATCH_ROWS: Final = 1000
WORKLOADS: Final = ("insert", "update", "select", "bank", "tpcb")
ROWS_PER_BRANCH: Final = 1000
_RETRY: Final = b"40001"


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


class StatementError(Exception):
    """A statement failed, or the connection is gone."""

    def __init__(self, sqlstate: bytes, message: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


def open_connection(url: str) -> BenchConnection:
    """Open a connection through libpq if psycopg is installed, or else through txndb's driver."""
    try:
        from txndb.tools.libpq import LibpqConnection
    except ImportError:
        return DriverConnection(url)
    return LibpqConnection(url)


class Client:
    """One benchmark client: its connection, its prepared statements, and the latencies and errors that it
    has measured.
    """

    def __init__(self, url: str, number: int) -> None:
        self.number = number
        self.rand = random.Random(number)
        self.latencies_s: list[float] = []
        self.errors = 0
        self.retries = 0
        self.first_error = ""
        self._url = url
        self._statements: list[tuple[bytes, bytes]] = []
        self._connection = open_connection(url)

    def prepare(self, name: str, sql: str) -> bytes:
        """Prepare a statement, and return the name to run it by."""
        key = name.encode()
        self._statements.append((key, sql.encode()))
        self._connection.prepare(key, sql.encode())
        return key

    def run(self, statement: bytes, *params: int | str) -> int:
        """Run a prepared statement and return the number of rows in its result. Raise `StatementError` if it fails."""
        try:
            return self._connection.run(statement, [str(param).encode() for param in params])
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error

    def simple(self, sql: bytes) -> None:
        """Run BEGIN, COMMIT or ROLLBACK."""
        try:
            self._connection.execute(sql)
        except Error as error:
            raise StatementError(error.sqlstate.encode(), error.message) from error

    def reset(self) -> None:
        """After a failure, roll back the transaction, or reconnect if the connection is broken."""
        if self._connection.broken:
            self._connection.close()
            self._connection = open_connection(self._url)
            for name, sql in self._statements:
                self._connection.prepare(name, sql)
        elif not self._connection.idle:
            self.simple(b"ROLLBACK")

    def close(self) -> None:
        self._connection.close()


class Workload(Protocol):
    """A benchmark workload, which defines its tables and one transaction."""

    def load(self, connection: BenchConnection, rows: int) -> None:
        """Create and fill the tables."""

    def transaction(self, client: Client) -> Callable[[], None]:
        """Prepare the statements on a client, and return a function that runs one transaction."""


def is_txndb(connection: BenchConnection) -> bool:
    """Whether the server is txndb, by the version it reports."""
    return "txndb" in connection.version


def create(connection: BenchConnection, table: str, columns: str) -> None:
    """Create a table, dropping an existing one."""
    connection.execute(f"DROP TABLE IF EXISTS {table}".encode())
    connection.execute(f"CREATE TABLE {table} ({columns})".encode())


def fill(connection: BenchConnection, table: str, rows: Sequence[tuple[object, ...]]) -> None:
    """Load rows in several transactions, so that no one of them grows large."""
    for begin in range(0, len(rows), LOAD_BATCH_ROWS):
        lines = ["\t".join(map(str, row)) + "\n" for row in rows[begin : begin + LOAD_BATCH_ROWS]]
        connection.copy(f"COPY {table} FROM STDIN", "".join(lines).encode())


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


def make_workload(name: str) -> Workload:
    """Create the workload called `name`, which must be in `WORKLOADS`."""
    workloads: dict[str, Callable[[], Workload]] = {
        "insert": Insert,
        "update": Update,
        "select": Select,
        "bank": Bank,
        "tpcb": Tpcb,
    }
    return workloads[name]()


def run_bench(name: str, urls: Sequence[str], clients: int, seconds: float, rows: int) -> BenchResult:
    """Load the tables, warm up, and measure a workload. Clients are spread over the URLs."""
    workload = make_workload(name)
    try:
        with closing(open_connection(urls[0])) as connection:
            workload.load(connection, rows)
        workers = [Client(urls[i % len(urls)], i) for i in range(clients)]
    except Error as e:
        raise SqlError(
            e.sqlstate or SqlState.CONNECTION_FAILURE, f"cannot prepare the benchmark: {str(e).strip()}"
        ) from None
    gate = threading.Barrier(clients + 1)
    threads = [
        threading.Thread(target=_drive, args=(client, workload, gate, seconds), daemon=True)
        for client in workers
    ]
    for thread in threads:
        thread.start()
    gate.wait()
    for thread in threads:
        thread.join()
    for client in workers:
        client.close()
    return _summary(name, workers, seconds)


def _drive(client: Client, workload: Workload, gate: threading.Barrier, seconds: float) -> None:
    """Run one client's transactions, in its own thread."""
    once = workload.transaction(client)
    gate.wait()
    clock = time.perf_counter
    measure_from_s = clock() + WARM_UP_S
    end_s = measure_from_s + seconds
    while (began_s := clock()) < end_s:
        done = _one(client, once, end_s)
        now_s = clock()
        if done and measure_from_s <= now_s < end_s:
            client.latencies_s.append(now_s - began_s)


def _one(client: Client, once: Callable[[], None], end_s: float) -> bool:
    """Run one transaction, retrying on 40001, and return whether it committed."""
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
        if error.sqlstate != _RETRY:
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
