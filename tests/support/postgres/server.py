"""Starts a temporary PostgreSQL 15 server to compare txndb with."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from txndb.testing.cluster import free_port

NOT_INSTALLED = "PostgreSQL 15 was not found through pg_config or PATH (Debian: postgresql-15)"
DEBIAN_DIRECTORY = Path("/usr/lib/postgresql/15/bin")
START_ATTEMPTS_MAX = 5
BOUND_S = 60


def _output_of(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S).stdout.strip()


def find_postgres() -> Path | None:
    """Return the directory of PostgreSQL 15's programs, or None if its server is not installed."""
    directories = []
    if shutil.which("pg_config") and (directory := _output_of("pg_config", "--bindir")):
        directories.append(directory)
    for directory in (*directories, *os.get_exec_path(), DEBIAN_DIRECTORY):
        server = shutil.which("postgres", path=directory)
        if server and "(PostgreSQL) 15." in _output_of(server, "--version"):
            return Path(server).resolve().parent
    return None


@cache
def postgres_program(name: str) -> Path:
    """Return the path of one of PostgreSQL 15's programs."""
    directory = find_postgres()
    if directory is None:
        raise FileNotFoundError(NOT_INSTALLED)
    return directory / name


@contextmanager
def temporary_postgres(*, autovacuum: bool = True) -> Iterator[str]:
    """Start a temporary PostgreSQL server on a free port, and yield its URL."""
    home = Path(tempfile.mkdtemp(prefix="txndb-postgres-"))  # the postgres user must be able to reach it
    user = "nobody" if os.geteuid() == 0 else None  # the server refuses to run as root
    if user is not None:
        owner = pwd.getpwnam(user)
        os.chown(home, owner.pw_uid, owner.pw_gid)
    data = home / "data"

    def run(*command: str | Path) -> int:
        null = subprocess.DEVNULL
        return subprocess.run(
            command, user=user, cwd=home, timeout=BOUND_S, stdout=null, stderr=null
        ).returncode

    assert (
        run(postgres_program("initdb"), "-D", data, "-A", "trust", "-U", "root", "-N", "--locale=C.UTF-8")
        == 0
    )
    for _ in range(START_ATTEMPTS_MAX):  # retry if another process takes the chosen port first
        port = free_port()
        options = (
            f"-F -p {port} -k {home} -c listen_addresses=127.0.0.1 -c timezone=UTC -c autovacuum={autovacuum}"
            " -c wal_level=logical"
        )
        if run(postgres_program("pg_ctl"), "-D", data, "-w", "-o", options, "start") == 0:
            break
    else:
        raise RuntimeError("PostgreSQL did not start")
    try:
        yield f"postgresql://root@127.0.0.1:{port}/postgres"
    finally:
        run(postgres_program("pg_ctl"), "-D", data, "-w", "-m", "immediate", "stop")
        shutil.rmtree(home)
