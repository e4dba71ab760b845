"""Starts temporary servers of PostgreSQL: version 18 to compare txndb with, and also 15 to move data to and from."""

from __future__ import annotations

import os
import pwd
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

from tests.support.waiting import wait_until
from txndb.testing.cluster import free_port

REFERENCE_VERSION = 18
OLDEST_PEER_VERSION = 15
"""The oldest version with which `txndb migrate` and subscriptions are tested."""
DEBIAN_DIRECTORY = Path("/usr/lib/postgresql")
START_ATTEMPTS_MAX = 5
BOUND_S = 60
POSTGRES_ISOLATION = ("--set", "txndb.compatibility=postgres18")
"""The options with which a txndb node has PostgreSQL's isolation levels."""


def not_installed(version: int) -> str:
    return f"PostgreSQL {version} was not found through TXNDB_POSTGRES_{version}, pg_config or PATH"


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


class PostgresServers:
    """The servers whose data directories are in `home`. `postgres_servers` stops them and removes it."""

    def __init__(self, home: Path, version: int, running: ExitStack) -> None:
        self.home = home
        self._version = version
        self._running = running
        self._user = "nobody" if os.geteuid() == 0 else None  # the server refuses to run as root
        if self._user is not None:
            owner = pwd.getpwnam(self._user)
            os.chown(home, owner.pw_uid, owner.pw_gid)

    def run(self, name: str, *arguments: str | Path, check: bool = True) -> int:
        """Run one of PostgreSQL's programs in `home`, and return its exit code."""
        command = [postgres_program(name, self._version), *arguments]
        null = subprocess.DEVNULL
        return subprocess.run(
            command, user=self._user, cwd=self.home, timeout=BOUND_S, check=check, stdout=null, stderr=null
        ).returncode

    def start(self, name: str, options: str) -> int:
        """Start the server of the data directory `name` on a free loopback port, and return the port.

        The server is a child of this process. pg_ctl would detach it, and its processor time would not be counted.
        """
        data = self.home / name
        program = postgres_program("postgres", self._version)
        for _ in range(START_ATTEMPTS_MAX):  # retry if another process takes the chosen port first
            port = free_port()
            listen = ("-p", str(port), "-k", self.home, "-c", "listen_addresses=127.0.0.1")
            with (data / "log").open("ab") as log:
                if self._user is not None:
                    shutil.chown(log.name, self._user)
                server = subprocess.Popen(
                    [program, "-D", data, *listen, *shlex.split(options)],
                    user=self._user,
                    cwd=self.home,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            self._running.callback(_stop_immediately, server)
            if _becomes_ready(server, data):
                return port
        raise RuntimeError("PostgreSQL did not start")


def _becomes_ready(server: subprocess.Popen[bytes], data: Path) -> bool:
    """Wait until the server has started or failed. Like pg_ctl, this reads the status that ends its lock file."""

    def is_ready() -> bool:
        try:
            return (data / "postmaster.pid").read_text().rstrip().endswith(("\nready", "\nstandby"))
        except FileNotFoundError:
            return False

    wait_until(lambda: server.poll() is not None or is_ready())
    return server.poll() is None


def _stop_immediately(server: subprocess.Popen[bytes]) -> None:
    server.send_signal(signal.SIGQUIT)
    server.wait(BOUND_S)


@contextmanager
def postgres_servers(version: int = REFERENCE_VERSION) -> Iterator[PostgresServers]:
    """Yield a temporary directory for servers. It is not below pytest's, which their user could not reach."""
    with tempfile.TemporaryDirectory(prefix="txndb-postgres-") as home, ExitStack() as running:
        yield PostgresServers(Path(home), version, running)


@contextmanager
def temporary_postgres(version: int = REFERENCE_VERSION, *, autovacuum: bool = True) -> Iterator[str]:
    """Start a temporary PostgreSQL server on a free port, and yield its URL. `pg_read_file('log')` reads its log."""
    with postgres_servers(version) as servers:
        servers.run("initdb", "-D", "data", "-A", "trust", "-U", "root", "-N", "--locale=C.UTF-8")
        port = servers.start("data", f"-F -c timezone=UTC -c autovacuum={autovacuum} -c wal_level=logical")
        yield f"postgresql://root@127.0.0.1:{port}/postgres"
