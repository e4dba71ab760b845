"""Fixtures for the databases that the driver is tested against: embedded, a node process, and PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.client.fixtures import Connect
from txndb.client import Connection, connect


@pytest.fixture(scope="module")
def embedded() -> Iterator[Connect]:
    """Yield a function that connects to a shared embedded database."""
    with connect(autocommit=True) as first:

        def connect_embedded(autocommit: bool = False) -> Connection:
            connection = first.clone()
            connection.autocommit = autocommit
            return connection

        yield connect_embedded


def _by_url(url: str) -> Connect:
    def connect_remote(autocommit: bool = False) -> Connection:
        return connect(url, autocommit=autocommit)

    return connect_remote


@pytest.fixture(
    params=[
        "embedded",
        pytest.param("node", marks=pytest.mark.process),
        pytest.param("postgres", marks=pytest.mark.live_postgres),
    ]
)
def database(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Yield a function that connects to the database under test. On teardown, drop the tables that the test created."""
    if request.param == "embedded":
        opener: Connect = request.getfixturevalue("embedded")
    else:
        opener = _by_url(request.getfixturevalue(f"{request.param}_url"))
    opened: list[Connection] = []

    def open_another(autocommit: bool = False) -> Connection:
        opened.append(opener(autocommit=autocommit))
        return opened[-1]

    yield open_another
    for connection in opened:
        connection.close()
    with opener(autocommit=True) as cleaner:
        cleaner.execute("DROP TABLE IF EXISTS booze, everything")
