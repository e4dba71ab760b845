"""Reads the clock's error from a real chronyd, whose only server is a second one (rule T7).

Both run with `-x`, so they never set the machine's clock, and listen on free loopback ports.
"""

from __future__ import annotations

import getpass
import os
import shutil
import socket
import struct
import subprocess
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from types import SimpleNamespace
from urllib.request import urlopen

import pytest

import txndb
from tests.support.waiting import wait_until
from txndb.clock import Clock
from txndb.clock.source import ErrorSource
from txndb.cluster.clocks import problems
from txndb.exceptions import StoreError
from txndb.server import chrony
from txndb.server.chrony import Chronyd, decode_report, request_report
from txndb.server.timesource import AutoTime, make_time_source
from txndb.tools.localcluster import HOST, LocalNode

SEARCH_PATH = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin"])
CHRONYD = shutil.which("chronyd", path=SEARCH_PATH)
needs_chronyd = pytest.mark.skipif(CHRONYD is None, reason="chronyd is not installed (Debian: chrony)")


def free_udp_port():
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind((HOST, 0))
        return probe.getsockname()[1]


@contextmanager
def chronyd(directory, *directives):
    """Run chronyd, and yield its process and its monitoring address."""
    port = free_udp_port()
    common = [
        f"cmdport {port}",
        f"bindcmdaddress {HOST}",
        "bindcmdaddress /",
        f"pidfile {directory}/{port}.pid",
    ]
    command = [CHRONYD, "-x", "-d", "-4", "-U", "-u", getpass.getuser(), *common, *directives]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("Disabled control of system clock" in line for line in process.stderr)
            yield process, (HOST, port)
        finally:
            process.kill()


@contextmanager
def synchronized_chronyd(directory, *, offset_s=0.0):
    """Yield the client's process, its monitoring address, and that of its server, which is in local mode."""
    port = free_udp_port()
    server = f"server {HOST} port {port} minpoll -4 maxpoll -4 offset {offset_s}"
    with (
        chronyd(directory, f"port {port}", f"bindaddress {HOST}", f"allow {HOST}", "local stratum 1") as (
            _,
            local,
        ),
        chronyd(directory, "port 0", server) as (process, address),
    ):
        wait_until(lambda: (report := request_report(address)) and report.error_us < 1e6 * offset_s + 5_000)
        yield process, address, local


@needs_chronyd
def test_clock_error_includes_the_offset_that_chronyd_has_not_corrected(tmp_path):
    with synchronized_chronyd(tmp_path, offset_s=0.03) as (_, address, _):
        assert 29_000 < Chronyd(address).error_us() < 45_000


@needs_chronyd
def test_chronyd_reports_are_ignored_in_local_mode_or_without_a_time_source(tmp_path):
    with (
        synchronized_chronyd(tmp_path) as (_, address, local),
        chronyd(tmp_path, "port 0") as (_, unsynchronized),
    ):
        assert not request_report(address).is_reference_clock
        assert request_report(local) is None
        assert request_report(unsynchronized) is None


@pytest.mark.slow
@needs_chronyd
def test_clock_error_comes_from_the_kernel_after_a_clock_step_or_when_chronyd_reports_are_stale(
    tmp_path, monkeypatch
):
    with synchronized_chronyd(tmp_path) as (process, (host, port), _):
        source = make_time_source(f"auto,chronyd={host}:{port}")
        assert source.error_source() is ErrorSource.SHARED
        source.leave_host()
        assert source.error_source() is ErrorSource.CHRONYD
        assert 0 < source.measured_error_us() < 20_000
        source.on_step()
        assert source.measured_error_us() is None
        wait_until(source.measured_error_us)
        process.kill()
        process.wait()
        later_ns = chrony.monotonic_ns() + 1000 * chrony.REPORT_LASTS_US + 1000
        monkeypatch.setattr(chrony, "monotonic_ns", lambda: later_ns)
        assert source.error_source() is ErrorSource.KERNEL
        assert source.measured_error_us() is None


