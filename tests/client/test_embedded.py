"""Tests of how `connect` finds an embedded database, and of embedded databases that are forked or never closed."""

import errno
import gc
import subprocess
import sys
from pathlib import Path

import pytest

import txndb
from txndb.client.target import parse_target
from txndb.server.disk.datadir import DataDir


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the native threads of a process")
def test_forking_with_an_open_embedded_database_neither_hangs_the_child_nor_harms_the_parent(tmp_path):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", Path(__file__).with_name("forking.py")]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("4\n", "")


@pytest.mark.parametrize("is_in_cycle", [False, True])
def test_garbage_collected_connection_rolls_back_and_unlocks_its_data_directory(
    tmp_path, monkeypatch, is_in_cycle
):
    monkeypatch.setattr("txndb.client.embedded_dialer.RELEASE_WAIT_S", 60)
    first = txndb.connect(tmp_path, autocommit=True)
    first.execute("CREATE TABLE t (a int PRIMARY KEY)")
    first.clone().execute("BEGIN; INSERT INTO t VALUES (1)")
    assert first.execute("INSERT INTO t VALUES (1)").rowcount == 1
    if is_in_cycle:
        first.cycle = first
    del first
    if is_in_cycle:
        gc.collect()
    DataDir.open(tmp_path).close()


def test_node_that_stops_after_a_disk_error_reports_the_cause_and_can_be_opened_again(
    tmp_path, monkeypatch, caplog
):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    connection = txndb.connect(tmp_path, autocommit=True)
    with connection, monkeypatch.context() as patches:
        connection.execute("CREATE TABLE t AS SELECT 1 AS a")
        patches.setattr("os.pwrite", fail)
        with pytest.raises(txndb.OperationalError):
            connection.execute("INSERT INTO t VALUES (2)")
        for use in (connection.clone, lambda: txndb.connect(tmp_path)):
            with pytest.raises(txndb.OperationalError, match="Input/output error") as caught:
                use()
            assert "Close all" in caught.value.hint
    assert "Input/output error" in caplog.text
    with txndb.connect(tmp_path) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_libpq_connection_string_is_parsed_like_the_equivalent_url():
    text = r" host=a,b port = 1,2 user=app password='x \' ://y' dbname=shop sslmode=require txndb.some=1"
    url = "postgresql://app:x%20'%20%3A%2F%2Fy@a:1,b:2/shop?sslmode=require&txndb.some=1"
    assert parse_target(text) == parse_target(url)


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("host=a password='sesame", "expected keyword=value at character 8"),
        ("Host=a;Password=sesame", "lower-case keywords"),
        ("localhost:7432", "txndb://localhost:7432"),
        ("[::1]:7432/shop", "address of a server"),
        ("127.0.0.1:7432/my-db", "address of a server"),
        ("a:7432,b:7432/", "address of a server"),
        ("root:sesame@db:7432/shop", "address of a server"),
        ("db:7432/shop?password=sesame", "address of a server"),
        ("search_path=shop host=db password='sesame", "expected keyword=value"),
        ("postgresql+psycopg://root:sesame@db/shop", "invalid connection target"),
    ],
)
def test_mistyped_server_address_is_rejected_instead_of_opened_as_a_data_directory(target, message):
    with pytest.raises(txndb.InterfaceError, match=message) as caught:
        parse_target(target)
    assert "sesame" not in str(caught.value)


def test_tilde_in_a_database_path_expands_to_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert parse_target("~/bank").path == parse_target(Path("~/bank")).path == str(tmp_path / "bank")


@pytest.mark.parametrize("name", ["host=a password=b", "localhost:7432", "~/bank"])
def test_existing_data_directory_is_used_even_if_its_name_looks_like_an_address_or_has_a_tilde(
    tmp_path, monkeypatch, name
):
    monkeypatch.chdir(tmp_path)
    DataDir.open(tmp_path / name).close()
    assert parse_target(name).path == str(tmp_path / name)


def test_malformed_startup_options_are_ignored_with_a_warning():
    with txndb.connect(options={"options": "-c work_mem=7MB statement_timeout=5s -c lock_timeout"}) as conn:
        assert conn.notices == [
            "WARNING:  ignoring invalid start-up options: statement_timeout=5s -c lock_timeout"
        ]
        assert conn.execute("SHOW work_mem").fetchall() == [("7MB",)]
