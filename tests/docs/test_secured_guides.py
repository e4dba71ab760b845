"""The examples of token logins, encrypted columns and tracing run as printed, on three nodes with TLS and logins."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import txndb
from tests.support.server.otlp import Receiver
from tests.support.server.security import Secured, get
from tests.support.server.tokens import Provider, write_keys
from tests.support.skips import ROOT
from tests.support.waiting import wait_until
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.slow]


def examples(page, heading):
    """Return the blocks of code under a heading of the manual."""
    section = (ROOT / f"docs/{page}.md").read_text("utf-8").split(f"# {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, receiver):
    start, _ = examples("guides/monitoring", "Joining an application's trace")
    options = start.replace("http://collector:4318", receiver.url).split()[-2:]
    home = tmp_path_factory.mktemp("secured-guides")
    with LocalCluster(home, 3, options, keyring=Keyring(home / "certs")) as cluster:
        yield cluster
        cluster.kill()
    assert not any("Traceback" in node.log_path.read_text() for node in cluster.nodes)


def test_security_guide_logs_in_with_a_token_on_every_node(cluster):
    rule, maps, script = examples("guides/security", "Logging in with tokens")
    nodes = [Secured(node) for node in cluster.nodes]
    certs = nodes[0].certs
    provider = Provider()
    token = provider.token(groups=["payments-oncall"])
    write_keys(certs / "sso.jwks", provider.jwk())
    (certs / "pg_ident.conf").write_text(maps)
    (certs / "hba.conf").write_text(rule + (certs / "hba.conf").read_text())
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "TOKEN": token}
    output = subprocess.check_output(
        ["bash", "-ec", script.replace("10.0.0.1", cluster.nodes[2].info.sql)],
        cwd=certs.parent,
        env=os.environ | variables | {"ADMIN_URL": cluster.nodes[0].url},
        text=True,
    )
    assert "jwt:u17" in output
    for node in nodes:
        txndb.connect(node.url("oncall", token)).close()
        assert get(node, "/sessions", f"Bearer {token}")[0] == 200

    write_keys(certs / "sso.jwks", Provider().jwk())
    with txndb.connect(cluster.nodes[0].url) as root:
        assert root.execute("SELECT pg_reload_conf()").fetchone() == (True,)
    for node in nodes:
        with pytest.raises(txndb.OperationalError, match="token authentication failed"):
            txndb.connect(node.url("oncall", token))
        assert "signature is wrong" in node.log() and "eyJ" not in node.log()


def test_deleting_a_customers_key_makes_the_encrypted_values_unreadable(cluster):
    first, second, third = (node.url for node in cluster.nodes)
    read = (
        "SELECT id, pgp_sym_decrypt(email, key) FROM customers LEFT JOIN customer_keys USING (id) ORDER BY id"
    )
    with txndb.connect(first, autocommit=True) as writer, txndb.connect(second, autocommit=True) as reader:
        writer.execute("""
            CREATE EXTENSION pgcrypto;
            CREATE TABLE customer_keys (id int PRIMARY KEY, key text DEFAULT encode(gen_random_bytes(32), 'hex'));
            CREATE TABLE customers (id int PRIMARY KEY, email bytea);
            INSERT INTO customer_keys (id) VALUES (7), (8);
            INSERT INTO customers SELECT id, pgp_sym_encrypt('ann@example.com', key, 's2k-mode=1') FROM customer_keys
        """)
        assert reader.execute(read).fetchall() == [(7, "ann@example.com"), (8, "ann@example.com")]
        writer.execute("DELETE FROM customer_keys WHERE id = 7")
    with txndb.connect(third) as reader:
        assert reader.execute(read).fetchall() == [(7, None), (8, "ann@example.com")]


def test_monitoring_guide_exports_the_steps_of_all_nodes(cluster, receiver):
    _, update = examples("guides/monitoring", "Joining an application's trace")
    with txndb.connect(cluster.nodes[0].url, autocommit=True) as connection:
        connection.execute(
            "CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (7, 9)"
        )
    wait_replicated(cluster.nodes)
    for node in cluster.nodes:
        with txndb.connect(node.url, autocommit=True) as connection:
            connection.execute(update)
    wait_until(lambda: len(receiver.named("UPDATE")) == 3)
    for statement in receiver.named("UPDATE"):
        assert statement.parent == "00f067aa0ba902b7"
        assert (
            statement.attributes["db.query.text"]
            == "UPDATE accounts SET balance = balance - $1 WHERE id = $2"
        )
    assert {span.trace for span in receiver.spans} == {"4bf92f3577b34da6a3ce929d0e0e4736"}
    by_id = {span.id: span for span in receiver.spans}
    remote = [
        span
        for span in receiver.spans
        if span.name.endswith("log round") and by_id[span.parent].name.endswith("call")
    ]
    assert remote and all(
        span.attributes["txndb.node"] != by_id[span.parent].attributes["txndb.node"] for span in remote
    )
    assert len({span.attributes["txndb.node"] for span in receiver.named("sync")}) > 1


def test_an_attached_timeout_ends_the_statement_of_another_role_on_every_node(cluster):
    with txndb.connect(cluster.nodes[0].url, autocommit=True) as admin:
        admin.execute("CREATE USER sleeper PASSWORD 'sesame'; CREATE EXTENSION pg_stat_statements")
        plan = admin.execute("EXPLAIN (VERBOSE) SELECT pg_sleep(1)").fetchall()
        query_id = plan[-1][0].removeprefix("Query Identifier: ")
        admin.execute(f"ALTER STATEMENT {query_id} SET statement_timeout = 20")
    for node in cluster.nodes:
        with txndb.connect(node.url, user="sleeper", password="sesame", autocommit=True) as connection:
            plan = connection.execute("EXPLAIN SELECT pg_sleep(1)").fetchall()
            assert ("Attached Settings: statement_timeout = '20ms'",) in plan
            with pytest.raises(txndb.Error, match="statement timeout"):
                connection.execute("SELECT pg_sleep(%s)", (30,))