@pytest.mark.slow
@needs_chronyd
def test_commit_wait_uses_the_error_measured_by_chronyd_instead_of_a_large_clock_error_bound(tmp_path):
    with ExitStack() as stack:
        _, (host, port), _ = stack.enter_context(synchronized_chronyd(tmp_path))
        for clock in ("fixed:500000", f"auto,chronyd={host}:{port}"):
            node = LocalNode(1, tmp_path / "node", ["--clock", clock])
            stack.callback(node.kill)
            node.spawn()
            node.wait_ready()
            if clock.startswith("fixed"):
                node.stop()

        def metric(name):
            with urlopen(f"http://{node.info.http}/metrics") as page:
                return next(float(line.split()[1]) for line in page if line.startswith(f"{name} ".encode()))

        with txndb.connect(node.url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (k int PRIMARY KEY)")
            connection.execute("INSERT INTO t VALUES (0)")
            waited_s = [metric("txndb_commit_wait_seconds_total")]
            for key in range(1, 6):
                connection.execute("INSERT INTO t VALUES (%s)", (key,))
                waited_s.append(metric("txndb_commit_wait_seconds_total"))
        assert metric("txndb_clock_bound_seconds") == 0.5
        assert 0 < metric("txndb_clock_error_seconds") < 0.05
        # With the bound, every commit would wait for a second. A slow machine may prolong some of the waits.
        assert min(after_s - before_s for before_s, after_s in pairwise(waited_s)) < 0.1


def test_clock_error_includes_the_reference_clocks_error_and_drift_since_the_last_measurement(monkeypatch):
    now_ns = chrony.time.time_ns()
    monkeypatch.setattr(chrony, "time", SimpleNamespace(time_ns=lambda: now_ns, sleep=chrony.time.sleep))
    hundred_seconds_ago_us = now_ns // 1000 - 100_000_000
    report = chrony.Report(error_us=10.0, reference_us=hundred_seconds_ago_us, is_reference_clock=True)
    monkeypatch.setattr(chrony, "request_report", lambda address: report)
    assert 5_310 <= Chronyd((HOST, free_udp_port()), reference_error_us=300).error_us() < 5_600


def test_truncated_chronyd_replies_and_replies_to_other_requests_are_ignored():
    reply = struct.pack("!BB2xHHH6xI8x", 6, 2, 33, 5, 0, 7).ljust(104, b"\0")
    assert decode_report(reply, sequence=7) is not None
    assert decode_report(reply, sequence=8) is None
    assert decode_report(reply[:-1], sequence=7) is None


@pytest.mark.parametrize(
    "setting", ["chronyd=localhost:323", "chronyd=127.0.0.1", "reference-error=1ms", "fast"]
)
def test_malformed_clock_settings_are_refused(setting):
    with pytest.raises(StoreError, match="expected chronyd=IP:PORT"):
        make_time_source(f"auto,{setting}")


def test_node_warns_of_an_aging_measurement_and_names_the_address_of_a_silent_chronyd(monkeypatch):
    reports = {}
    monkeypatch.setattr(chrony, "request_report", reports.get)
    address = (HOST, free_udp_port())
    chronyd = Chronyd(address)
    source = AutoTime(chronyd)
    source.leave_host()
    clock = Clock(source, 10_000)
    log = []
    warnings = problems.EarlyWarnings(clock, log.append)

    def lines_at_age(age_s):
        reports[address] = chrony.Report(100.0, (chrony.time.time_ns() // 1000) - age_s * 1_000_000, False)
        chronyd.poll()
        log.clear()
        warnings.check()
        warnings.check()
        return log

    assert lines_at_age(500) == []
    (warning,) = lines_at_age(700)
    assert (
        "grown to 35 ms, and this node stops serving at 50 ms: chronyd last measured the clock 70" in warning
    )
    assert lines_at_age(4) == []
    reports.clear()
    monkeypatch.setattr(chrony, "REPORT_LASTS_US", -1)
    warnings.check()
    silence = f"chronyd does not answer at UDP address {HOST}:{address[1]}"
    assert silence in log[0]
    assert silence in problems.describe_error(clock)
