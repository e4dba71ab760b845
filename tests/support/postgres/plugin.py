"""A pytest plugin with the option `--postgres` and the fixtures for tests that compare txndb with PostgreSQL."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

import pytest

from tests.support.postgres.records import Mode, Records
from tests.support.postgres.server import NOT_INSTALLED, find_postgres, temporary_postgres

MARKERS_BY_FIXTURE = {"postgres_url": "live_postgres", "postgres_mode": "recorded"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--postgres",
        type=Mode,
        choices=list(Mode),
        default=Mode.READ,
        help="read PostgreSQL's recorded answers, check them against a server, or record them again",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("postgres") is not Mode.READ and find_postgres() is None:
        raise pytest.UsageError(NOT_INSTALLED)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Add pytest markers to a test according to the fixtures it uses, so that no marker can be forgotten."""
    for fixture, marker in MARKERS_BY_FIXTURE.items():
        if fixture in getattr(item, "fixturenames", ()):
            item.add_marker(marker)


@pytest.fixture(scope="session")
def postgres_url() -> Iterator[str]:
    """Yield the URL of a temporary PostgreSQL server, or skip the test if PostgreSQL is not installed."""
    if find_postgres() is None:
        pytest.skip(NOT_INSTALLED)
    with temporary_postgres() as url:
        yield url


@pytest.fixture(scope="session")
def recording_server_url() -> Iterator[str]:
    """The URL of a dedicated PostgreSQL server for recording expected results, which other tests cannot affect."""
    with temporary_postgres(autovacuum=False) as url:  # An ANALYZE at a random time could reorder rows.
        yield url


@pytest.fixture
def postgres_mode(request: pytest.FixtureRequest) -> Mode:
    return request.config.getoption("postgres")


@pytest.fixture
def postgres_records(request: pytest.FixtureRequest, postgres_mode: Mode) -> Records:
    return Records(
        postgres_mode,
        server_url=lambda: request.getfixturevalue("recording_server_url"),
        command=f"pytest --postgres=record {shlex.quote(request.node.nodeid)}",
    )
