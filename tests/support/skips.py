"""The pytest option `--strict-skips`, with which a skipped test fails the run.

A skip is allowed only if the test needs a capability that cannot be installed as a package, and a probe at the start
of the run found that capability missing.

On a Python for which rocksdict has no wheel, a test or module is skipped as soon as it fails with an error
that names the missing package. Only a test that would not see such an error must call `require`. On other Pythons,
that package always counts as available, so its absence fails the tests.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import traceback
from collections.abc import Generator
from enum import Enum
from functools import cache
from pathlib import Path

import pytest

from txndb.host import wheels
from txndb.testing.jepsen import namespaces

ROOT = Path(__file__).parents[2]
FIRST_RELEASE = "10eb2f9"


class Capability(Enum):
    """A property of the machine or the checkout that some tests need."""

    GIT_HISTORY = "the Git history of earlier releases"
    USER_NAMESPACES = "the privilege to create user namespaces"
    NETWORK_FAULTS = "the privilege to create network namespaces and filter their packets"
    PACKET_DELAYS = "kernel support for delaying packets"
    MOUNTS = "the privilege to mount a tmpfs"
    ENCRYPTED_DISKS = "the privilege to mount a disk image, or a kernel that encrypts ext4"
    ROCKSDICT = "rocksdict for the RocksDB engine, which needs Python 3.11 to 3.14"

    @property
    def skip_reason(self) -> str:
        return f"this machine lacks {self.value}"


_ERRORS_WITHOUT = {
    Capability.ROCKSDICT: ("No module named 'rocksdict'", "needs the package rocksdict"),
}


def _succeeds(*command: str) -> bool:
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, timeout=60).returncode == 0
    except OSError:
        return False


@cache
def is_available(capability: Capability) -> bool:
    """Return whether this machine has the capability, by running a command that needs it.

    The trial mounts and packet filters are created in temporary Linux namespaces, so they do not affect the machine.
    """
    match capability:
        case Capability.ROCKSDICT:
            return not wheels.is_left_out("rocksdict")
        case Capability.GIT_HISTORY:
            return _succeeds("git", "cat-file", "-e", FIRST_RELEASE)
        case Capability.USER_NAMESPACES:
            return _succeeds("unshare", "--map-root-user", "--net", "ip", "link")
        case Capability.NETWORK_FAULTS:
            return is_available(Capability.MOUNTS) and _succeeds(
                "unshare", "--net", "nft", "add table ip probe"
            )
        case Capability.PACKET_DELAYS:
            return is_available(Capability.NETWORK_FAULTS) and not namespaces.why_no_netem()
        case Capability.ENCRYPTED_DISKS:
            with tempfile.TemporaryDirectory() as directory:
                script = (
                    'cd "$0" && truncate -s 8M image && mkfs.ext4 -q image && mount -o loop image . '
                    "&& test -e /sys/fs/ext4/features/encryption"
                )
                return _succeeds("unshare", "--mount", "sh", "-c", script, directory)
        case Capability.MOUNTS:
            with tempfile.TemporaryDirectory() as directory:
                return (
                    _succeeds("unshare", "--mount", "mount", "-t", "tmpfs", "tmpfs", directory)
                    and os.geteuid() == 0
                )


def require(capability: Capability) -> None:
    """Skip the running test if the capability is missing."""
    if not is_available(capability):
        pytest.skip(capability.skip_reason)


def _skip_if_package_is_left_out(report: pytest.TestReport | pytest.CollectReport, error: str) -> None:
    for capability, messages in _ERRORS_WITHOUT.items():
        if not is_available(capability) and any(message in error for message in messages):
            report.outcome = "skipped"
            report.longrepr = (str(ROOT / report.fspath), 1, capability.skip_reason)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    if report.failed:
        _skip_if_package_is_left_out(report, report.longreprtext)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    call: pytest.CallInfo[None],
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and call.excinfo is not None:
        _skip_if_package_is_left_out(report, "".join(traceback.format_exception(call.excinfo.value)))
    return report


class StrictSkips:
    """A plugin that fails the run if a test or a module is skipped for any but the expected reasons."""

    def __init__(self, expected_reasons: list[str]) -> None:
        self._expected_reasons = expected_reasons
        self._unexpected: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.skipped and isinstance(report.longrepr, tuple):
            reason = report.longrepr[2].removeprefix("Skipped: ")
            if reason not in self._expected_reasons:
                self._unexpected.append(f"{report.nodeid}: {reason}")

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._unexpected and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for reason in self._expected_reasons:
            terminalreporter.write_line(f"Skips are expected because {reason}.", yellow=True)
        for skip in self._unexpected:
            terminalreporter.write_line(f"UNEXPECTED SKIP {skip}", red=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--strict-skips", action="store_true", help="fail if a test is skipped unexpectedly")


def pytest_configure(config: pytest.Config) -> None:
    is_xdist_worker = hasattr(config, "workerinput")
    if config.getoption("strict_skips") and not is_xdist_worker:
        reasons = [capability.skip_reason for capability in Capability if not is_available(capability)]
        config.pluginmanager.register(StrictSkips(reasons))
