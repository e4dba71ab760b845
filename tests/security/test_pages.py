"""Tests of authentication and HTML escaping in the web console and other HTTP endpoints of a node that uses TLS."""

import pytest

from tests.support.server.security import ROLES, TOKEN, Secured, basic, get
from tests.support.waiting import wait_until
from txndb.client import connect
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.mark.parametrize(
    ("authorization", "cert", "metrics_status", "console_status"),
    [
        ("", None, 401, 401),
        ("Basic é", None, 401, 401),
        ("Bearer é", None, 401, 401),
        (f"Bearer {TOKEN}", None, 200, 401),
        ("", "monitoring", 200, 401),
        ("", "client.root", 200, 200),
        ("", "carol", 403, 403),
        ("", "locked", 401, 401),
        (basic("watcher:sesame"), None, 200, 200),
        (basic("watcher:wrong"), None, 401, 401),
        (basic("trusted:"), None, 401, 401),
        (basic("ann:sesame"), None, 403, 403),
    ],
)
def test_access_to_metrics_and_console_depends_on_credentials(
    secured, authorization, cert, metrics_status, console_status
):
    assert [get(secured, path, authorization, cert)[0] for path in ("/metrics", "/logs")] == [
        metrics_status,
        console_status,
    ]
    assert "192.0.2.1" not in secured.log()


@pytest.mark.quick
def test_only_the_health_check_is_served_without_tls(secured):
    assert get(secured, "/healthz", tls=False) == get(secured, "/healthz") == (200, "ok\n")
    assert get(secured, "/status", f"Bearer {TOKEN}", tls=False)[0] == 403


def test_web_console_escapes_html_in_user_supplied_names_and_hides_passwords(secured):
    assert get(secured, "/", basic("<blink>:sesame"))[0] == 401
    with connect(secured.node.url, autocommit=True, application_name="<blink>") as conn:
        conn.execute('SELECT 1 AS "<blink>\x1b"')
        conn.execute("""CREATE USER "<blink>" PASSWORD 'sesame'""")
        pages = [
            get(secured, f"/{name}", cert="client.root")[1]
            for name in ("sessions", "statements", "logs", "traces")
        ]
    assert all("&lt;blink&gt;" in page for page in pages[:3])
    assert not any("<blink>" in page or "sesame" in page for page in pages)
    assert "\x1b" not in secured.log()
    assert "blink" not in get(secured, "/metrics", cert="monitoring")[1]


def test_console_shows_only_the_nodes_own_health_without_a_quorum(tmp_path):
    with LocalCluster(tmp_path, 3, keyring=Keyring(tmp_path / "certs")) as cluster:
        wait_replicated(cluster.nodes)  # Until then, the node that comes back may not be a voter.
        server = Secured(cluster.nodes[0])
        server.run(f"{ROLES}; CREATE TABLE salaries (v int)")
        watcher = basic("watcher:sesame")
        assert get(server, "/tables", watcher)[0] == 200
        for node in cluster.nodes[1:]:
            node.kill()
        wait_until(lambda: get(server, "/tables", watcher)[0] == 503)
        for path in ("/", "/tables", "/logs"):
            page = get(server, path, watcher)[1]
            assert "gets no answer from node 2, node 3" in page and "Free disk" in page
            assert "salaries" not in page
        assert get(server, "/console.css", cert="client.root")[0] == 200
        assert get(server, "/status", watcher)[0] == 503
        refused = ("", basic("watcher:wrong"), basic("nobody:sesame"), basic("ann:sesame"))
        assert [get(server, "/", authorization)[0] for authorization in refused] == [401, 401, 401, 403]
        cluster.restart(cluster.nodes[1])
        wait_until(lambda: "salaries" in get(server, "/tables", watcher)[1])
        cluster.kill()
