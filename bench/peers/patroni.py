"""PostgreSQL 18 under Patroni, with three members of etcd, and HAProxy in front of the primary.

A commit returns when the primary and one of its two standbys have flushed it. The members of etcd never fail.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.request import ProxyHandler, build_opener

import psycopg

from bench.peers.programs import install, running, send_to_trees
from bench.peers.systems import MEMORY_GB, NODES
from bench.support.transactions import execute
from tests.support.waiting import wait_until
from txndb.tools.localcluster import HOST, free_port

PATRONI_VERSION = "4.1.6"
CLUSTER_SETTINGS = {
    # These are the shortest timeouts that Patroni accepts. Its defaults are 30, 10, 10 and 300 seconds.
    "ttl": 20,
    "loop_wait": 1,
    "retry_timeout": 3,
    "primary_start_timeout": 0,
    "synchronous_mode": "quorum",
    "synchronous_mode_strict": True,
    "postgresql": {
        "use_pg_rewind": True,
        "parameters": {
            "shared_buffers": f"{MEMORY_GB * 1024 // 4}MB",
            "max_wal_size": "4GB",
            "unix_socket_directories": "",
        },
    },
}
HAPROXY = """
defaults
    mode tcp
    timeout connect 1s
    timeout check 1s
    timeout client 30m
    timeout server 30m
listen primary
    bind {address}
    option httpchk GET /primary
    default-server inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions
"""
RECOVERY_TIMEOUT_S = 180


class Member(NamedTuple):
    name: str
    port: int
    api_port: int

    @property
    def url(self) -> str:
        return f"postgresql://postgres@{HOST}:{self.port}/postgres"


class Patroni:
    name = "Patroni"

    def __init__(self, home: Path, stack: ExitStack) -> None:
        packages = ["postgresql=18", "etcd", "python=3.13", "pip"]
        self._programs = install("patroni", packages, [f"patroni[etcd3,psycopg3]=={PATRONI_VERSION}"])
        postgres_version = subprocess.check_output([self._programs / "postgres", "--version"], text=True)
        self.version = f"{PATRONI_VERSION} with PostgreSQL {postgres_version.split()[2]}"
        self._home = home
        self._stack = stack
        self._user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
        if self._user is not None:
            shutil.chown(home, self._user)
        self._members = [Member(f"member{number}", free_port(), free_port()) for number in range(NODES)]
        self._others: list[int] = []
        etcd_addresses = self._start_etcd()
        stack.callback(self._kill_postmasters)  # Patroni detaches them, so they are not among its children.
        self._agents = {member: self._start_agent(member, etcd_addresses) for member in self._members}
        self.urls = [f"postgresql://postgres@{self._start_haproxy()}/postgres"] * NODES

    def _spawn(self, name: str, *command: str | Path) -> int:
        environment = {"PATH": f"{self._programs}:{os.defpath}", "HOME": str(self._home)}
        server = running(command, self._home / f"{name}.log", environment=environment, user=self._user)
        return self._stack.enter_context(server).pid

    def _start_etcd(self) -> list[str]:
        peer_urls = {f"etcd{number}": f"http://{HOST}:{free_port()}" for number in range(NODES)}
        addresses = []
        for name, peer_url in peer_urls.items():
            address = f"{HOST}:{free_port()}"
            options = [
                f"--name={name}",
                f"--initial-cluster={','.join(map('='.join, peer_urls.items()))}",
                f"--listen-peer-urls={peer_url}",
                f"--initial-advertise-peer-urls={peer_url}",
                f"--listen-client-urls=http://{address}",
                f"--advertise-client-urls=http://{address}",
            ]
            self._others.append(self._spawn(name, self._programs / "etcd", *options))
            addresses.append(address)
        return addresses

    def _start_agent(self, member: Member, etcd_addresses: list[str]) -> int:
        api_address = f"{HOST}:{member.api_port}"
        address = f"{HOST}:{member.port}"
        configuration = {
            "scope": "benchmark",
            "name": member.name,
            "restapi": {"listen": api_address, "connect_address": api_address},
            "etcd3": {"hosts": etcd_addresses},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": CLUSTER_SETTINGS, "initdb": [{"locale": "C.UTF-8"}]},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self._home / member.name),
                "bin_dir": str(self._programs),
                "pgpass": str(self._home / f"{member.name}.pgpass"),
                "pg_hba": [f"host all all {HOST}/32 trust", f"host replication all {HOST}/32 trust"],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "postgres"},
                },
            },
        }
        path = self._home / f"{member.name}.yaml"
        path.write_text(json.dumps(configuration), "utf-8")
        return self._spawn(member.name, self._programs / "patroni", path)

    def _start_haproxy(self) -> str:
        program = shutil.which("haproxy")
        if program is None:
            raise SystemExit("HAProxy is needed to find Patroni's primary.")
        address = f"{HOST}:{free_port()}"
        servers = [
            f"    server {member.name} {HOST}:{member.port} check port {member.api_port}\n"
            for member in self._members
        ]
        path = self._home / "haproxy.cfg"
        path.write_text(HAPROXY.format(address=address) + "".join(servers), "utf-8")
        self._spawn("haproxy", program, "-f", path)
        return address

    def _postmaster(self, member: Member) -> int:
        return int((self._home / member.name / "postmaster.pid").read_text("utf-8").split()[0])

    def _kill_postmasters(self) -> None:
        for member in self._members:
            with suppress(OSError):
                pid = self._postmaster(member)
                if Path(f"/proc/{pid}/cwd").samefile(self._home / member.name):
                    send_to_trees([pid], signal.SIGKILL)

    def wait_until_replicated(self) -> None:
        """Wait until clients reach a primary whose two standbys count in the quorum."""

        def has_standbys() -> bool:
            query = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
            with psycopg.connect(self.urls[0]) as connection:
                return connection.execute(query).fetchone() == (NODES - 1,)

        wait_until(has_standbys, RECOVERY_TIMEOUT_S)

    def _primary(self) -> Member:
        url = f"http://{HOST}:{self._members[0].api_port}/cluster"
        with build_opener(ProxyHandler({})).open(url, timeout=RECOVERY_TIMEOUT_S) as answer:
            roles = {member["name"]: member["role"] for member in json.load(answer)["members"]}
        return next(member for member in self._members if roles[member.name] == "leader")

    def pids(self) -> list[int]:
        """Return the processes of PostgreSQL, Patroni and etcd. HAProxy counts as a part of the clients."""
        return [*map(self._postmaster, self._members), *self._agents.values(), *self._others]

    def split(self, table: str, keys: Sequence[int]) -> None:
        """PostgreSQL has no ranges."""

    def analyze(self, table: str) -> None:
        execute(self.urls[0], f"VACUUM ANALYZE {table}")

    @contextmanager
    def killed(self, table: str) -> Iterator[None]:
        """Patroni survives, so it notices the failure at once, and restarts its server as a standby."""
        send_to_trees([self._postmaster(self._primary())], signal.SIGKILL)
        yield
        self.wait_until_replicated()

    @contextmanager
    def frozen(self, table: str) -> Iterator[None]:
        primary = self._primary()
        pids = [self._agents[primary], self._postmaster(primary)]
        send_to_trees(pids, signal.SIGSTOP)
        try:
            yield
        finally:
            send_to_trees(pids, signal.SIGCONT)
        self.wait_until_replicated()


@contextmanager
def patroni_cluster() -> Iterator[Patroni]:
    with tempfile.TemporaryDirectory(prefix="txndb-patroni-") as home, ExitStack() as stack:
        cluster = Patroni(Path(home), stack)
        cluster.wait_until_replicated()
        yield cluster
