"""The peer that txndb is compared with: three PostgreSQL servers under quorum-synchronous replication.

A commit returns when the primary and one of its two standbys have flushed it, as with three txndb nodes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg

from support.delay import delayed
from txndb.testing.cluster import HOST, free_port

STANDBYS = ("standby1", "standby2")
SETTINGS = f"""
listen_addresses = '{HOST}'
unix_socket_directories = ''
shared_buffers = 256MB
synchronous_standby_names = 'ANY 1 ({", ".join(STANDBYS)})'
"""
TIMEOUT_S = 60


def program(name: str) -> Path | None:
    """Find one of PostgreSQL's programs. Debian installs the server programs outside PATH."""
    path = max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None) or shutil.which(name)
    return Path(path) if path else None


@contextmanager
def postgresql(round_trip_s: float = 0.0) -> Iterator[str | None]:
    """Run the three servers and yield the primary's URL, or None if PostgreSQL is not installed.

    `round_trip_s` is added between the primary and its standbys.
    """
    if program("initdb") is None:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="txndb-peer-") as home, ExitStack() as running:
        user = "postgres" if os.geteuid() == 0 else None  # the server refuses to run as root
        if user is not None:
            shutil.chown(home, user)

        def run(name: str, *arguments: str) -> None:
            command = [str(program(name)), *arguments]
            subprocess.run(
                command, user=user, cwd=home, timeout=TIMEOUT_S, check=True, stdout=subprocess.DEVNULL
            )

        def start(name: str) -> int:
            port = free_port()
            options = f"-p {port} -c cluster_name={name}"  # the primary identifies a standby by this name
            run("pg_ctl", "start", "-w", "-D", name, "-l", f"{name}.log", "-o", options)
            running.callback(run, "pg_ctl", "stop", "-m", "fast", "-D", name)
            return port

        run("initdb", "-D", "primary", "-A", "trust", "-U", "postgres")
        with Path(home, "primary", "postgresql.conf").open("a") as settings:
            settings.write(SETTINGS)
        port = start("primary")
        url = f"postgresql://postgres@{HOST}:{port}/postgres"
        for name in STANDBYS:
            run("pg_basebackup", "-d", url, "-D", name, "--write-recovery-conf", "--checkpoint=fast")
            if round_trip_s:
                delayed_port = running.enter_context(delayed(port, round_trip_s))
                with Path(home, name, "postgresql.auto.conf").open("a") as settings:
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
