"""Tests of nodes and clients on macOS and Windows.

The tests run on Linux, and imitate each platform by hiding the system calls that it lacks.
"""

import errno
import re
import subprocess
import sys
from pathlib import Path

import pytest

import txndb
from txndb.host import platform

pytestmark = [
    pytest.mark.skipif(not platform.LINUX, reason="these tests imitate other platforms on Linux"),
    pytest.mark.slow,
]
RUNNER = Path(__file__).with_name("other_platform.py")
CLIENT = """
import asyncio, txndb, txndb.aio
large = "x" * 6_000_000
with txndb.connect(URL) as connection:
    print(connection.execute("SELECT %s::text", (large,)).fetchone() == (large,))
async def ask():
    async with await txndb.aio.connect(URL) as connection:
        print(await (await connection.execute("SELECT 2")).fetchone())
asyncio.run(ask())
"""


def run(*arguments):
    return subprocess.run([sys.executable, RUNNER, *arguments], capture_output=True, text=True, timeout=100)


@pytest.mark.process
def test_a_node_on_macos_serves_clients_on_windows(tmp_path):
    command = [
        sys.executable,
        RUNNER,
        "darwin",
        "txndb",
        "start",
        "--data",
        tmp_path / "n",
        "--stop-with-stdin",
    ]
    command += [f"--{name}=127.0.0.1:0" for name in ("sql", "rpc", "http")]
    with (
        (tmp_path / "log").open("w") as log,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
        ) as node,
    ):
        url = re.search(r"postgresql://[^,]+", node.stdout.readline())[0]
        statements = ("CREATE TABLE t (k int)", "INSERT INTO t VALUES (41)", "SELECT k + 1 || '円' FROM t")
        shell = run("win32", "txndb", "sql", url, *(f"-e{one}" for one in statements))
        assert shell.returncode == 0 and "42円" in shell.stdout, shell.stderr
        driver = run("win32", "python", f"URL = {url!r}{CLIENT}")
        assert (driver.stderr, driver.stdout) == ("", "True\n(2,)\n")
    synced = (tmp_path / "log").read_text()
    assert node.returncode == 0, synced
    assert f"F_FULLFSYNC {tmp_path}/n/log/" in synced
    assert f"F_FULLFSYNC {tmp_path}/n/sqlite/store.db-wal\n" in synced


def test_embedded_database_created_on_macos_can_be_reopened(tmp_path):
    path = str(tmp_path / "file.db")
    program = f"import txndb\nwith txndb.connect({path!r}) as c: c.execute('CREATE TABLE t AS SELECT 7')"
    assert run("darwin", "python", program).returncode == 0
    assert (tmp_path / "file.db/engine").read_text() == "sqlite\n"
    with txndb.connect(path) as connection:
        assert connection.execute("TABLE t").fetchall() == [(7,)]


@pytest.mark.parametrize(
    "arguments",
    [
        ("txndb", "start", "--data", "n"),
        ("txndb", "demo"),
        ("txndb", "jepsen"),
        ("python", "import txndb; txndb.connect()"),
    ],
)
def test_starting_a_node_on_windows_fails_with_a_clear_error(arguments):
    result = run("win32", *arguments)
    assert result.returncode == 1 and "a txndb node does not run on Windows" in result.stderr


@pytest.mark.quick
def test_host_id_depends_on_the_hostname_outside_linux(monkeypatch):
    monkeypatch.setattr(platform, "LINUX", False)
    here = platform.host_id()
    monkeypatch.setattr("socket.gethostname", lambda: "elsewhere")
    assert here and here != platform.host_id()


@pytest.mark.quick
@pytest.mark.parametrize("code, is_raised", [(errno.ENOTSUP, False), (errno.EIO, True)])
def test_macos_falls_back_to_plain_fsync_only_if_fullfsync_is_unsupported(monkeypatch, code, is_raised):
    def fail(descriptor, command):
        raise OSError(code, "failed")

    synced = []
    monkeypatch.setattr(platform, "MACOS", True)
    monkeypatch.setattr("fcntl.F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr("fcntl.fcntl", fail)
    monkeypatch.setattr("os.fsync", synced.append)
    try:
        platform.sync_file(99)
    except OSError:
        synced.append("raised")
    assert synced == (["raised"] if is_raised else [99])


def test_time_zones_work_without_the_system_tz_database():
    program = "import txndb; print(txndb.connect().execute(\"SET timezone = 'US/Pacific'\").rowcount)"
    result = subprocess.run(
        [sys.executable, "-c", f"import zoneinfo; zoneinfo.reset_tzpath([]); {program}"], capture_output=True
    )
    assert result.returncode == 0, result.stderr
