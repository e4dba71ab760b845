"""PostgreSQL 15, which txndb is measured against. Its servers are started as those of the tests are.

`temporary_postgres` is a single server that does not flush. `postgresql` is three servers under quorum-synchronous
replication: a commit returns when the primary and one of its two standbys have flushed it, as with three txndb nodes.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import cache
from pathlib import Path

import psycopg

from bench.support.delay import delayed
from tests.support.postgres import server
from tests.support.postgres.server import POSTGRES_ISOLATION, not_installed
from txndb.testing.cluster import HOST

__all__ = [
    "POSTGRES_ISOLATION",
    "find_postgres",
    "not_installed",
    "postgresql",
    "program",
    "temporary_postgres",
]

MEASURED_VERSION = 15
STANDBYS = ("standby1", "standby2")
SETTINGS = f"""
shared_buffers = 256MB
synchronous_standby_names = 'ANY 1 ({", ".join(STANDBYS)})'
"""
TIMEOUT_S = 60


def find_postgres(version: int = MEASURED_VERSION) -> Path | None:
    return server.find_postgres(version)


def temporary_postgres(
    version: int = MEASURED_VERSION, *, autovacuum: bool = True
) -> AbstractContextManager[str]:
    return server.temporary_postgres(version, autovacuum=autovacuum)


@cache
def program(name: str) -> Path | None:
    """Find one of PostgreSQL's programs. A client program may be installed without the server."""
    path = shutil.which(name, path=find_postgres()) or shutil.which(name)
    return Path(path) if path else None


@contextmanager
def postgresql(round_trip_s: float = 0.0) -> Iterator[str | None]:
    """Run the three servers and yield the primary's URL, or None if PostgreSQL is not installed.

    `round_trip_s` is added between the primary and its standbys.
    """
    if find_postgres() is None:
        yield None
        return
    with ExitStack() as proxies, server.postgres_servers(MEASURED_VERSION) as servers:

        def start(name: str) -> int:
            # The primary identifies a standby by its `cluster_name`.
            return servers.start(name, f"-c cluster_name={name}")

        servers.run("initdb", "-D", "primary", "-A", "trust", "-U", "postgres")
        with Path(servers.home, "primary", "postgresql.conf").open("a") as settings:
            settings.write(SETTINGS)
        port = start("primary")
        url = f"postgresql://postgres@{HOST}:{port}/postgres"
        for name in STANDBYS:
            servers.run("pg_basebackup", "-d", url, "-D", name, "--write-recovery-conf", "--checkpoint=fast")
            if round_trip_s:
                delayed_port = proxies.enter_context(delayed(port, round_trip_s))
                with Path(servers.home, name, "postgresql.auto.conf").open("a") as settings:
                    settings.write(f"primary_conninfo = 'user=postgres host={HOST} port={delayed_port}'\n")
            start(name)
        wait_for_standbys(url)
        yield url


def wait_for_standbys(url: str) -> None:
    """Wait until both standbys count in the quorum."""
    deadline_s = time.monotonic() + TIMEOUT_S
    query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    with psycopg.connect(url, autocommit=True) as connection:
        while connection.execute(query).fetchone() != (len(STANDBYS),):
            if time.monotonic() > deadline_s:
                raise SystemExit("PostgreSQL's standbys did not connect")
            time.sleep(0.1)
