"""Who gets into a node that has no rules of its own: over TCP, through the data directory, and on the HTTP port."""

import stat
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection

import psycopg
import pytest
from click.testing import CliRunner

from tests.support.waiting import wait_until
from txndb import client
from txndb.shell.cli import main
from txndb.shell.main import open_target
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]
GUARDED = ("/", "/status", "/metrics", "/console.css")


def data_of(node):
    return node.directory / "data"


def as_operator(node, sql):
    with closing(open_target(str(data_of(node)))) as conn:
        cursor = conn.execute(sql)
        return cursor.fetchall() if cursor.description else None


def login(node, user, password="", **parameters):
    """Return the SQLSTATE of a refused login over TCP, or "ok"."""
    try:
        client.connect(f"txndb://{node.info.sql}", user=user, password=password, **parameters).close()
    except client.Error as error:
        return error.sqlstate
    return "ok"


def statuses(node, paths=GUARDED, host="localhost", pair=""):
    headers = {"Host": host} | (
        {"Authorization": f"Basic {b64encode(pair.encode()).decode()}"} if pair else {}
    )
    found = set()
    with closing(HTTPConnection(node.info.http, timeout=20)) as conn:
        for path in paths:
            conn.request("GET", path, headers=headers)
            answer = conn.getresponse()
            answer.read()
            found.add(answer.status)
    return found


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("plain"), 1) as cluster:
        roles = "CREATE USER ann PASSWORD 'sesame'; CREATE USER bob; CREATE USER deputy IN ROLE postgres"
        as_operator(cluster.nodes[0], roles)
        yield cluster.nodes[0]


@pytest.fixture
def plain(running):
    yield running
    as_operator(running, "ALTER ROLE root LOGIN PASSWORD NULL; ALTER ROLE postgres LOGIN")


def test_node_without_certificates_checks_a_password_that_exists(plain):
    assert [login(plain, "ann", password) for password in ("", "wrong", "sesame")] == ["28P01", "28P01", "ok"]
    assert {login(plain, user) for user in ("root", "postgres", "deputy", "bob")} == {"ok"}
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(plain.url, user="ann", password="wrong", replication="database")


def test_password_of_root_closes_the_other_superusers_too(plain):
    as_operator(plain, "ALTER ROLE root PASSWORD 'sesame'")
    assert {login(plain, user, "wrong") for user in ("root", "postgres", "deputy")} == {"28P01"}
    assert login(plain, "root", "sesame") == login(plain, "bob") == "ok"


def test_root_without_login_gets_in_only_through_the_data_directory(plain):
    as_operator(plain, "ALTER ROLE root NOLOGIN")
    assert login(plain, "root") == "28000"
    with pytest.raises(client.Error, match="the only superuser that can log in") as refusal:
        as_operator(plain, "ALTER ROLE postgres NOLOGIN")
    assert refusal.value.sqlstate == "55000"
    assert as_operator(plain, "SELECT current_user") == [("root",)]


def test_only_the_health_checks_answer_a_foreign_host_name(plain):
    assert statuses(plain, host="rebound.invalid") == {403}
    assert statuses(plain) == statuses(plain, ("/healthz", "/readyz"), "rebound.invalid") == {200}


def test_pages_ask_for_a_login_once_root_has_a_password(plain):
    as_operator(plain, "ALTER ROLE root PASSWORD 'sesame'")
    assert statuses(plain) == statuses(plain, ["/status"], pair="postgres:") == {401}
    assert statuses(plain, pair="bob:") == {403}
    assert statuses(plain, pair="root:sesame") == statuses(plain, ["/healthz"]) == {200}


def test_rules_apply_to_the_pages_of_a_node_without_certificates(tmp_path):
    rules = tmp_path / "hba.conf"
    rules.write_text("host all all all scram-sha-256\n")
    with LocalCluster(tmp_path, 1, ["--hba", str(rules)]) as cluster:
        (node,) = cluster.nodes
        as_operator(node, "CREATE USER watcher PASSWORD 'sesame' IN ROLE pg_monitor")
        assert statuses(node) == {401} and statuses(node, pair="watcher:sesame") == {200}
        rules.write_text("host http root 127.0.0.1/32 trust\n")
        assert statuses(node) == {200}


@pytest.mark.parametrize("processes", ["1", "2"])
def test_secured_node_trusts_only_the_socket_in_its_data_directory(tmp_path, processes):
    certificates = Keyring(tmp_path / "certs").directory
    home = tmp_path / ("a long, long name " * 8)
    with LocalCluster(home, 1, ["--certs", str(certificates), "--processes", processes]) as cluster:
        (node,) = cluster.nodes
        for user in ("root", "postgres"):
            assert login(node, user, "wrong", sslmode="disable") == "28000"
            assert login(node, user, "wrong", sslmode="require") == "28P01"
        wait_until(lambda: f"txndb sql '{data_of(node)}'" in node.log_path.read_text())
        shell = CliRunner().invoke(main, ["sql", str(data_of(node)), "-e", "\\password"], input="sesame\n")
        assert shell.exit_code == 0, shell.output
        assert login(node, "root", "sesame") == "ok"
        assert node.info.rpc in CliRunner().invoke(main, ["node", "ls", "--url", str(data_of(node))]).output
        (path,) = data_of(node).glob(".s.PGSQL.*")
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        assert node.stop() == 0 and not path.exists()


def test_socket_of_a_killed_node_is_ignored_and_replaced(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        node.kill()
        assert len(list(data_of(node).glob(".s.PGSQL.*"))) == 1
        as_operator(node, "CREATE TABLE written_while_stopped ()")
        cluster.restart(node)
        (tmp_path / "short").symlink_to(data_of(node))
        port = node.info.sql.rpartition(":")[2]
        with psycopg.connect(
            host=str(tmp_path / "short"), port=port, user="root", dbname="defaultdb"
        ) as conn:
            assert conn.execute(
                "SELECT inet_client_addr(), count(*) FROM written_while_stopped"
            ).fetchone() == (
                None,
                0,
            )
