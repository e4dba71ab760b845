"""The pytest option `--strict-skips`, with which a skipped test fails the run.

A skip is allowed only if the test needs a capability that cannot be installed as a package, and a probe at the start
of the run found that capability missing.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from enum import Enum
from functools import cache
from pathlib import Path

import pytest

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

    @property
    def skip_reason(self) -> str:
        return f"this machine lacks {self.value}"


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
