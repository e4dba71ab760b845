"""Watches a cluster while `sizing.py` runs a step: its use of resources, and how long a client beside it waits."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event

import psycopg

from txndb.tools.localcluster import LocalCluster, LocalNode

SAMPLE_S = 0.2
DISK_EVERY = 25
COUNTER = "CREATE TABLE counter (id int PRIMARY KEY, count bigint); INSERT INTO counter VALUES (1, 0)"


@dataclass
class Usage:
    """What happened during one step. The peaks are those of any one node, together with its worker processes."""

    memory_bytes: int = 0
    disk_bytes: int = 0
    open_files: int = 0
    longest_wait_s: float = 0
    errors: list[str] = field(default_factory=list)
    ticks: dict[int, list[int]] = field(default_factory=dict)
    """The first and the latest processor time of each process."""

    @property
    def processor_s(self) -> float:
        return sum(latest - first for first, latest in self.ticks.values()) / os.sysconf("SC_CLK_TCK")


@contextmanager
def watching(cluster: LocalCluster, client_node: LocalNode | None) -> Iterator[Usage]:
    """Measure the body of the `with` block. Meanwhile a client of `client_node` keeps updating a row."""
    usage = Usage()
    finished = Event()
    with ThreadPoolExecutor(2) as pool:
        watchers = [pool.submit(_sample, cluster, usage, finished)]
        if client_node is not None:
            watchers.append(pool.submit(_update_counter, client_node, usage, finished))
        try:
            yield usage
        finally:
            finished.set()
        for watcher in watchers:
            watcher.result()


def _update_counter(node: LocalNode, usage: Usage, finished: Event) -> None:
    with psycopg.connect(node.url, autocommit=True) as connection:
        while not finished.wait(SAMPLE_S):
            began_s = time.monotonic()
            try:
                connection.execute("UPDATE counter SET count = count + 1 WHERE id = 1")
            except psycopg.Error as error:
                usage.errors.append(f"{error.sqlstate} {error}")
            usage.longest_wait_s = max(usage.longest_wait_s, time.monotonic() - began_s)


def _sample(cluster: LocalCluster, usage: Usage, finished: Event) -> None:
    count = 0
    while True:
        for node in list(cluster.nodes):
            with suppress(OSError):  # A process may end at any moment.
                if node.process is not None:
                    _sample_node(node.process.pid, usage, is_first=not count)
            if count % DISK_EVERY == 0 or finished.is_set():
                usage.disk_bytes = max(usage.disk_bytes, disk_bytes(node))
        if finished.is_set():
            return
        finished.wait(SAMPLE_S)
        count += 1


def _sample_node(pid: int, usage: Usage, *, is_first: bool) -> None:
    workers = map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
    memory_bytes = 0
    command = Path(f"/proc/{pid}/cmdline").read_bytes()
    for one in (pid, *workers):
        if one != pid and Path(f"/proc/{one}/cmdline").read_bytes() == command:
            continue  # Until it runs its own program, a new worker shares the node's memory.
        fields = Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()
        user_ticks, system_ticks, resident_pages = (int(fields[at]) for at in (11, 12, 21))
        ticks = user_ticks + system_ticks
        usage.ticks.setdefault(one, [ticks if is_first else 0, 0])[1] = ticks
        memory_bytes += resident_pages * os.sysconf("SC_PAGE_SIZE")
    usage.memory_bytes = max(usage.memory_bytes, memory_bytes)
    usage.open_files = max(usage.open_files, len(os.listdir(f"/proc/{pid}/fd")))


def disk_bytes(node: LocalNode) -> int:
    """Return the size of a node's files, with the temporary ones that are open but have no name."""
    descriptors = Path(f"/proc/{node.process.pid}/fd").glob("*") if node.is_running and node.process else ()
    sizes = {}
    with suppress(OSError):
        for path in (*node.directory.rglob("*"), *descriptors):
            with suppress(OSError):
                status = path.stat()
                if not status.st_nlink or node.directory in path.parents:
                    sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())
