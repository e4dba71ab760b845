"""A pytest plugin with the option `--postgres` and the fixtures for tests that compare txndb with PostgreSQL."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial

import psycopg
import pytest

from tests.support.postgres.records import Mode, Records
from tests.support.postgres.server import (
    OLDEST_PEER_VERSION,
    REFERENCE_VERSION,
    find_postgres,
    not_installed,
    temporary_postgres,
)

PEER_VERSIONS = [OLDEST_PEER_VERSION, REFERENCE_VERSION]
MARKERS_BY_FIXTURE = {
    "postgres_url": "live_postgres",
    "peer_url": "live_postgres",
    "start_model": "live_postgres",
    "postgres_mode": "recorded",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--postgres",
        type=Mode,
        choices=list(Mode),
        default=Mode.READ,
        help="read PostgreSQL's recorded answers, check all or the changed ones against a server, or record them",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("postgres") is not Mode.READ and find_postgres() is None:
        raise pytest.UsageError(not_installed(REFERENCE_VERSION))


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add pytest markers to a test according to the fixtures it uses, so that no marker can be forgotten."""
    for fixture, marker in MARKERS_BY_FIXTURE.items():
        if fixture in getattr(item, "fixturenames", ()):
            item.add_marker(marker)


@contextmanager
def _servers_without_autovacuum() -> Iterator[Callable[[int], str]]:
    """Yield a function that returns the URL of a version's server, or skips the test if that is not installed.

    An ANALYZE at a random time could reorder rows, or change those of `pg_class` while a test compares them.
    """
    with ExitStack() as servers:

        @cache
        def start(version: int) -> str:
            if find_postgres(version) is None:
                pytest.skip(not_installed(version))
            return servers.enter_context(temporary_postgres(version, autovacuum=False))

        yield start


@pytest.fixture(scope="session")
def start_model() -> Iterator[Callable[[int], str]]:
    with _servers_without_autovacuum() as start:
        yield start


@pytest.fixture(scope="session")
def postgres_url(start_model: Callable[[int], str]) -> str:
    """The URL of a temporary PostgreSQL 18 server."""
    return start_model(REFERENCE_VERSION)


@pytest.fixture(scope="session")
def start_peer() -> Iterator[Callable[[int], str]]:
    """Yield a function that returns the URL of a version's server, which it starts at the first call."""
    with ExitStack() as servers:

        @cache
        def start(version: int) -> str:
            if find_postgres(version) is None:
                pytest.skip(not_installed(version))
            url = servers.enter_context(temporary_postgres(version))
            with psycopg.connect(url, autocommit=True) as admin:
                for setting in ("wal_retrieve_retry_interval", "wal_writer_delay"):
                    admin.execute(f"ALTER SYSTEM SET {setting} = '20ms'")
                admin.execute("SELECT pg_reload_conf()")
            return url

        yield start


@pytest.fixture(params=PEER_VERSIONS)
def peer_version(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def peer_url(start_peer: Callable[[int], str], peer_version: int) -> str:
    """The URL of a PostgreSQL server to replicate with. The test runs once for each version."""
    return start_peer(peer_version)


@pytest.fixture(scope="session")
def start_recording_server() -> Iterator[Callable[[int], str]]:
    """Yield a function that returns the URL of a version's server for recording, which other tests cannot affect."""
    with _servers_without_autovacuum() as start:
        yield start


@pytest.fixture
def postgres_mode(request: pytest.FixtureRequest) -> Mode:
    return request.config.getoption("postgres")


@pytest.fixture
def postgres_records(
    request: pytest.FixtureRequest, postgres_mode: Mode, start_recording_server: Callable[[int], str]
) -> Records:
    return Records(
        postgres_mode,
        server_url=partial(start_recording_server, REFERENCE_VERSION),
        command=f"pytest --postgres=record {shlex.quote(request.node.nodeid)}",
    )
