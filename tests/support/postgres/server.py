"""Starts temporary PostgreSQL servers: version 15 to compare txndb with, and also version 18 to replicate with."""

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

REFERENCE_VERSION = 15
NEWEST_VERSION = 18
DEBIAN_DIRECTORY = Path("/usr/lib/postgresql")
START_ATTEMPTS_MAX = 5
BOUND_S = 60


def not_installed(version: int) -> str:
    return f"PostgreSQL {version} was not found through TXNDB_POSTGRES_{version}, pg_config or PATH"


NOT_INSTALLED = not_installed(REFERENCE_VERSION)


def _output_of(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S).stdout.strip()


def find_postgres(version: int = REFERENCE_VERSION) -> Path | None:
    """Return the directory of a major version's programs, or None if its server is not installed."""
    directories = [given] if (given := os.environ.get(f"TXNDB_POSTGRES_{version}")) else []
    if shutil.which("pg_config") and (directory := _output_of("pg_config", "--bindir")):
        directories.append(directory)
    for directory in (*directories, *os.get_exec_path(), DEBIAN_DIRECTORY / f"{version}/bin"):
        server = shutil.which("postgres", path=directory)
        if server and f"(PostgreSQL) {version}." in _output_of(server, "--version"):
            return Path(server).resolve().parent
    return None


@cache
def postgres_program(name: str, version: int = REFERENCE_VERSION) -> Path:
    """Return the path of one of PostgreSQL's programs."""
    directory = find_postgres(version)
    if directory is None:
        raise FileNotFoundError(not_installed(version))
    return directory / name


@contextmanager
def temporary_postgres(version: int = REFERENCE_VERSION, *, autovacuum: bool = True) -> Iterator[str]:
    """Start a temporary PostgreSQL server on a free port, and yield its URL. `pg_read_file('log')` reads its log."""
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

    initdb, pg_ctl = (postgres_program(name, version) for name in ("initdb", "pg_ctl"))
    assert run(initdb, "-D", data, "-A", "trust", "-U", "root", "-N", "--locale=C.UTF-8") == 0
    for _ in range(START_ATTEMPTS_MAX):  # retry if another process takes the chosen port first
        port = free_port()
        options = (
            f"-F -p {port} -k {home} -c listen_addresses=127.0.0.1 -c timezone=UTC -c autovacuum={autovacuum}"
            " -c wal_level=logical"
        )
        if run(pg_ctl, "-D", data, "-l", data / "log", "-w", "-o", options, "start") == 0:
            break
    else:
        raise RuntimeError("PostgreSQL did not start")
    try:
        yield f"postgresql://root@127.0.0.1:{port}/postgres"
    finally:
        run(pg_ctl, "-D", data, "-w", "-m", "immediate", "stop")
        shutil.rmtree(home)
