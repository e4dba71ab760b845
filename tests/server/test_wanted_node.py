"""A connection can name its node: through the supervisor, with the driver's `route`, and in TPC-C (rule N7)."""

import asyncio
import socket
import ssl
from contextlib import ExitStack, closing
from uuid import UUID

import psycopg
import pytest

import txndb
from tests.support.waiting import wait_until
from txndb import aio
from txndb.client import routing
from txndb.client.routing import Leaseholder
from txndb.client.tls_options import TlsOptions
from txndb.encoding.keys import group_bucket
from txndb.pgwire import frontend
from txndb.pgwire.wanted_node import node_in_client_hello, node_in_startup
from txndb.server import reception
from txndb.server.config import ConfigError, ServerConfig, parse_advertise_sql
from txndb.server.main import advertised_sql
from txndb.tools.bench import measure
from txndb.tools.bench_client import Client, open_connection
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, LocalNode, free_port
from txndb.tools.tpcc.colocation import bucket_count_for
from txndb.tools.tpcc.inputs import Scale
from txndb.tools.tpcc.workload import Tpcc

NODE = "SELECT pg_backend_pid() >> 20"
GROUP = (
    "CREATE TABLESPACE shop WITH (bucket_count = 4)",
    "CREATE TABLE tenants (id int PRIMARY KEY) TABLESPACE shop",
)
STARTUP = frontend.startup({"user": "root", "options": "-c txndb.node=3"})


def value_of(connection, sql=NODE):
    with connection:
        return connection.execute(sql).fetchone()[0]


def run(url, *statements):
    with psycopg.connect(url, autocommit=True) as connection:
        for statement in statements:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def lead_all_from_second_node(url):
    run(url, "ALTER NODE 1 DRAIN")
    wait_until(
        lambda: run(url, "SELECT bool_and(leaseholder IS NOT DISTINCT FROM 2) FROM txndb_internal.buckets")[
            0
        ][0]
    )


@pytest.fixture(autouse=True)
def _no_known_routes():
    routing._tables.clear()


@pytest.mark.parametrize(
    ("parameters", "node"),
    [
        ({"txndb.node": "3"}, 3),
        ({"options": "-c statement_timeout=5s --TxnDB.node=12"}, 12),
        ({"application_name": "txndb.node=3"}, 0),
        ({"txndb.node": "three"}, 0),
        ({"txndb.node": "9" * 5000}, 0),
    ],
)
def test_a_startup_message_names_a_node_by_its_setting(parameters, node):
    assert node_in_startup(parameters) == node


def client_hello(host, node=0):
    tunnel = TlsOptions(sslmode="require").tunnel(host, node)
    tunnel.handshake(b"")
    return tunnel.take_output()


def test_a_client_hello_names_a_node_by_alpn_or_server_name_and_a_truncated_one_raises_nothing():
    assert node_in_client_hello(client_hello("127.0.0.1", 4)) == 4
    assert node_in_client_hello(client_hello("txndb-node-5.db.example")) == 5
    assert node_in_client_hello(client_hello("txndb-node-5.db.example", 4)) == 4
    assert node_in_client_hello(client_hello("txndb-node-5x.db.example")) == 0
    hello = client_hello("db.example", 4)
    assert {node_in_client_hello(hello[:size]) for size in range(len(hello))} <= {0, 4}


@pytest.mark.parametrize(
    ("pieces", "answers", "node", "unread"),
    [
        ([STARTUP[:2], STARTUP[2:9], STARTUP[9:]], b"", 3, STARTUP),
        ([frontend.ssl_request(), STARTUP], b"N", 3, STARTUP),
        ([frontend.ssl_request() + STARTUP], b"", 0, frontend.ssl_request() + STARTUP),
        ([frontend.ssl_request()] * 2, b"N", 0, frontend.ssl_request()),
        ([frontend.cancel_request(1, 2)], b"", 0, frontend.cancel_request(1, 2)),
        ([b"GET / HTTP/1.1\r\n"], b"", 0, b"GET / HTTP/1.1\r\n"),
        ([STARTUP[:9]], b"", 0, STARTUP[:9]),
    ],
)
def test_the_reception_passes_every_connection_on_with_its_bytes(pieces, answers, node, unread, monkeypatch):
    monkeypatch.setattr(reception, "PATIENCE_S", 0.2 if unread == STARTUP[:9] else 60)

    async def check():
        loop = asyncio.get_running_loop()
        passed = loop.create_future()

        def pass_on(descriptor, node, is_tls_granted):
            passed.set_result((socket.socket(fileno=socket.dup(descriptor)), node))

        server = await loop.create_server(
            reception.Reception(pass_on, has_tls=False).new_protocol, "127.0.0.1", 0
        )
        with closing(server), socket.create_connection(server.sockets[0].getsockname()) as client:
            client.setblocking(False)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for number, piece in enumerate(pieces):
                client.send(piece)
                if number < len(answers):
                    assert await loop.sock_recv(client, 1) == answers
                for _ in range(10):
                    await asyncio.sleep(0)
            received, wanted = await passed
            with received:
                assert (wanted, received.recv(1000)) == (node, unread)
                assert received.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1

    asyncio.run(check())


