"""The hooks and fixtures that apply to every test."""

from __future__ import annotations

import gc
import signal
import sys
import threading
from collections.abc import Generator, Iterator

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from tests.support import golden

pytest_plugins = [
    "tests.support.skips",  # pytest must load a plugin before another one imports it.
    "tests.support.client.fixtures",
    "tests.support.frozen",
    "tests.support.postgres.plugin",
    "tests.support.server.forking",
    "tests.support.sql.aging",
    "tests.support.tiers",
]


def pytest_configure() -> None:
    """Configure SIGINT, garbage collection and Hypothesis.

    A shell's background job ignores SIGINT, and its children inherit that. Restoring the handler lets tests interrupt
    the processes that they start.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    gc.set_threshold(50_000)  # as in a node
    # A deadline per example would fail on a busy machine. Each test has an overall timeout instead.
    settings.register_profile("suite", deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.load_profile("suite")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from visiting the modules and tests, which live until the session ends."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Schedule tests that start subprocesses first, so that their idle time overlaps with CPU-bound tests and the
    suite finishes sooner.
    """
    items.sort(key=lambda item: item.get_closest_marker("process") is None)


def pytest_collection_finish() -> None:
    """Run a trivial Hypothesis test before `pytest_collection` calls `gc.freeze()`.

    On its first run, Hypothesis asks the garbage collector which objects refer to its random generator. The collector
    does not report frozen objects, so that lookup must happen before any are frozen.
    """
    given(strategies.none())(lambda _: None)()


@pytest.fixture(autouse=True, scope="module")
def freeze_existing_objects() -> Iterator[None]:
    """Exclude existing objects from garbage collection, to speed up the frequent collections in simulations.

    The collection at the end reports a socket or file that was left open in the module that opened it. It also
    leaves no garbage for the next module to freeze.
    """
    gc.freeze()
    yield
    gc.collect()


@pytest.fixture(autouse=True, scope="module")
def check_embedded_nodes_are_closed() -> Iterator[None]:
    """Fail a module that leaves an embedded node running, because the patches of later tests would apply to it."""
    yield
    names = [thread.name for thread in threading.enumerate()]
    assert "txndb-embedded" not in names, "the module has left an embedded node running"


@pytest.fixture(autouse=True)
def dispose_simulated_clusters() -> Iterator[None]:
    """After each test, dispose of its simulated clusters and restore any protocol rules that they disabled."""
    yield
    worlds = sys.modules.get("tests.support.cluster.lease_world")
    if worlds is not None:
        worlds.dispose_worlds()


@pytest.fixture(autouse=True)
def note_golden_marker(request: pytest.FixtureRequest) -> None:
    golden.in_golden_test = request.node.get_closest_marker("golden") is not None


@pytest.fixture(autouse=True)
def check_in_memory_nodes() -> Iterator[None]:
    """Fail the test if an in-memory node had a fatal error during it, even if only in a background task."""
    yield
    nodes = sys.modules.get("tests.support.sql.node")
    if nodes is not None and nodes.fatal_errors:
        errors = nodes.fatal_errors.copy()
        nodes.fatal_errors.clear()
        raise BaseExceptionGroup("an in-memory node failed", errors)


@pytest.fixture(autouse=True)
def check_sigint_handler() -> Iterator[None]:
    """Fail a test that leaves its own SIGINT handler behind, because a later test that sends SIGINT would hang."""
    yield
    left = signal.signal(signal.SIGINT, signal.default_int_handler)
    assert left is signal.default_int_handler, "the test has replaced the handler of SIGINT"
