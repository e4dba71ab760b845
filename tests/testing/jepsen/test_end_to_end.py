"""End-to-end tests of `txndb jepsen` with real processes, including the faults that need root."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec
import pytest
from click.testing import CliRunner

from tests.support.jepsen import prolong_run
from tests.support.skips import Capability, require
from tests.support.waiting import wait_until
from txndb.exceptions import RetryError, SqlError
from txndb.shell.cli import main
from txndb.testing.cluster import RealCluster
from txndb.testing.jepsen import disk, namespaces, nemesis
from txndb.testing.jepsen.client import WireConnection
from txndb.testing.jepsen.namespaces import NamespaceLinks, owner_lives, owner_tag, run
from txndb.testing.jepsen.run import remove_leftovers
from txndb.workloads.api import ConnectionLostError

pytestmark = pytest.mark.slow


@pytest.mark.process
def test_list_append_workload_finds_no_violation_while_nodes_are_killed_and_paused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nemesis, "HOLD_S", (0.5, 1.0))
    monkeypatch.setattr(nemesis, "PAUSE_S", (1.0, 1.5))
    prolong_run(monkeypatch, faults=["kill", "pause"], operations=10)
    arguments = ["--workload", "append", "--nemesis", "kill,pause", "--nodes", "3", "--seconds", "6"]
    result = CliRunner().invoke(
        main, ["jepsen", *arguments, "--clients", "4", "--seed", "3", "--dir", str(tmp_path), "--json"]
    )
    report = msgspec.json.decode(result.stdout)
    assert result.exit_code == 0, [(one["failure"], one["violations"]) for one in report["rounds"]]
    assert report["ok"] and report["lost_writes"] == 0 and report["ambiguous"] == 0 and not report["skipped"]
    assert report["operations"]["ok"] > 10 and set(report["faults"]) == {"kill", "pause"}
    kept = tmp_path / "01-append"
    files = {path.name for path in kept.iterdir()}
    assert {"history.jsonl", "nemesis.jsonl", "plot.svg", "report.json", "node1", "node2", "node3"} <= files
    checked = CliRunner().invoke(main, ["check", str(kept / "history.jsonl"), "--model", "append"])
    assert checked.exit_code == 0, checked.output
    assert not [name for name in namespaces.namespaces() if name.startswith(owner_tag())]


def processes_of(directory: Path) -> list[int]:
    """Return the ids of the processes whose command line contains the path `directory`."""
    found = []
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):  # The process has just exited.
            if entry.name.isdecimal() and str(directory).encode() in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
    return found


@pytest.mark.process
@pytest.mark.parametrize(
    "number",
    [signal.SIGINT, signal.SIGTERM, signal.SIGKILL],
)
def test_interrupted_jepsen_run_leaves_no_processes_or_network_namespaces(
    tmp_path: Path, number: signal.Signals
) -> None:
    command = [sys.executable, "-m", "txndb.shell.cli", "jepsen", "--workload", "bank", "--nemesis"]
    command += ["kill,partition", "--nodes", "2", "--seconds", "100", "--dir", str(tmp_path / "run")]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as jepsen_process:
        assert jepsen_process.stdout is not None
        seen = list(itertools.takewhile(lambda line: "100 s of" not in line, jepsen_process.stdout))
        assert len(processes_of(tmp_path)) == 3, seen
        jepsen_process.send_signal(number)
        code, rest = jepsen_process.wait(60), jepsen_process.stdout.read()
    if number == signal.SIGKILL:
        remove_leftovers()
    else:
        assert code == 3 and "interrupted" in rest, rest
        assert (tmp_path / "run" / "01-bank" / "plot.svg").exists()
    # After SIGKILL, the nodes exit when their standard input closes.
    wait_until(lambda: not processes_of(tmp_path), bound_s=20)
    assert not [
        name
        for name in namespaces.namespaces()
        if name.startswith(f"{namespaces.PREFIX}-{jepsen_process.pid}-")
    ]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, str, int]]:
    with RealCluster(tmp_path_factory.mktemp("one"), 1) as cluster:
        host, _, port = cluster.node_url(1).rpartition("/")[0].rpartition("@")[2].partition(":")
        yield 1, host, int(port)


@pytest.mark.process
@pytest.mark.parametrize("seed", range(6))
def test_jepsen_connection_runs_statements_in_each_query_protocol_mode(
    node: tuple[int, str, int], seed: int
) -> None:
    async def scenario() -> None:
        connection = await WireConnection.open(node, Random(seed), 60.0)
        for _ in range(4):  # Repeat until the driver has prepared the statement.
            assert (await connection.execute("SELECT $1::int + 1, $2::text", (seed, "ä"))).rows == [
                (seed + 1, "ä")
            ]
        await connection.execute("BEGIN")
        assert connection.in_transaction
        with pytest.raises(SqlError) as caught:
            await connection.execute("SELECT 1 / $1::int", (0,))
        assert caught.value.code == "22012" and connection.in_transaction
        assert (await connection.execute("ROLLBACK")).tag == "ROLLBACK" and not connection.in_transaction
        connection.close()
        assert connection.broken
        with pytest.raises(ConnectionLostError):
            await connection.execute("SELECT 1")

    asyncio.run(scenario())


@pytest.mark.process
def test_deadlock_raises_a_retry_error_not_a_lost_connection(node: tuple[int, str, int]) -> None:
    async def scenario() -> None:
        one, two = [await WireConnection.open(node, Random(n), 60.0) for n in range(2)]
        await one.execute("CREATE TABLE IF NOT EXISTS pair (a INT PRIMARY KEY, b INT)")
        await one.execute("INSERT INTO pair VALUES (1, 0), (2, 0) ON CONFLICT DO NOTHING")
        for each, row in ((one, 1), (two, 2)):
            await each.execute("BEGIN")
            await each.execute("UPDATE pair SET b = b + 1 WHERE a = $1", (row,))
        crossed = await asyncio.gather(
            one.execute("UPDATE pair SET b = b + 1 WHERE a = $1", (2,)),
            two.execute("UPDATE pair SET b = b + 1 WHERE a = $1", (1,)),
            return_exceptions=True,
        )
        assert [type(each) for each in crossed if isinstance(each, Exception)] == [RetryError]
        for each in (one, two):
            each.close()

    asyncio.run(scenario())


@pytest.mark.process
def test_response_timeout_raises_a_connection_lost_error(node: tuple[int, str, int]) -> None:
    async def scenario() -> Any:
        one, two = (
            await WireConnection.open(node, Random(0), 60.0),
            await WireConnection.open(node, Random(1), 0.5),
        )
        await one.execute("CREATE TABLE IF NOT EXISTS held (a INT PRIMARY KEY)")
        await one.execute("INSERT INTO held VALUES (1) ON CONFLICT DO NOTHING")
        await one.execute("BEGIN")
        await one.execute("SELECT a FROM held FOR UPDATE")
        with pytest.raises(ConnectionLostError, match=r"within 0\.5 s"):
            await two.execute("SELECT a FROM held FOR UPDATE")
        assert two.broken
        one.close()
        two.close()

    asyncio.run(scenario())


@pytest.mark.quick
@pytest.mark.process
def test_connecting_to_an_unreachable_node_raises_a_connection_lost_error() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionLostError, match="cannot connect to node 9"):
            asyncio.run(WireConnection.open((9, "127.0.0.1", taken.getsockname()[1]), Random(1), 1.0))


# --- as root


@pytest.fixture
def links() -> Iterator[NamespaceLinks]:
    require(Capability.NETWORK_FAULTS)
    made = NamespaceLinks()
    yield made
    made.close()
    assert not [name for name in namespaces.namespaces() if name.startswith(made.tag)]


_LISTEN = """import socket, sys
server = socket.create_server((sys.argv[1], 7433))
print("on", flush=True)
while True:
    server.accept()
