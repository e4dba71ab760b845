"""Runs the operations of a large database once, with a client beside them, and checks each result.

It loads one table, builds an index, dumps, backs up and restores the table, and kills a node. With several nodes, the
kill comes during a large commit, and that node is then replaced by a new one. It needs Linux, and about
three times the table's size in the temporary directory for each node. The exit status is 1 if a goal is missed.
"""

from __future__ import annotations

import argparse
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any, NamedTuple

import psycopg

from bench.size.sizing_data import SUMS, TABLE, Events, Sums
from bench.size.sizing_watch import COUNTER, Usage, watching
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import settle
from txndb.server.config import parse_size
from txndb.tools.localcluster import LocalCluster, LocalNode

WAIT_S_MAX = 0.5
FAILOVER_WAIT_S_MAX = 2.0
UPDATED_ROWS = 200_000
KILL_AFTER_S = 0.5
REPLICATION_POLL_S = 2.0
QUIET_S = 3.0


class Step(NamedTuple):
    name: str
    run: Callable[[], None]
    wait_s_max: float | None = WAIT_S_MAX
    """The longest that the client beside it may wait, or None if no node serves meanwhile."""


def query(node: LocalNode, *statements: str) -> list[Any]:
    """Run statements in a new session, on rows instead of columnar copies, and return the last one's result."""
    with psycopg.connect(node.url, autocommit=True, options="-c txndb.columnar=off") as connection:
        for statement in statements:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def require(found: object, *allowed: object) -> None:
    if found not in allowed:
        raise SystemExit(f"The result is wrong: {found} is none of {allowed}.")


class Operations:
    """The steps of one run. They use the first node, which is only killed if there is no other."""

    def __init__(self, cluster: LocalCluster, events: Events) -> None:
        self._cluster = cluster
        self._events = events
        self._node = cluster.nodes[0]
        self._sums = events.sums
        self._backups = cluster.directory / "backups"

    def steps(self) -> Iterator[Step]:
        yield Step("load", self._load)
        yield Step("index", self._index)
        yield Step("scan", self._check)
        yield Step("dump", self._dump)
        yield Step("backup", self._back_up)
        yield Step("restore", self._restore)
        yield Step("scan of the restored", self._check_restored)
        if len(self._cluster.nodes) == 1:
            yield Step("restart after a kill", self._restart, None)
        else:
            yield Step("kill during a commit", self._kill_during_commit, FAILOVER_WAIT_S_MAX)
            yield Step("replace the node", self._replace)
        yield Step("scan after the kill", self._check)

    def _load(self) -> None:
        with psycopg.connect(self._node.url) as connection:
            connection.execute(TABLE)
            with connection.cursor().copy("COPY events FROM STDIN") as copy:
                for chunk in self._events.chunks():
                    copy.write(chunk)

    def _index(self) -> None:
        found = query(
            self._node,
            "CREATE INDEX ON events (customer)",
            "SELECT min(id) FROM events WHERE customer = 7919",
        )
        require(found, [(1,)])

    def _check(self, table: str = "events") -> None:
        require(Sums(*query(self._node, SUMS.format(table=table))[0]), self._sums)

    def _dump(self) -> None:
        with (
            psycopg.connect(self._node.url) as connection,
            connection.cursor().copy("COPY events TO STDOUT") as copy,
        ):
            require(sum(1 for _ in copy), self._sums.rows)

    def _back_up(self) -> None:
        query(self._node, f"BACKUP TABLE events INTO '{self._backups}' WITH no_hold")

    def _restore(self) -> None:
        query(
            self._node,
            f"RESTORE TABLE events FROM LATEST IN '{self._backups}' WITH new_table_name = 'restored'",
        )

    def _check_restored(self) -> None:
        self._check("restored")

    def _restart(self) -> None:
        self._node.kill()
        self._cluster.restart(self._node)
        require(query(self._node, "SELECT max(id) FROM events"), [(self._sums.rows - 1,)])

    def _kill_during_commit(self) -> None:
        """Kill the last node once a large update has begun to reach its replicas. The update must be all or nothing."""
        victim = self._cluster.nodes[-1]
        count = min(UPDATED_ROWS, self._sums.rows)
        amounts = f"SELECT sum(amount) FROM events WHERE id < {count}"
        [(before,)] = query(self._node, amounts)
        with psycopg.connect(self._node.url) as connection, ThreadPoolExecutor(1) as pool:
            connection.execute(f"UPDATE events SET amount = amount + 1 WHERE id < {count}")
            commit = pool.submit(connection.commit)
            wait([commit], timeout=KILL_AFTER_S)
            victim.kill()
            error = commit.exception()
        [(after,)] = query(self._node, amounts)
        is_unknown = isinstance(error, psycopg.errors.StatementCompletionUnknown)
        require(after - before, *((0, count) if is_unknown else (0,) if error else (count,)))
        self._sums = self._sums._replace(amounts=self._sums.amounts + after - before)

    def _replace(self) -> None:
        """Add a new node in place of the dead one, and wait until it has all replicas."""
        dead = self._cluster.nodes.pop()
        self._cluster.add()
        query(self._node, f"ALTER NODE {dead.info.node} DECOMMISSION")
        lacking = f"SELECT count(*) FROM txndb_internal.ranges WHERE {dead.info.node} = ANY (replicas)"
        while query(self._node, lacking) != [(0,)]:
            time.sleep(REPLICATION_POLL_S)


def missed_goals(step: Step, usage: Usage, memory_bytes: int) -> Iterator[str]:
    if step.wait_s_max is not None and usage.longest_wait_s > step.wait_s_max:
        yield f"the client waited more than {step.wait_s_max} s"
    if usage.errors:
        yield f"the client got {len(usage.errors)} errors, such as {usage.errors[0]}"
    if usage.memory_bytes > memory_bytes:
        yield "a node exceeded its memory"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=float, default=1, help="the size of the rows as text")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--memory", default="2GB", help="each node's budget")
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="after the load, run only the matching steps"
    )
    options = parser.parse_args()
    events = Events(options.gigabytes)
    status = 0
    print(f"{events.sums.rows:,} rows, {events.gigabytes:.1f} GB")
    print("| Step | Elapsed, s | Processor, s/GB | Memory, MB | Disk, GB | Open files | Longest wait, s |")
    with temporary_cluster(options.nodes, ["--memory", options.memory]) as cluster:
        query(cluster.nodes[0], COUNTER)
        for step in Operations(cluster, events).steps():
            if not re.search(f"load|{options.only}", step.name):
                continue
            with watching(cluster, None if step.wait_s_max is None else cluster.nodes[0]) as usage:
                began_s = time.monotonic()
                step.run()
                answered_s = time.monotonic() - began_s
                settle(pids_of([node for node in cluster.nodes if node.is_running]), QUIET_S)
            missed = "; ".join(missed_goals(step, usage, parse_size("--memory", options.memory)))
            status |= bool(missed)
            print(
                f"| {step.name} | {answered_s:.0f} | {usage.processor_s / events.gigabytes:.1f} "
                f"| {usage.memory_bytes >> 20} | {usage.disk_bytes / 1e9:.1f} | {usage.open_files} "
                f"| {usage.longest_wait_s:.2f} |{missed and f' MISSED: {missed}'}",
                flush=True,
            )
        [(range_count,)] = query(cluster.nodes[0], "SELECT count(*) FROM txndb_internal.ranges")
        print(f"The cluster has {range_count} ranges.")
    return status


if __name__ == "__main__":
    sys.exit(main())