@pytest.mark.parametrize(
    ("listening", "options", "advertised"),
    [
        ("10.0.0.1:7432", {"advertise": "peer"}, "10.0.0.1:7432"),
        ("0.0.0.0:7432", {}, f"{socket.gethostname()}:7432"),
        ("0.0.0.0:7432", {"advertise": "db1:7000"}, "db1:7432"),
        ("[::]:7432", {"advertise": "[fd00::1]:7000"}, "[fd00::1]:7432"),
        ("0.0.0.0:7432", {"advertise": "peer", "advertise_sql": "db1"}, "db1:7432"),
        ("10.0.0.1:7432", {"advertise_sql": "db1:5432"}, "db1:5432"),
    ],
)
def test_the_advertised_sql_address_has_no_wildcard(listening, options, advertised):
    assert advertised_sql(ServerConfig(None, **options), listening) == advertised


@pytest.mark.parametrize("text", ["", ":7432", "db1:0", "0.0.0.0", "[::]:7432", "7432", "a b"])
def test_an_sql_address_that_no_client_can_reach_is_refused(text):
    with pytest.raises(ConfigError, match="--advertise-sql"):
        parse_advertise_sql(text)


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("has_tls", [False, True])
def test_the_supervisor_passes_a_connection_to_the_node_that_it_names(tmp_path, has_tls):
    keyring = Keyring(tmp_path / "certs") if has_tls else None
    machine = LocalNode(1, tmp_path, ["--processes", "2"], keyring=keyring)
    machine.spawn()
    with ExitStack() as stack:
        stack.callback(machine.stop)
        machine.wait_ready()
        host, _, port = machine.info.sql.rpartition(":")
        stack.enter_context(socket.create_connection((host, int(port))))  # A silent client delays nobody.
        for node in (1, 1, 2, 2):
            named = {"host": f"txndb-node-{node}.db.example", "hostaddr": host} if has_tls else {}
            assert value_of(psycopg.connect(machine.url, options=f"-c txndb.node={node}", **named)) == node
        negotiations = ["postgres", "direct"] if has_tls else ["postgres"]
        for negotiation in negotiations:
            url = machine.url_with(sslnegotiation=negotiation, sslmode="verify-full" if has_tls else "prefer")
            assert [value_of(txndb.connect(url, options={"txndb.node": node})) for node in "2211"] == [
                2,
                2,
                1,
                1,
            ]
        assert {value_of(psycopg.connect(machine.url, options="-c txndb.node=9")) for _ in range(4)} == {1, 2}
        with pytest.raises(psycopg.OperationalError, match=r'invalid value for parameter "txndb\.node"'):
            psycopg.connect(machine.url, options="-c txndb.node=two")
        if has_tls:  # Clients before PostgreSQL 17 send no ALPN.
            with socket.create_connection((host, int(port))) as old:
                old.sendall(frontend.ssl_request())
                assert old.recv(1) == b"S"
                context = ssl.create_default_context(cafile=keyring.parameters["sslrootcert"])
                with context.wrap_socket(old, server_hostname=host) as encrypted:
                    encrypted.sendall(STARTUP)
                    assert encrypted.recv(1) == b"R"
        run(machine.url, *GROUP)
        assert run(machine.url, "SELECT DISTINCT sql_address FROM txndb_internal.buckets") == [
            (machine.info.sql,)
        ]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Yield two nodes with TLS, of which the second leads every range."""
    directory = tmp_path_factory.mktemp("routing")
    with LocalCluster(directory, 2, ["--store", "memory"], Keyring(directory / "certs")) as started:
        run(started.nodes[0].url, *GROUP)
        lead_all_from_second_node(started.nodes[0].url)
        yield started


@pytest.mark.slow
@pytest.mark.process
def test_the_driver_connects_to_the_leaseholder_and_reads_the_view_once(cluster, monkeypatch):
    url = cluster.nodes[0].url_with(sslmode="verify-full")
    reads = []
    read = routing._read_leaseholders
    monkeypatch.setattr(routing, "_read_leaseholders", lambda *given: reads.append(1) or read(*given))
    monkeypatch.setattr(routing, "FRESH_S", 600)
    for key in (7, "acme", UUID(int=5)):
        with txndb.connect(url, route=("shop", key)) as connection:
            assert cluster.nodes[1].info.sql in connection.where
            assert connection.execute(f"{NODE}, current_setting('txndb.node')").fetchall() == [(2, "2")]
            assert value_of(connection.clone()) == 2

    async def node_of_async_connection():
        async with await aio.connect(url, route=("shop", 7)) as connection:
            return await (await connection.execute(NODE)).fetchall()

    assert asyncio.run(node_of_async_connection()) == [(2,)]
    assert len(reads) == 1
    (table,) = routing._tables.values()
    table.leaseholders[group_bucket(7, 4)] = Leaseholder(1, routing.host_and_port(cluster.nodes[0].info.sql))
    assert [value_of(txndb.connect(url, route=("shop", key))) for key in (7, 8)] == [1, 2]
    table.stale_s = 0
    assert value_of(txndb.connect(url, route=("shop", 7))) == 2
    with pytest.raises(txndb.ProgrammingError, match='"nowhere": there is no such group'):
        txndb.connect(url, route=("nowhere", 7))


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("fault", ["closed port", "foreign cluster", "name not in the certificate"])
def test_the_driver_falls_back_to_the_given_address(cluster, fault, monkeypatch):
    url = cluster.nodes[0].url_with(sslmode="verify-full")
    monkeypatch.setattr(routing, "FRESH_S", 600)
    assert value_of(txndb.connect(url, route=("shop", 7))) == 2
    (table,) = routing._tables.values()
    host, port = table.leaseholders[0].address
    if fault == "foreign cluster":
        table.cluster_id = "another"
    else:  # 127.1 is another spelling of 127.0.0.1.
        address = (host, free_port()) if fault == "closed port" else ("127.1", port)
        table.leaseholders = [Leaseholder(2, address)] * 4
    assert value_of(txndb.connect(url, route=("shop", 7))) == 1
    assert list(table.avoided_until_s) == [table.leaseholders[0].address]
    if fault == "name not in the certificate":
        assert value_of(txndb.connect(cluster.nodes[1].url_with(host="127.1"))) == 2


@pytest.mark.slow
@pytest.mark.process
def test_the_driver_uses_the_given_address_if_the_view_cannot_be_read(cluster, monkeypatch):
    async def refuse(wire, tablespace):
        raise txndb.OperationalError("the node is overloaded")

    monkeypatch.setattr(routing, "_read_leaseholders", refuse)
    assert value_of(txndb.connect(cluster.nodes[0].url, route=("shop", 7))) == 1


@pytest.mark.parametrize("route", ["shop", ("shop",), ("shop", None), ("shop", 1.5), ("shop", True), (1, 1)])
def test_the_driver_refuses_a_malformed_route(route):
    with pytest.raises(txndb.InterfaceError, match="route must be a pair"):
        txndb.connect(route=route)


def test_an_embedded_database_leads_every_key():
    assert value_of(txndb.connect(route=("shop", 7))) == 1


def test_each_warehouse_gets_its_own_bucket_while_a_group_can_have_that_many():
    for warehouses in (1, 2, 10, 36, 100):
        count = bucket_count_for(warehouses)
        assert len({group_bucket(number + 1, count) for number in range(warehouses)}) == warehouses
    assert bucket_count_for(1000) == 256


def run_tpcc(url, after_load=lambda: None):
    """Load and run a tiny TPC-C, and return the nodes to which its clients have moved."""
    workload = Tpcc(Scale(2))
    with closing(open_connection(url)) as connection:
        workload.load(connection, 100)
        after_load()
        clients = [Client(url, number, "read committed") for number in range(2)]
        assert measure("tpcc", workload, clients, 0.3).first_error == ""
        workload.check(connection)
    assert all(client.completed for client in clients)
    return [client.node for client in clients]


@pytest.mark.slow
@pytest.mark.process
def test_tpcc_colocates_its_warehouses_and_moves_their_clients_to_the_leaseholder(cluster):
    url = cluster.nodes[0].url
    assert run_tpcc(url, lambda: lead_all_from_second_node(url)) == [(2, cluster.nodes[1].info.sql)] * 2
    outside = (
        "SELECT tablename FROM pg_indexes WHERE tablename LIKE 'bench%' AND tablespace IS DISTINCT FROM "
    )
    assert run(url, f"{outside} 'bench_warehouses'") == [("bench_item",)]


@pytest.mark.slow
@pytest.mark.process
def test_tpcc_runs_on_the_tables_of_older_releases(tmp_path):
    with LocalCluster(tmp_path, 1, ["--store", "memory"]) as single:
        url = single.nodes[0].url
        assert all(run_tpcc(url, lambda: run(url, "ALTER TABLE bench_payment_history DROP h_id")))


@pytest.mark.process
def test_tpcc_runs_on_postgresql(postgres_url):
    run(postgres_url, "CREATE DATABASE tpcc")
    assert run_tpcc(psycopg.conninfo.make_conninfo(postgres_url, dbname="tpcc")) == [None, None]
    run(postgres_url, "DROP DATABASE tpcc")