"""
_DIAL = "import socket,sys; socket.create_connection((sys.argv[1], 7433), 0.7)"


def reaches(links: NamespaceLinks, sender: int, host: str) -> bool:
    """Return whether `host` is reachable from node `sender`'s network namespace, or from the test's own if `sender`
    is 0.
    """
    prefix = ["ip", "netns", "exec", f"{links.tag}-n{sender}"] if sender else []
    done = subprocess.run(
        [*prefix, sys.executable, "-S", "-c", _DIAL, host], capture_output=True, check=False
    )
    return done.returncode == 0


def test_network_namespaces_block_only_the_selected_links(links: NamespaceLinks) -> None:
    places = {node: links.place(node) for node in (1, 2, 3)}
    host = places[2].rpc.partition(":")[0]
    command = [*places[2].prefix, sys.executable, "-S", "-c", _LISTEN, host]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as listener:
        try:
            assert listener.stdout is not None and listener.stdout.readline() == b"on\n"
            assert all(reaches(links, sender, host) for sender in (0, 1, 3))
            links.block([(1, 2)])
            links.block([(1, 2), (2, 1)])
            assert [reaches(links, sender, host) for sender in (0, 1, 3)] == [True, False, True]
            links.unblock([(1, 2), (2, 1)])
            assert not reaches(links, 1, host), "the link was blocked twice and unblocked only once"
            links.unblock([(1, 2)])
            assert reaches(links, 1, host)
            links.lose([(1, 2)], 99)
            in_force = run([*places[2].prefix, "nft", "list", "ruleset"])
            assert "numgen random mod 100 < 99" in in_force and places[1].rpc.partition(":")[0] in in_force
            links.heal()
            assert reaches(links, 1, host)
        finally:
            listener.kill()


_TIME: Final = """import socket, statistics, sys, time
taken = []
for _ in range(8):
    began = time.monotonic()
    with socket.socket() as dialler:
        dialler.connect_ex((sys.argv[1], 7433))
    taken.append(time.monotonic() - began)
