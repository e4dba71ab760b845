"""Connecting as libpq does and with libpq, and going on when a peer is gone."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pytest

import txndb.client as driver
from tests.support.client.failover import kill, url_of
from tests.support.client.fixtures import Connect
from tests.support.pgwire.serving import serving
from txndb.client.dial import dialer_for
from txndb.client.keywords import KEYWORDS
from txndb.client.target import parse_target
from txndb.testing.cluster import free_port


def test_a_vanished_peer_is_noticed_and_a_slow_one_is_not() -> None:
    alone = ["unshare", "--map-root-user", "--net"]
    if not shutil.which("unshare") or subprocess.run([*alone, "ip", "link"], capture_output=True).returncode:
        pytest.skip("no network namespaces here")
    command = [*alone, sys.executable, "-m", "tests.client.vanishing"]
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[2], timeout=120)
    assert set(json.loads(printed)) == {"held up", "asking", "awaiting", "node"}


@pytest.mark.process
@pytest.mark.skipif(psycopg.pq.version() < 180000, reason="needs libpq 18")
def test_libpq_is_talked_down_from_its_latest_protocol(node_url: str) -> None:
    with psycopg.connect(node_url, max_protocol_version="latest") as conn:
        assert conn.pgconn.full_protocol_version == 30000
        assert conn.execute("SELECT pg_backend_pid()").fetchone() == (conn.info.backend_pid,)


def test_every_parameter_of_libpq_is_known() -> None:
    theirs = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
    assert theirs - KEYWORDS == {"application_name", "client_encoding", "options", "replication"}


@pytest.mark.process
def test_parameters_choose_the_host(node_url: str) -> None:
    ports = f"{free_port()},{parse_target(node_url).hosts[0][1]}"
    url = f"postgresql:///x?host=127.0.0.1,127.0.0.1&port={ports}&dbname=defaultdb&gssencmode=disable"
    with driver.connect(
        f"{url}&target_session_attrs=read-write&keepalives_idle=7&fallback_application_name=f"
    ) as conn:
        assert conn.parameters["application_name"] == "f"
    with pytest.raises(driver.OperationalError, match="target_session_attrs=standby"):
        driver.connect(f"{url}&target_session_attrs=standby")


@pytest.mark.parametrize(
    "query", ["gssencmode=require", "sslmode=requir", "port=1,2", "keepalives=x", "service=a"]
)
def test_what_cannot_be_honoured_is_refused(query: str) -> None:
    with pytest.raises(driver.InterfaceError, match=query.partition("=")[0]):
        parse_target(f"txndb:///?{query}")


def test_each_type_code_equals_one_type_object(embedded: Connect) -> None:
    objects = (driver.STRING, driver.NUMBER, driver.BINARY, driver.DATETIME, driver.ROWID)
    with embedded() as conn:
        columns = conn.execute("SELECT true, gen_random_uuid(), ARRAY[1], now()").description or ()
    found = [repr(one) for column in columns for one in objects if column[1] == one]
    assert found == ["NUMBER", "STRING", "STRING", "DATETIME"]


@pytest.mark.parametrize("as_text", [False, True])
def test_a_rollback_leaves_a_lost_node_behind(as_text: bool) -> None:
    with serving() as one, serving() as two, driver.connect(url_of(one.port, two.port)) as conn:
        conn.execute("SELECT 1")
        kill(one)
        if as_text:
            with pytest.raises(driver.OperationalError):
                conn.execute("SELECT 2")
            conn.execute("ROLLBACK")
        else:
            conn.rollback()
        assert conn.execute("SELECT 3").fetchone() == (3,)


def test_the_released_constructors() -> None:
    with serving() as server:
        dialer = dialer_for(parse_target(server.url))
        with driver.Connection(dialer, paramstyle="qmark", autocommit=True, settings={}) as conn:
            wrapper = SimpleNamespace(run=conn.run, must_be_open=conn.must_be_open)
            assert driver.Cursor(wrapper).execute("SELECT ?", ("x",)).fetchall() == [("x",)]
