"""Tests the files in cluster/load-balancing with real balancers in front of three secured nodes.

Only their addresses, paths and system users are replaced.
"""

import ctypes
import os
import random
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pytest

import txndb
from tests.support.skips import ROOT
from tests.support.waiting import wait_until
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import HOST, LocalCluster, free_port, wait_replicated

RECIPE = ROOT / "cluster/load-balancing"
SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin"
HAPROXY = shutil.which("haproxy", path=SEARCH_PATH)
PGBOUNCER = shutil.which("pgbouncer", path=SEARCH_PATH)
SO_ATTACH_FILTER = 26
ACCOUNTS = 100
ATTEMPTS = 20
CONFLICTS = {"40001", "40P01"}
RETRYABLE = CONFLICTS | {"53000", "57P03"}

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not (HAPROXY and PGBOUNCER), reason="haproxy or pgbouncer is not installed"),
    pytest.mark.slow,
]


@pytest.fixture
def cluster(tmp_path):
    keyring = Keyring(tmp_path / "certs")
    cluster = LocalCluster(tmp_path, 0, keyring=keyring)
    for _ in range(3):
        cluster.define_node(**{listener: f"{HOST}:{free_port()}" for listener in ("sql", "rpc", "http")})
    try:
        cluster.start()
        query(cluster, "CREATE USER app PASSWORD 'secret'")
        query(
            cluster,
            f"""CREATE TABLE accounts (id int PRIMARY KEY, balance int);
            CREATE TABLE transfers (id uuid PRIMARY KEY);
            INSERT INTO accounts SELECT g, 0 FROM generate_series(0, {ACCOUNTS - 1}) g;
            GRANT ALL ON accounts, transfers TO app""",
        )
        wait_replicated(cluster.nodes)
        yield cluster
    finally:
        cluster.kill()


def query(cluster, sql):
    with closing(txndb.connect(cluster.nodes[0].url, autocommit=True)) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []


def install(name, directory, replacements):
    text = (RECIPE / name).read_text()
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    (directory / name).write_text(text)
    return directory / name


@pytest.fixture
def urls(cluster):
    """Start HAProxy and PgBouncer, and yield their URLs."""
    haproxy_port = free_port()
    pgbouncer_port = free_port()
    certs = cluster.nodes[0].keyring.directory
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        replacements = {"bind :5432": f"bind {HOST}:{haproxy_port}", "user haproxy": "", "group haproxy": ""}
        for node in cluster.nodes:
            http_port = node.info.http.rpartition(":")[2]
            replacements[f"10.0.0.{node.number}:7432 port 7480"] = f"{node.info.sql} port {http_port}"
        haproxy = [HAPROXY, "-db", "-f", install("haproxy.cfg", directory, replacements)]
        replacements = {
            "listen_addr = *": f"listen_addr = {HOST}",
            "listen_port = 6432": f"listen_port = {pgbouncer_port}",
            "port=5432": f"port={haproxy_port}",
            "/etc/pgbouncer": str(directory),
        }
        pgbouncer = [PGBOUNCER, install("pgbouncer.ini", directory, replacements)]
        for source, target in (
            ("ca.crt", "ca.crt"),
            ("node.crt", "pgbouncer.crt"),
            ("node.key", "pgbouncer.key"),
        ):
            shutil.copy(certs / source, directory / target)
        [(verifier,)] = query(cluster, "SELECT passwd FROM pg_shadow WHERE usename = 'app'")
        (directory / "userlist.txt").write_text(f'"app" "{verifier}"\n')
        user = "nobody" if os.geteuid() == 0 else None  # PgBouncer refuses to run as root.
        if user:
            for path in (directory, *directory.iterdir()):
                shutil.chown(path, user)
        urls = []
        for command, port in ((haproxy, haproxy_port), (pgbouncer, pgbouncer_port)):
            stack.callback(stack.enter_context(subprocess.Popen(command, user=user)).kill)
            urls.append(
                f"postgresql://app:secret@{HOST}:{port}/defaultdb?sslmode=verify-full&sslrootcert={certs}/ca.crt"
            )
            wait_until(lambda: psycopg.connect(urls[-1]).close() is None)
        yield urls


class Client:
    """Runs transfers, and retries each on a new connection if necessary. A transfer's id makes it idempotent."""

    def __init__(self, connect):
        self._connect = connect
        self._connection = connect()
        self.transfers = {}
        self.lost_connections = 0

    def run(self, stop):
        try:
            while not stop.is_set():
                transfer_id = uuid.uuid4()
                accounts = random.sample(range(ACCOUNTS), 2)
                assert any(self._attempt(transfer_id, *accounts) for _ in range(ATTEMPTS))
                self.transfers[transfer_id] = accounts
        finally:
            self._connection.close()

    def _attempt(self, transfer_id, source, target):
        try:
            if self._connection.closed:
                self._connection = self._connect()
            self._connection.rollback()  # The previous attempt may have ended with a conflict.
            execute = self._connection.execute
            if execute("INSERT INTO transfers VALUES (%s) ON CONFLICT DO NOTHING", (transfer_id,)).rowcount:
                execute("UPDATE accounts SET balance = balance - 1 WHERE id = %s", (source,))
                execute("UPDATE accounts SET balance = balance + 1 WHERE id = %s", (target,))
            self._connection.commit()
            return True
        except (psycopg.Error, txndb.Error) as error:
            is_lost = self._connection.closed or (error.sqlstate or "").startswith(("08", "57P01"))
            if not is_lost and error.sqlstate not in RETRYABLE:
                raise
            self.lost_connections += is_lost
            # A client that reconnected after a conflict could move to a restarted node, and miss every restart.
            if error.sqlstate not in CONFLICTS:
                self._connection.close()
            return False


