"""Keeps the last hour of each node's metrics in memory, for the console's charts.

Every node samples its metrics at each multiple of five seconds on its clock, so that the samples of different nodes
cover the same interval and can be added. It also sends each sample to two other nodes. Its history therefore outlasts
its process, and the cluster's totals for the past do not shrink when it dies.

A sample holds a histogram of statement durations rather than percentiles, because only histograms can be added.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, groupby, zip_longest
from typing import Final, NamedTuple

import msgspec

from txndb.cluster.machines import machine_of_member
from txndb.cluster.node import Node
from txndb.console.peers import reachable
from txndb.primitives.ids import NodeId
from txndb.sql.session.shared.statement_stats import BOUNDS_US
from txndb.txn.gather import gather

Metrics = Callable[[], dict[str, float]]
SAMPLE_US: Final = 5_000_000
SAMPLES_MAX: Final = 3_660_000_000 // SAMPLE_US
"""The number of samples kept per node.

They cover an hour plus a minute, because a one-hour chart ends at the last complete interval, a little before the
present.
"""
COPIES: Final = 2
_GRACE_US: Final = 1_000_000
"""A chart leaves out an interval that ended less than this long ago, as some nodes may not have sampled it yet."""
_RECENT_SAMPLES: Final = 60_000_000 // SAMPLE_US
_KEEP: Final = "console sample"
_COUNTERS: Final = (
    "txndb_statements_failed_total",
    "txndb_elections_won_total",
    "process_cpu_seconds_total",
    "txndb_peer_sent_bytes_total",
)
_GAUGES: Final = ("process_resident_memory_bytes", "txndb_sql_connections", "txndb_leases")


class Sample(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node's metrics over the interval of `seconds` that ends at `end_us`. Memory, connections and leases are
    gauges read at the end of the interval.
    """

    end_us: int
    seconds: float
    durations: list[int]
    """A histogram of statement durations: the count for each bucket of `BOUNDS_US`, without trailing zeros."""
    failed: float
    elections: float
    cpu_seconds: float
    sent_bytes: float
    memory_bytes: float
    connections: float
    leases: float


