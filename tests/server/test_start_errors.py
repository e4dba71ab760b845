"""A node that cannot start prints a one-line error and exits with a non-zero status before it writes any data."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from txndb.exceptions import StoreError
from txndb.server.cli import server
from txndb.server.config import ConfigError, Listener, ServerConfig, is_loopback, parse_join, parse_locality
from txndb.server.disk.datadir import DataDir
from txndb.server.main import explain


def start(*options: str) -> tuple[int, str]:
    """Run `txndb start` in this process, and return its exit code and standard error."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        done = CliRunner().invoke(server, ["start", *options], prog_name="python -m txndb.server")
    finally:  # a node never restores the signal handlers that it replaces
        for number, handler in handlers.items():
            signal.signal(number, handler)
    assert done.stdout == ""
    return done.exit_code, done.stderr


@pytest.mark.slow
def test_a_data_directory_in_use_is_refused(tmp_path: Path) -> None:
    """`txndb start` exits with a one-line error that gives the id of the process that is using the data directory.

    Unlike the other tests here, this one runs the command in a separate process, as a user would.
    """
    held = DataDir.open(tmp_path / "data")
    command = [sys.executable, "-m", "txndb.server", "start", "--data", str(tmp_path / "data")]
    done = subprocess.run([*command, "--rpc", "127.0.0.1:0"], capture_output=True, text=True, timeout=60)
    held.close()
    stderr = done.stderr
    assert (done.returncode, done.stdout, stderr.count("\n")) == (1, "", 1)
    assert f"is in use by another node (process {os.getpid()})" in stderr


def test_reopened_data_directory_keeps_the_saved_listen_addresses(tmp_path: Path) -> None:
    DataDir.open(tmp_path).close()
    again = DataDir.open(tmp_path)
    again.remember_addresses({"rpc": "127.0.0.1:1234"})
    again.close()
    third = DataDir.open(tmp_path)
    assert third.addresses() == {"rpc": "127.0.0.1:1234"}
    third.close()


def test_a_data_directory_that_is_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StoreError, match="cannot use the data directory"):
        DataDir.open(tmp_path / "file" / "data")


@pytest.mark.parametrize("content", [b"{", b'{"sql":5}', b'{"sql":"nowhere"}', b"\xff"])
def test_corrupt_file_of_saved_listen_addresses_is_reported_with_a_hint(
    tmp_path: Path, content: bytes
) -> None:
    data = DataDir.open(tmp_path)
    (tmp_path / "addresses").write_bytes(content)
    with pytest.raises(StoreError, match="addresses is damaged: ") as caught:
        data.addresses()
    assert "Remove the file" in caught.value.hint
    data.close()


def test_directory_with_unrelated_files_is_refused_and_not_modified(tmp_path: Path) -> None:
    (tmp_path / "base").mkdir()
    (tmp_path / "log").mkdir()
    (tmp_path / "PG_VERSION").write_text("15")
    code, stderr = start("--data", str(tmp_path))
    assert (code, stderr.count("\n")) == (1, 1)
    assert "holds other files (PG_VERSION, …) and no node's data" in stderr
    assert sorted(os.listdir(tmp_path)) == ["PG_VERSION", "base", "log"]


def test_harmless_extra_files_in_the_data_directory_are_accepted(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / ".keep").touch()
    DataDir.open(tmp_path).close()
    (tmp_path / "notes.txt").touch()
    DataDir.open(tmp_path).close()


def test_unresolvable_listen_address_is_named_in_the_error(tmp_path: Path) -> None:
    """If the `--rpc` address cannot be resolved, the error message includes that address.

    The test uses an IPv6 address on a nonexistent network interface, which fails to resolve without a DNS query.
    """
    code, stderr = start("--data", str(tmp_path / "data"), "--rpc", "[fe80::1%nowhere]:0", "--insecure")
    assert (code, stderr.count("\n")) == (1, 1)
    assert "cannot listen on --rpc fe80::1%nowhere:0: " in stderr
    assert "Unknown error" not in stderr


@pytest.mark.parametrize("option", ["--sql", "--rpc", "--http"])
def test_non_loopback_listener_requires_the_insecure_flag(option: str, tmp_path: Path) -> None:
    code, stderr = start("--data", str(tmp_path / "data"), option, "0.0.0.0:0")
    assert (code, stderr.count("\n")) == (1, 1)
    assert f"{option} 0.0.0.0 can be reached from other machines" in stderr
    assert "--insecure" in stderr
    assert not (tmp_path / "data").exists()


