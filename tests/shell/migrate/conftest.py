"""The servers between which the tests migrate. They are shared, and are emptied after each test."""

import sys
from pathlib import Path

import pytest

from tests.support.migrations import sql
from tests.support.postgres.server import REFERENCE_VERSION, find_postgres, not_installed, postgres_program
from tests.support.waiting import wait_until
from txndb.tools.localcluster import LocalCluster

SUBSCRIPTIONS = "SELECT datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid"
DATABASES = "SELECT datname FROM pg_database WHERE datname !~ '^(postgres|defaultdb|template.)$'"
ROLES = "SELECT rolname FROM pg_roles WHERE rolname !~ '^(pg_.*|root|postgres)$'"


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("migrate"), 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def servers(peer_url, node, monkeypatch):
    """The URLs of PostgreSQL and txndb, without a database."""
    if find_postgres() is None:  # Only its pg_dump can read txndb.
        pytest.skip(not_installed(REFERENCE_VERSION))
    programs = postgres_program("pg_dump").parent
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{programs}", prepend=":")
    urls = [url.rpartition("/")[0] for url in (peer_url, node.url)]
    yield urls
    for server in urls:
        for database, name in sql(f"{server}/postgres", SUBSCRIPTIONS):
            for action in ("DISABLE", "SET (slot_name = NONE)"):
                sql(f"{server}/{database}", f"ALTER SUBSCRIPTION {name} {action}")
            sql(f"{server}/{database}", f"DROP SUBSCRIPTION {name}")
    for server in urls:
        _empty(f"{server}/postgres")


def _drop_inactive_slots(url):
    """Return whether no slot is left."""
    sql(url, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")
    return not sql(url, "SELECT 1 FROM pg_replication_slots")


def _empty(url):
    wait_until(lambda: _drop_inactive_slots(url))
    for (name,) in sql(url, DATABASES):
        sql(url, f"DROP DATABASE {name} WITH (FORCE)")
    for (name,) in sql(url, ROLES):
        sql(url, f"DROP ROLE {name}")


@pytest.fixture
def databases(servers):
    """The URLs of an empty database on PostgreSQL, and of one on txndb."""
    for server in servers:
        sql(f"{server}/postgres", "CREATE DATABASE db")
    return [f"{server}/db" for server in servers]