class Window(NamedTuple):
    """The time that a chart shows: `steps` intervals of `step_us`, the last of which ends at `end_us`."""

    end_us: int
    step_us: int
    steps: int

    @staticmethod
    def before(now_us: int, length_us: int, step_us: int) -> Window:
        return Window((now_us - _GRACE_US) // step_us * step_us, step_us, length_us // step_us)

    @property
    def ends_us(self) -> range:
        return range(self.end_us - (self.steps - 1) * self.step_us, self.end_us + 1, self.step_us)


def add_histograms(histograms: Iterable[Sequence[int]]) -> list[int]:
    return list(map(sum, zip_longest(*histograms, fillvalue=0)))


def percentile_us(histogram: Sequence[int], share: float) -> float | None:
    """Estimate a percentile of a duration histogram, by interpolating within a bucket. Return None if it is empty.

    `share` is a fraction, such as 0.99 for the 99th percentile.
    """
    sums = list(accumulate(histogram))
    if not sums or not sums[-1]:
        return None
    rank = share * sums[-1]
    bucket = bisect_left(sums, rank)
    low = BOUNDS_US[bucket - 1] if bucket else 0
    high = BOUNDS_US[min(bucket, len(BOUNDS_US) - 1)]
    return high - (high - low) * (sums[bucket] - rank) / histogram[bucket]


def resample(samples: Iterable[Sample], window: Window) -> list[Sample]:
    """Downsample one node's metrics to at most one sample per chart interval of `window`.

    Counters and histograms are summed, and gauges take their last value.
    """
    found = []
    ends_us = window.ends_us
    for end_us, group in groupby(samples, lambda one: -(-one.end_us // window.step_us) * window.step_us):
        if end_us in ends_us:
            _, seconds, durations, *columns = zip(*map(msgspec.structs.astuple, group), strict=True)
            counters = columns[: len(_COUNTERS)]
            gauges = columns[len(_COUNTERS) :]
            values = (*map(sum, counters), *(column[-1] for column in gauges))
            found.append(Sample(end_us, sum(seconds), add_histograms(durations), *values))
    return found


def _latency_totals(metrics: dict[str, float]) -> tuple[float, float]:
    return metrics.get("txndb_statement_seconds_total", 0), metrics.get("txndb_commit_wait_seconds_total", 0)


class History:
    """Samples this node's metrics every five seconds, and stores them with the samples that other nodes send as
    backups.
    """

    def __init__(self, node: Node, metrics: Metrics) -> None:
        self._node = node
        self._metrics = metrics
        self._samples: dict[NodeId, deque[Sample]] = {}
        self._latency_totals: deque[tuple[float, float]] = deque([(0.0, 0.0)], maxlen=_RECENT_SAMPLES)
        """The seconds spent in statements, and in commit wait, as of each of the last minute's samples."""
        node.member_calls.answer(_KEEP, tuple[NodeId, Sample], self._keep)
        node.spawn(self._record(), "console history")

    async def read(self, window: Window) -> dict[NodeId, list[Sample]]:
        """Return the kept samples of each node, combined into the steps of the window."""
        found = {}
        for node, samples in list(self._samples.items()):
            found[node] = resample(samples, window)
            await asyncio.sleep(0)
        return found

    def commit_wait_share(self, metrics: dict[str, float]) -> float | None:
        """Return the share of commit wait in the last minute's statement latency, or None without statements."""
        statement_s, waited_s = _latency_totals(metrics)
        earlier_statement_s, earlier_waited_s = self._latency_totals[0]
        if statement_s <= earlier_statement_s:
            return None
        return min(1.0, (waited_s - earlier_waited_s) / (statement_s - earlier_statement_s))

    async def _keep(self, news: tuple[NodeId, Sample]) -> bool:
        self._samples.setdefault(news[0], deque(maxlen=SAMPLES_MAX)).append(news[1])
        return True

    def _totals(self) -> tuple[int, list[int], dict[str, float]]:
        node = self._node
        return node.env.time.monotonic_us(), node.sql.services.statements.durations[:], self._metrics()

    async def _record(self) -> None:
        node = self._node
        wall_us = self._node.env.time.wall_us
        began_us, histogram, metrics = self._totals()
        while True:
            # The wait is at least a second, as a timer may fire early, and rates over an instant mean little.
            await asyncio.sleep(1 + (-wall_us() - 1_000_000) % SAMPLE_US / 1e6)
            before = began_us, histogram, metrics
            began_us, histogram, metrics = self._totals()
            self._latency_totals.append(_latency_totals(metrics))
            durations = [now - then for now, then in zip(histogram, before[1], strict=True)]
            while durations and not durations[-1]:
                durations.pop()
            sample = Sample(
                round(wall_us() / SAMPLE_US) * SAMPLE_US,
                (began_us - before[0]) / 1e6,
                durations,
                *(float(metrics.get(name, 0) - before[2].get(name, 0)) for name in _COUNTERS),
                *(float(metrics.get(name, 0)) for name in _GAUGES),
            )
            oldest_us = sample.end_us - SAMPLES_MAX * SAMPLE_US
            self._samples = {one: kept for one, kept in self._samples.items() if kept[-1].end_us > oldest_us}
            keepers = (node.node, *self._copy_holders())
            await gather([node.member_calls.ask(one, _KEEP, (node.node, sample), bool) for one in keepers])

    def _copy_holders(self) -> list[NodeId]:
        """Choose the members that store copies of this node's samples: the next ones by id, preferably on other
        machines.
        """
        own = self._node.node
        machines = {one.node: machine_of_member(one) for one in reachable(self._node)}
        here = machines.pop(own, None)
        return sorted(machines, key=lambda one: (machines[one] == here, one < own, one))[:COPIES]
