"""Starts a temporary PostgreSQL 15 server to compare txndb with."""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from txndb.testing.cluster import free_port

POSTGRES_BIN = Path("/usr/lib/postgresql/15/bin")
START_ATTEMPTS_MAX = 5
BOUND_S = 60


@contextmanager
def temporary_postgres() -> Iterator[str]:
    """Start a server on a free port, and yield its URL."""
    home = Path(tempfile.mkdtemp(prefix="txndb-postgres-"))  # the postgres user must be able to reach it
    user = "postgres" if os.geteuid() == 0 else None  # the server refuses to run as root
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
        run(POSTGRES_BIN / "initdb", "-D", data, "-A", "trust", "-U", "root", "-N", "--locale=C.UTF-8") == 0
    )
    for _ in range(START_ATTEMPTS_MAX):  # retry if another process takes the chosen port first
        port = free_port()
        options = f"-F -p {port} -k {home} -c listen_addresses=127.0.0.1 -c timezone=UTC"
        if run(POSTGRES_BIN / "pg_ctl", "-D", data, "-w", "-o", options, "start") == 0:
            break
    else:
        raise RuntimeError("PostgreSQL did not start")
    try:
        yield f"postgresql://root@127.0.0.1:{port}/postgres"
    finally:
        run(POSTGRES_BIN / "pg_ctl", "-D", data, "-w", "-m", "immediate", "stop")
        shutil.rmtree(home)