def test_rpc_address_in_use_fails_with_a_one_line_error(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        code, stderr = start("--data", str(tmp_path / "data"), "--rpc", address)
    assert (code, stderr) == (1, f"txndb: cannot listen on --rpc {address}: Address already in use.\n")


@pytest.mark.parametrize("option", ["--sql", "--http"])
def test_port_in_use_is_detected_before_the_cluster_is_initialized(tmp_path: Path, option: str) -> None:
    """The failed start leaves no data behind, so the command can be repeated with a free port."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        code, stderr = start("--data", str(tmp_path / "data"), "--rpc", "127.0.0.1:0", option, address)
    assert (code, stderr) == (1, f"txndb: cannot listen on {option} {address}: Address already in use.\n")
    assert not list((tmp_path / "data").glob("*/*")), "the failed start wrote data files"


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (("--clock", "sundial"), "expected auto, kernel or fixed:MICROSECONDS"),
        (("--locality", "zone"), "expected KEY=VALUE"),
        (("--join", "a:b"), "expected HOST:PORT"),
        (("--rpc", "127.0.0.1:99999"), "expected HOST:PORT"),
        (("--advertise", "[::1]"), '--advertise: "[::1]" is not an address: expected HOST:PORT'),
        (("--advertise", "db..example:7433"), '"db..example" is not the name of a host'),
        (("--advertise", "x" * 70), "is not the name of a host"),
        (("--advertise", "::1"), "is not the name of a host"),
        (("--advertise", ":7433"), "is not an address that other nodes can connect to"),
        (("--advertise", "db:0"), "is not an address that other nodes can connect to"),
    ],
)
def test_malformed_option_fails_with_a_one_line_error(
    options: tuple[str, ...], words: str, tmp_path: Path
) -> None:
    code, stderr = start("--data", str(tmp_path / "data"), "--rpc", "127.0.0.1:0", *options)
    assert (code, stderr.count("\n")) == (1, 1)
    assert words in stderr
    assert not (tmp_path / "data" / "log").exists(), "the failed start initialized a cluster"


def test_start_command_requires_a_data_directory() -> None:
    code, stderr = start()
    assert code == 2
    assert "--data DIR is required" in stderr


def test_listeners_reuse_saved_ports_unless_configured_otherwise() -> None:
    remembered = {"sql": "127.0.0.1:1001", "rpc": "127.0.0.1:1002", "http": "127.0.0.1:1003"}
    fresh = ServerConfig(None, rpc="127.0.0.1:0", http="127.0.0.1:8080")
    assert fresh.listeners({}) == {
        "sql": Listener("127.0.0.1", 7432, fallback=True),
        "rpc": Listener("127.0.0.1", 0),
        "http": Listener("127.0.0.1", 8080),
    }
    assert fresh.listeners(remembered) == {
        "sql": Listener("127.0.0.1", 1001),
        "rpc": Listener("127.0.0.1", 1002),
        "http": Listener("127.0.0.1", 8080),
    }
    moved = ServerConfig(None, rpc="127.0.0.2:0")
    assert moved.listeners(remembered)["rpc"] == Listener("127.0.0.2", 0)
    with pytest.raises(ConfigError):
        ServerConfig(None, sql="0.0.0.0").listeners({})
    assert ServerConfig(None, sql="0.0.0.0", insecure=True).listeners({})["sql"] == Listener("0.0.0.0", 0)


def test_only_loopback_hosts_are_classified_as_loopback() -> None:
    hosts = ["127.0.0.1", "127.9.9.9", "::1", "localhost", "0.0.0.0", "::", "10.0.0.1", "db.example", ""]
    assert [is_loopback(host) for host in hosts] == [True] * 4 + [False] * 5


def test_join_and_locality_options_are_parsed_as_lists() -> None:
    assert parse_join("a:1, b ,c:3") == ("a:1", "b:7433", "c:3")
    assert parse_join("") == ()
    assert list(parse_locality("region=eu,zone=a").items()) == [("region", "eu"), ("zone", "a")]
    with pytest.raises(ConfigError):
        parse_locality("zone=a,zone=b")


def test_multi_line_error_is_formatted_as_one_line() -> None:
    error = StoreError("refused\n\tIs it running?", hint="See\nthere.")
    assert explain(error) == "refused Is it running?. See there."


@pytest.mark.slow
def test_empty_node_off_loopback_does_not_start_without_init(tmp_path) -> None:
    """The host 127.1 is on loopback, but the node cannot tell."""
    addresses = ("--sql", "127.1:0", "--rpc", "127.0.0.1:0", "--http", "127.0.0.1:0")
    code, stderr = start("--data", str(tmp_path), "--insecure", *addresses)
    assert code == 1 and "creates a cluster only with --init" in stderr
