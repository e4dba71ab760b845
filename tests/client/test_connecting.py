"""Tests of compatibility with libpq and its connection parameters, and of detecting an unreachable client or server."""

from __future__ import annotations

import json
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
from tests.support.skips import Capability, require
from txndb.client.keywords import KEYWORDS
from txndb.client.routing import dialer_for
from txndb.client.target import parse_target
from txndb.testing.cluster import free_port


@pytest.mark.slow
def test_client_and_server_detect_a_network_outage_but_keep_slow_connections_open() -> None:
    alone = ["unshare", "--map-root-user", "--net"]
    require(Capability.USER_NAMESPACES)
    command = [*alone, sys.executable, "-m", "tests.client.network_outage"]
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[2], timeout=120)
    assert set(json.loads(printed)) == {"held up", "asking", "awaiting", "node"}


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.skipif(psycopg.pq.version() < 180000, reason="needs libpq 18")
def test_server_speaks_protocol_3_2_and_cancels_with_its_long_key(node_url: str) -> None:
    with psycopg.connect(node_url, max_protocol_version="latest", autocommit=True) as conn:
        assert conn.pgconn.full_protocol_version == 30002
        assert conn.execute("SELECT pg_backend_pid()").fetchone() == (conn.info.backend_pid,)
        conn.pgconn.send_query(b"SELECT pg_sleep(10)")
        while conn.pgconn.is_busy():  # A request that arrives before the statement begins has no effect.
            conn.cancel_safe()
            conn.pgconn.consume_input()
        result = conn.pgconn.get_result()
        assert result is not None
        assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"57014"
        assert conn.pgconn.get_result() is None


@pytest.mark.process
def test_search_path_is_reported_as_by_postgres_18(node_url: str) -> None:
    with psycopg.connect(node_url) as conn:
        conn.execute("SET search_path = a")
        assert conn.info.parameter_status("search_path") == "a"


def test_driver_recognizes_libpq_connection_parameters() -> None:
    theirs = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
    assert theirs - KEYWORDS == {"application_name", "client_encoding", "options", "replication"}


@pytest.mark.process
def test_url_query_parameters_select_the_host(node_url: str) -> None:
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
def test_invalid_or_unsupported_connection_parameter_is_rejected(query: str) -> None:
    with pytest.raises(driver.InterfaceError, match=query.partition("=")[0]):
        parse_target(f"txndb:///?{query}")


def test_each_type_code_matches_exactly_one_dbapi_type_object(embedded: Connect) -> None:
    objects = (driver.STRING, driver.NUMBER, driver.BINARY, driver.DATETIME, driver.ROWID)
    with embedded() as conn:
        columns = conn.execute("SELECT true, gen_random_uuid(), ARRAY[1], now()").description or ()
    matches = [repr(type_object) for column in columns for type_object in objects if column[1] == type_object]
    assert matches == ["NUMBER", "STRING", "STRING", "DATETIME"]


@pytest.mark.parametrize("as_text", [False, True])
def test_connection_fails_over_after_rolling_back_on_a_dead_node(as_text: bool) -> None:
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


def test_connection_and_cursor_constructors_stay_backward_compatible() -> None:
    with serving() as server:
        dialer = dialer_for(parse_target(server.url))
        with driver.Connection(dialer, paramstyle="qmark", autocommit=True, settings={}) as conn:
            wrapper = SimpleNamespace(run=conn.run, must_be_open=conn.must_be_open)
            assert driver.Cursor(wrapper).execute("SELECT ?", ("x",)).fetchall() == [("x",)]
