"""Tests of how `connect` finds an embedded database, and of embedded databases that are forked or never closed."""

import asyncio
import errno
import gc
import os
import subprocess
import sys
import weakref
from contextlib import suppress
from pathlib import Path

import pytest

import txndb
from txndb import aio
from txndb.client.target import parse_target
from txndb.host.platform import thread_names
from txndb.server.disk.datadir import DataDir
from txndb.tools.localcluster import LocalCluster


@pytest.fixture(scope="module")
def embedded():
    with txndb.connect() as conn:
        yield conn


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the native threads of a process")
def test_forking_with_an_open_embedded_database_neither_hangs_the_child_nor_harms_the_parent(tmp_path):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", Path(__file__).with_name("forking.py")]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("4\n", "")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can fork safely while threads run")
def test_forked_child_runs_on_rows_while_its_parent_uses_duckdb_and_on_copies_afterward():
    program = Path(__file__).with_name("forking.py")
    command = [sys.executable, "-W", "ignore::DeprecationWarning", program, "duckdb"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, ""), result.stderr


@pytest.mark.parametrize(
    "fail",
    [
        lambda conn: conn.execute("SELECT nosuch"),
        lambda conn: conn.execute("SELECT 1 / %s", (0,)),
        lambda conn: conn.cursor().executemany("SELECT 1 / %s", [(0,)]),
        lambda conn: conn.copy_in("COPY nosuch FROM STDIN", []),
        lambda conn: list(conn.copy_out("COPY nosuch TO STDOUT")),
        lambda conn: conn.execute("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)"),
    ],
    ids=["query", "parameters", "executemany", "copy_in", "copy_out", "fatal"],
)
def test_connection_that_is_dropped_after_an_error_is_freed_without_a_garbage_collection(embedded, fail):
    conn = embedded.clone()
    reference = weakref.ref(conn)
    gc.disable()
    try:
        with suppress(txndb.Error):
            fail(conn)
        del conn
        assert reference() is None
    finally:
        gc.enable()


@pytest.mark.slow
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


@pytest.mark.slow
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
        ("Server=db;Database=d;User Id=u;Password=sesame", "semicolons"),
        ("User ID=u;Password=sesame;Host=a", "semicolons"),
        ("host=a;port=1;password=sesame", "not separated"),
        ("host=a port= password=sesame", "value of port is missing"),
        ("u:sesame@localhost/d", "txndb://...@localhost/d"),
        ("u:open@sesame@localhost:5432/d", "address of a server"),
        ("u:open/sesame@localhost:5432/d", "address of a server"),
        ("db:7432/shop?password=open@sesame", "address of a server"),
        ("a,b:7432", "address of a server"),
        ("postgresql:/u:sesame@a/d", "invalid connection target"),
        (Path("postgresql://u:sesame@a/d"), "invalid connection target"),
        ("jdbc:sqlserver://a;password=sesame", "invalid connection target"),
        ("postgresql://u:sesame/open@a/d", "percent-encoded"),
        ("", ":memory:"),
        ("postgresql+psycopg://root:sesame@db/shop", "invalid connection target"),
    ],
)
def test_mistyped_server_address_is_rejected_instead_of_opened_as_a_data_directory(target, message):
    with pytest.raises(txndb.InterfaceError, match=message) as caught:
        parse_target(target)
    assert "sesame" not in str(caught.value)


@pytest.mark.parametrize(
    "name", ["a,b", "me@example.com/db", "year=2024;month=1", "./a:b@c", "a:b/c@d/e", "postgres", b"bytes"]
)
def test_ordinary_file_name_is_a_data_directory(name):
    assert parse_target(name).path == os.path.realpath(os.fsdecode(name))


def test_memory_name_given_as_a_path_or_as_bytes_is_in_memory():
    assert parse_target(Path(":memory:")) == parse_target(b":memory:") == parse_target(None)


@pytest.mark.parametrize(
    ("url", "keywords"),
    [
        ("u:sec?ret@a/d", "user=u password=sec?ret dbname=d"),
        ("u:se?c=ret@a?application_name=x@y", "user=u password=se?c=ret application_name=x@y"),
        ("a:5432?user=me@example.com", "user=me@example.com"),
        ("a?timezone=Etc/GMT+5", "timezone=Etc/GMT+5"),
        ("a?options=-c%20timezone=UTC+5", "options='-c timezone=UTC+5'"),
        ("a?options=-c+x%3Dy&password=a%2Bb+c", "options='-c x=y' password='a+b c'"),
    ],
)
def test_question_marks_and_plus_signs_in_a_url_are_read_as_their_writer_meant(url, keywords):
    assert parse_target(f"postgresql://{url}") == parse_target(f"host=a {keywords}")


def test_tilde_in_a_database_path_expands_to_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    assert parse_target("~/bank").path == parse_target(Path("~/bank")).path == str(tmp_path / "bank")


@pytest.mark.parametrize(
    "name",
    [
        "host=a password=b",
        "localhost:7432",
        "~/bank",
        "Server=a;Pwd=b",
        "u:p@a/d",
        "postgres:/a",
        "",
        Path(":memory:"),
    ],
)
def test_existing_data_directory_is_used_even_if_its_name_looks_like_an_address_or_has_a_tilde(
    tmp_path, monkeypatch, name
):
    monkeypatch.chdir(tmp_path)
    DataDir.open(tmp_path / name).close()
    assert parse_target(name).path == str(tmp_path / name)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "malformed"),
    [
        ("search_path=staging", "search_path=staging"),
        ("-c work_mem 7MB", "-c work_mem 7MB"),
        ("-c search_path=a, b", "b"),
    ],
)
def test_malformed_startup_options_refuse_the_login(options, malformed):
    with pytest.raises(txndb.Error, match=f"invalid start-up options: {malformed}") as refusal:
        txndb.connect(options=options)
    assert refusal.value.sqlstate == "42601"


def test_target_that_is_none_is_not_taken_for_a_database_in_memory():
    with pytest.raises(txndb.InterfaceError, match="the connection target is None"):
        txndb.connect(None)
    with pytest.raises(txndb.InterfaceError, match="the connection target is None"):
        asyncio.run(aio.connect(None, autocommit=True))


@pytest.mark.slow
@pytest.mark.process
def test_directory_opens_as_an_embedded_database_only_until_its_node_has_a_peer(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        [first] = cluster.nodes
        data = first.directory / "data"
        first.stop()
        with txndb.connect(data) as conn:
            conn.execute("CREATE TABLE kept AS SELECT 7")
        cluster.restart(first)
        cluster.add()
        first.kill()
        log = {path: path.read_bytes() for path in (data / "log").iterdir()}
        with pytest.raises(txndb.Error, match="node 1 of a cluster of 2 nodes") as caught:
            txndb.connect(data)
        assert "txndb start" in caught.value.hint
        assert log == {path: path.read_bytes() for path in (data / "log").iterdir()}
        cluster.restart(first)
        with txndb.connect(first.url) as conn:
            assert conn.execute("TABLE kept").fetchall() == [(7,)]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the native threads of a process")
def test_thread_that_one_listing_skips_is_found_before_a_fork(monkeypatch):
    """Linux does that about once in a few thousand listings, if another thread ends meanwhile."""
    listings = [[]]
    listdir = os.listdir
    monkeypatch.setattr(os, "listdir", lambda path: listings.pop() if listings else listdir(path))
    assert Path("/proc/self/comm").read_text().strip() in thread_names()