print(statistics.median(taken))
"""


def test_injected_packet_delay_affects_only_the_selected_node_pairs(
    links: NamespaceLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A packet delay between nodes 1 and 2 slows connections between those two, but no others, and ends with `heal`.

    If the kernel lacks netem, Linux's network delay emulator, the test slows packets with a rate limit instead.
    """
    if not links.can_delay:
        monkeypatch.setattr(namespaces, "_DELAY", "tbf rate 8kbit burst 100 limit 100000")
    places = {node: links.place(node) for node in (1, 2, 3)}

    def refused_after_s(sender: int, receiver: int) -> float:
        prefix = places[sender].prefix if sender else ()
        host = places[receiver].rpc.partition(":")[0]
        return float(run([*prefix, sys.executable, "-S", "-c", _TIME, host]))

    require(Capability.PACKET_DELAYS)
    links.delay([(1, 2), (2, 1)], 0.07)
    slow_s = [refused_after_s(1, 2), refused_after_s(2, 1)]
    others_s = [refused_after_s(*link) for link in ((1, 3), (3, 2), (0, 1))]
    links.heal()
    assert min(slow_s) > 0.05 and min(slow_s) > 3 * max([*others_s, refused_after_s(1, 2)])


def test_cleanup_removes_only_network_namespaces_whose_jepsen_process_has_exited(
    links: NamespaceLinks,
) -> None:
    gone = subprocess.Popen([sys.executable, "-c", "pass"])
    gone.wait()
    left = f"{namespaces.PREFIX}-{gone.pid}-1-n1"
    run(["ip", "netns", "add", left])
    command = ["ip", "netns", "exec", left, "sh", "-c", "echo on; exec sleep 1000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as sleeper:
        assert sleeper.stdout is not None and sleeper.stdout.readline() == b"on\n"
        assert left in remove_leftovers()
        assert sleeper.wait(10) == -signal.SIGKILL
    assert left not in namespaces.namespaces() and f"{links.tag}-hub" in namespaces.namespaces()
    assert owner_lives(f"{owner_tag()}-hub") and not owner_lives(left)


@pytest.mark.quick
def test_filled_test_disk_rejects_writes_until_its_space_is_freed(tmp_path: Path) -> None:
    require(Capability.MOUNTS)
    small = disk.SmallDisk(tmp_path / "data", 4 * 1024 * 1024)
    try:
        (small.directory / "kept").write_bytes(b"x" * 5000)
        small.fill()
        assert shutil.disk_usage(small.directory).free < 4096
        with pytest.raises(OSError, match="No space left"):
            (small.directory / "more").write_bytes(b"x" * 5000)
        small.release()
        (small.directory / "more").write_bytes(b"x" * 5000)
        assert (small.directory / "kept").stat().st_size == 5000
    finally:
        small.close()
    assert not os.path.ismount(tmp_path / "data")


def test_network_namespaces_can_be_recreated_immediately_after_removal() -> None:
    require(Capability.NETWORK_FAULTS)
    for _ in range(2):
        links = NamespaceLinks()
        try:
            links.place(1)
        finally:
            links.close()
