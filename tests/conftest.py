"""What tests of several packages stand on: a throw-away PostgreSQL 15, the model of every answer SQL gives."""

from __future__ import annotations

import gc
import signal
import sys
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from tests.support.postgres.server import POSTGRES_BIN, temporary_postgres


def pytest_configure() -> None:
    """Let Ctrl-C reach what tests start: a shell's background jobs ignore it, and their children with them."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    gc.set_threshold(50_000)  # as in a node
    # How long one example takes says how busy the machine is; whole tests have their bound.
    settings.register_profile("suite", deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.load_profile("suite")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """What starts processes comes first: it waits beside what computes, and nothing long is left for the end."""
    items.sort(key=lambda item: item.get_closest_marker("process") is None)


def pytest_collection_finish() -> None:
    """Hypothesis's first run asks the collector who holds its generator, and would not be told of what is frozen."""
    given(strategies.none())(lambda _: None)()


@pytest.fixture(autouse=True, scope="module")
def older_objects_are_frozen() -> None:
    """Simulated worlds collect garbage often: what other tests have imported or cached need not be looked at."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def no_world_is_left() -> Iterator[None]:
    """Simulated clusters end with the test that made them, and the rules that they were without are back."""
    yield
    worlds = sys.modules.get("tests.support.cluster.lease_world")
    if worlds is not None:
        worlds.dispose_worlds()


@pytest.fixture(autouse=True)
def ctrl_c_still_works() -> Iterator[None]:
    """Fail a test that leaves its own SIGINT handler behind, because a later test that sends SIGINT would hang."""
    yield
    left = signal.signal(signal.SIGINT, signal.default_int_handler)
    assert left is signal.default_int_handler, "the test has replaced the handler of SIGINT"


@pytest.fixture(scope="session")
def postgres_url() -> Iterator[str]:
    """A PostgreSQL of this test process; skips where it is not installed."""
    if not (POSTGRES_BIN / "initdb").exists():
        pytest.skip("PostgreSQL 15 is not installed (Debian: postgresql-15)")
    with temporary_postgres() as url:
        yield url
