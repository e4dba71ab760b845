"""The markers that keep `make test` quick, and their enforcement.

A test that runs a whole simulation, or several node processes, must be marked `slow`, or else it fails. Fuzzers, and
tests that run `alone`, get that marker automatically. The marker `representative` keeps such a test in the quick set.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest

from txndb.sim.world import World

SLOW_KINDS = ("fuzz", "alone")
EXEMPTIONS = ("slow", "representative", "live_postgres", "old_releases")
"""A test with one of these markers may be slow. `make test` leaves out all but the representatives."""
SLOW_ARGUMENTS = {"--join", "--processes", "demo", "jepsen", "sim", "txndb.sim.soak", "txndb.sim.canaries"}
"""With one of these arguments, txndb runs simulations or a cluster of several processes."""

_running: list[pytest.Item] = []


def _require_marker(action: str) -> None:
    if _running and not any(map(_running[-1].get_closest_marker, EXEMPTIONS)):
        pytest.fail(f"add @pytest.mark.slow to this test, because it {action}")


def pytest_itemcollected(item: pytest.Item) -> None:
    if any(map(item.get_closest_marker, SLOW_KINDS)) and not item.get_closest_marker("representative"):
        item.add_marker("slow")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Note which test is running. This includes the fixtures that are set up for it, whatever their scope."""
    _running.append(item)
    try:
        return (yield)
    finally:
        _running.pop()


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("alone") and int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")) > 1:
        pytest.skip(
            "this test loads the machine, so it cannot run beside other workers: use `make test-alone`"
        )


def pytest_configure(config: pytest.Config) -> None:
    run_world, start_process = World.run, subprocess.Popen.__init__

    def run(world):
        _require_marker("runs a whole simulation")
        return run_world(world)

    def start(process, args, *others, **options):
        words = {str(word).partition("=")[0] for word in args} if isinstance(args, list | tuple) else set()
        if any("txndb" in word for word in words) and (slow := words & SLOW_ARGUMENTS):
            _require_marker(f"runs txndb with {min(slow)}")
        start_process(process, args, *others, **options)

    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    patch.setattr(World, "run", run)
    patch.setattr(subprocess.Popen, "__init__", start)
