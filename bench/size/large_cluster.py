"""`large.py --cluster`: restore a dump, update it while a leader is killed, back it up and restore it."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from hashlib import md5

from bench.size.large_steps import (
    Step,
    backup_steps,
    connect,
    create_database,
    execute,
    load_steps,
    memory_mb,
    orders,
)
from bench.support.clusters import temporary_cluster
from txndb.tools.localcluster import LocalCluster, LocalNode

FAILOVER_S_MAX = 2
FAILOVER_TIMEOUT_S = 60
POLL_S = 0.05
OTHER_COLUMNS_BYTES = 20
CHECKSUM = """
    SELECT count(*), sum(('x' || left(md5(concat_ws(' ', id, customer, amount, note)), 8))::bit(32)::bigint)
    FROM orders"""

Goal = tuple[str, bool]
"""A description with the measured figure, and whether the goal is met."""


def _expected_checksum(rows: int, width: int, increment: int) -> tuple[int, int]:
    total = 0
    for number, customer, amount, note in orders(range(rows), width):
        line = b"%d %d %d %s" % (number, customer, amount + increment, note)
        total += int.from_bytes(md5(line).digest()[:4])
    return rows, total


def _checksum(node: LocalNode, database: str = "large") -> tuple[int, ...]:
    with connect(node.url, database) as connection:
        connection.execute("SET txndb.columnar = off")
        return tuple(connection.execute(CHECKSUM).fetchall()[0])


def _run(node: LocalNode, step: Step, width: int = 0) -> None:
    began_s = time.monotonic()
    with connect(node.url) as connection:
        error = execute(connection, step, width)
    print(f"{step.name:30}{time.monotonic() - began_s:8.1f} s", flush=True)
    if error:
        raise SystemExit(f"{step.name} failed: {error}")


def _leases(node: LocalNode) -> dict[int, int]:
    """Return the applied index of each range that a node leads."""
    return {replica["range"]: replica["applied"] for replica in node.status()["ranges"] if replica["leads"]}


def _kill(victim: LocalNode, survivors: Sequence[LocalNode]) -> float:
    """Kill a node, and return the time until each range that it led has another leader."""
    orphans = set(_leases(victim))
    began_s = time.monotonic()
    victim.kill()
    while orphans and time.monotonic() - began_s < FAILOVER_TIMEOUT_S:
        time.sleep(POLL_S)
        orphans = orphans.difference(*map(_leases, survivors))
    return time.monotonic() - began_s


def _update_with_failover(cluster: LocalCluster, peaks_mb: list[int]) -> tuple[str, float | None]:
    """Update all rows, and kill a leader once the commit has reached its ranges.

    Return the commit's error, and the time of the failover, which is None if the commit ended too soon.
    """
    with connect(cluster.nodes[0].url) as connection:
        shown = connection.execute("SHOW RANGES FROM TABLE orders")
        column = [column.name for column in shown.description or ()].index("range_id")
        table_ranges = {row[column] for row in shown}
    victim = max(cluster.nodes, key=lambda node: len(table_ranges & _leases(node).keys()))
    survivors = [node for node in cluster.nodes if node is not victim]
    with connect(survivors[0].url) as connection, ThreadPoolExecutor(1) as pool:
        began_s = time.monotonic()
        connection.execute("BEGIN; UPDATE orders SET amount = amount + 1")
        before = {number: applied for number, applied in _leases(victim).items() if number in table_ranges}
        commit = pool.submit(execute, connection, Step("COMMIT", "COMMIT"), 0)
        failover_s = None
        while failover_s is None and wait([commit], timeout=POLL_S).not_done:
            entries = sum(
                applied - before.get(number, applied) for number, applied in _leases(victim).items()
            )
            if (
                entries > 3 * len(before) and not commit.done()
            ):  # The splits before a commit take fewer entries.
                peaks_mb.append(memory_mb(victim.info.pid, "VmHWM"))
                failover_s = _kill(victim, survivors)
        error = commit.result()
    print(f"{'UPDATE with a failover':30}{time.monotonic() - began_s:8.1f} s  {error}", flush=True)
    if not victim.is_running:
        cluster.restart(victim)
    return error, failover_s


def cluster_goals(megabytes: int, width: int, memory: str) -> Iterator[Goal]:
    """Run all steps on a dump of the given size, and yield the goals."""
    rows = megabytes * 1_000_000 // (width + OTHER_COLUMNS_BYTES)
    original = _expected_checksum(rows, width, 0)
    updated = _expected_checksum(rows, width, 1)
    peaks_mb: list[int] = []
    with temporary_cluster(3, ["--memory", memory]) as cluster:
        node = cluster.nodes[0]
        create_database(node.url, rows)
        for step in load_steps(rows):
            _run(node, step, width)
        yield f"The table has the checksum of the dump's {rows:,} rows", _checksum(node) == original

        error, failover_s = _update_with_failover(cluster, peaks_mb)
        if failover_s is None:
            yield "A leader is killed during the commit", False
        else:
            yield (
                f"The leader is replaced within {FAILOVER_S_MAX} s: {failover_s:.2f} s",
                failover_s <= FAILOVER_S_MAX,
            )
        checksum = _checksum(node)
        allowed = [original if error else updated]
        if error.startswith("40003"):  # The outcome is unknown.
            allowed.append(updated)
        yield f"The update is all or nothing, as reported: {error or 'committed'}", checksum in allowed
        if checksum == original:
            _run(node, Step("UPDATE", "UPDATE orders SET amount = amount + 1"))
            checksum = _checksum(node)
        yield "The updated table has the expected checksum", checksum == updated

        for step in backup_steps(cluster.directory / "backups"):
            _run(node, step)
        yield "The restored backup has the same checksum", _checksum(node, "restored") == updated
        peaks_mb += [memory_mb(member.info.pid, "VmHWM") for member in cluster.nodes]
        print(f"The highest resident size of a node was {max(peaks_mb)} MB.")