def check_logins(url):
    with pytest.raises(psycopg.OperationalError, match="authentication failed"):
        psycopg.connect(url, password="wrong")
    with pytest.raises(psycopg.OperationalError, match=r"no encryption|SSL required"):
        psycopg.connect(url, sslmode="disable")


def check_cancel_request(cluster, url):
    """HAProxy sends the request to the node with the fewest connections, which does not have the session."""
    sleeping = "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'"
    with psycopg.connect(url, autocommit=True) as connection, ThreadPoolExecutor() as pool:
        statement = pool.submit(connection.execute, "SELECT pg_sleep(30)")
        wait_until(lambda: query(cluster, sleeping))
        connection.cancel()
        assert isinstance(statement.exception(), psycopg.errors.QueryCanceled)


def check_frozen_node(cluster, url):
    with closing(psycopg.connect(url, autocommit=True)) as connection:
        (port,) = connection.execute("SELECT inet_server_port()").fetchone()
        next(node for node in cluster.nodes if node.info.sql.endswith(f":{port}")).send_signal(signal.SIGSTOP)
        with pytest.raises(psycopg.OperationalError):
            connection.execute("SELECT pg_sleep(1)")
    with psycopg.connect(url) as connection:
        assert connection.execute("SELECT count(*) FROM accounts").fetchone() == (ACCOUNTS,)


def is_ready(node):
    with urlopen(f"http://{node.info.http}/readyz") as response:
        return response.status == 200


def test_clients_of_both_balancers_log_in_cancel_and_survive_a_rolling_restart(cluster, urls):
    """This is one test, because each worker that ran a part of it would start its own cluster."""
    for url in urls:
        check_logins(url)
        check_cancel_request(cluster, url)
    haproxy, pgbouncer = urls
    clients = [
        Client(partial(psycopg.connect, haproxy)),
        Client(partial(txndb.connect, haproxy)),
        Client(partial(psycopg.connect, pgbouncer, prepare_threshold=None)),
        Client(partial(psycopg.connect, pgbouncer, prepare_threshold=None)),
        Client(partial(txndb.connect, pgbouncer, database="defaultdb_session")),
    ]
    stop = threading.Event()
    with ThreadPoolExecutor(len(clients)) as pool:
        runs = [pool.submit(client.run, stop) for client in clients]

        def wait_for_transfers():
            goals = {client: len(client.transfers) + 3 for client in clients}
            wait_until(
                lambda: (
                    any(run.done() for run in runs)
                    or all(len(client.transfers) >= goal for client, goal in goals.items())
                )
            )

        try:
            wait_for_transfers()
            for node in cluster.nodes:
                assert node.stop() == 0
                wait_for_transfers()
                cluster.restart(node)
                wait_until(partial(is_ready, node))
            wait_for_transfers()
        finally:
            stop.set()
    for run in runs:
        run.result()

    assert clients[0].lost_connections
    transfers = {key: accounts for client in clients for key, accounts in client.transfers.items()}
    balances = dict.fromkeys(range(ACCOUNTS), 0)
    for source, target in transfers.values():
        balances[source] -= 1
        balances[target] += 1
    assert {key for (key,) in query(cluster, "SELECT id FROM transfers")} == set(transfers)
    assert dict(query(cluster, "SELECT id, balance FROM accounts")) == balances
    check_frozen_node(cluster, haproxy)


def vanish(connection):
    """Make the kernel drop every packet for a client, as if its machine had lost power."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    with socket.socket(fileno=os.dup(connection.fileno())) as sock:
        sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(drop_all)))


def test_vanished_clients_of_both_balancers_lose_their_locks(cluster, urls):
    with ExitStack() as stack:
        for account, url in enumerate(urls * 2):
            connection = stack.enter_context(closing(psycopg.connect(url)))
            connection.execute(f"UPDATE accounts SET balance = 1 WHERE id = {account}")
            if account >= len(urls):  # These vanish while an answer is on its way.
                connection.pgconn.send_query(b"SELECT pg_sleep(1)")
            vanish(connection)
        locking = "SELECT sum(balance) FROM (SELECT balance FROM accounts FOR UPDATE) locked"
        query(cluster, f"SET statement_timeout = '45s'; {locking}")
        assert query(cluster, locking) == [(0,)]
