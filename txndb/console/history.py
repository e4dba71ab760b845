"""Keeps a week of each node's metrics and statement statistics for the console, more coarsely for older times.

Every node samples its metrics at each multiple of five seconds on its clock, so that the samples of different nodes
cover the same interval and can be added. It also sends each sample to two other nodes. Its history therefore outlasts
its process, and the cluster's totals for the past do not shrink when it dies.

A sample holds a histogram of statement durations rather than percentiles, because only histograms can be added.

Statement statistics and plans stay on their node. They are collected once a minute, and the changed pages of all rings
(`txndb.console.rings`) are then saved, if the node has a data directory.
"""

from __future__ import annotations

import asyncio
import re
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, groupby, zip_longest
from operator import mul
from typing import Any, Final, NamedTuple

import msgspec

from txndb.cluster.machines import machine_of_member
from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import Call
from txndb.console.peers import members_of
from txndb.console.plans import PlanHistory
from txndb.console.rings import Files, Layout, Ring, RingSaver
from txndb.primitives.ids import NodeId
from txndb.sql.session.shared.redaction import fingerprint
from txndb.sql.session.shared.statement_stats import BOUNDS_US
from txndb.sql.session.shared.statement_usage import Workload

Metrics = Callable[[], dict[str, float]]
SAMPLE_US: Final = 5_000_000
_MINUTE_US: Final = 60_000_000
_HOUR_US: Final = 60 * _MINUTE_US
SAMPLE_LAYOUTS: Final = {
    SAMPLE_US: Layout(5 * _MINUTE_US, 14),
    5 * _MINUTE_US: Layout(5 * _HOUR_US, 6),
    _HOUR_US: Layout(60 * _HOUR_US, 4),
}
"""The rings of samples, by the interval of one sample. Besides their newest pages, they cover a little more than an
hour, a day and a week, because a chart ends at the last complete interval.
"""
WORKLOAD_LAYOUTS: Final = (Layout(5 * _MINUTE_US, 26), Layout(_HOUR_US, 50), Layout(6 * _HOUR_US, 30))
"""The rings of statement statistics, which cover two hours, two days and a week. A page is one `Workload`."""
_STATEMENTS_PER_PAGE_MAX: Final = 500
_STATEMENTS_PER_ANSWER_MAX: Final = 1000
_SAVE_EVERY_US: Final = _MINUTE_US
COPIES: Final = 2
_GRACE_US: Final = 1_000_000
"""A chart leaves out an interval that ended less than this long ago, as some nodes may not have sampled it yet."""
_RECENT_SAMPLES: Final = 60_000_000 // SAMPLE_US
_COUNTERS: Final = (
    "txndb_statements_failed_total",
    "txndb_elections_won_total",
    "process_cpu_seconds_total",
    "txndb_peer_sent_bytes_total",
)
_GAUGES: Final = ("process_resident_memory_bytes", "txndb_sql_connections", "txndb_leases")


class Sample(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node's metrics over the interval of `seconds` that ends at `end_us`. Memory, connections and leases are
    gauges, which are read every five seconds and averaged over the interval.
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


_KEEP: Final = Call("console sample", tuple[NodeId, Sample], bool)


class _SamplePage(msgspec.Struct):
    """The samples of a period, by node and by the end of their intervals."""

    samples: dict[NodeId, dict[int, Sample]] = {}


class Period(NamedTuple):
    """The time [start_us, end_us) in the ring of statement statistics whose pages cover `page_us`."""

    start_us: int
    end_us: int
    page_us: int

    @staticmethod
    def covering(start_us: int, end_us: int, now_us: int) -> Period:
        """Widen a time to whole pages of the finest ring that reaches back far enough."""
        reaching = (
            layout for layout in WORKLOAD_LAYOUTS if start_us >= now_us - (layout.slots - 1) * layout.page_us
        )
        page_us = next(reaching, WORKLOAD_LAYOUTS[-1]).page_us
        return Period(start_us // page_us * page_us, _round_up(end_us, page_us), page_us)


def _round_up(at_us: int, step_us: int) -> int:
    return -(-at_us // step_us) * step_us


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


def _combine(samples: Iterable[Sample], end_us: int) -> Sample:
    """Combine consecutive samples of one node. Counters and histograms are summed, and gauges are averaged."""
    _, seconds, durations, *columns = zip(*map(msgspec.structs.astuple, samples), strict=True)
    counters = columns[: len(_COUNTERS)]
    gauges = columns[len(_COUNTERS) :]
    values = (*map(sum, counters), *(sum(map(mul, column, seconds)) / sum(seconds) for column in gauges))
    return Sample(end_us, sum(seconds), add_histograms(durations), *values)


def resample(samples: Iterable[Sample], window: Window) -> list[Sample]:
    """Downsample one node's metrics to at most one sample per chart interval of `window`."""
    groups = groupby(samples, lambda sample: _round_up(sample.end_us, window.step_us))
    return [_combine(group, end_us) for end_us, group in groups if end_us in window.ends_us]


def _comparable(text: str) -> str:
    """Return a statement's text without what a search ignores: its case, and the signs and numbers of parameters."""
    return re.sub(r"-?\$[0-9]+", "$", text.casefold())


def _latency_totals(metrics: dict[str, float]) -> tuple[float, float]:
    return metrics.get("txndb_statement_seconds_total", 0), metrics.get("txndb_commit_wait_seconds_total", 0)


class History:
    """Samples this node's metrics and statements, and stores them with the samples that other nodes send as backups.

    Without `files`, the history lasts only as long as the process.
    """

    def __init__(self, node: Node, metrics: Metrics, files: Files | None) -> None:
        self._node = node
        self._metrics = metrics
        self._statements = node.sql.services.statements
        self._sample_rings = {
            step_us: Ring(f"charts-{step_us // 10**6}s", layout, _SamplePage, self._drop_copy)
            for step_us, layout in SAMPLE_LAYOUTS.items()
        }
        self._workload_rings = {
            layout.page_us: Ring(
                f"statements-{layout.page_us // 10**6}s",
                layout,
                Workload,
                lambda page: page.trim(len(page) * 2 // 3),
            )
            for layout in WORKLOAD_LAYOUTS
        }
        self.plans = PlanHistory(self._statements)
        self.latest_sample: Sample | None = None
        rings: list[Ring[Any]] = [
            *self._sample_rings.values(),
            *self._workload_rings.values(),
            self.plans.ring,
        ]
        self._saver = None if files is None else RingSaver(rings, files, self._statements.log)
        self._loaded = asyncio.Event()
        self._latency_totals: deque[tuple[float, float]] = deque([(0.0, 0.0)], maxlen=_RECENT_SAMPLES)
        """The seconds spent in statements, and in commit wait, as of each of the last minute's samples."""
        node.member_calls.answer(_KEEP, self._keep)
        node.spawn(self._record(), "console history")

    async def read(self, window: Window) -> dict[NodeId, list[Sample]]:
        """Return the kept samples of each node, combined into the steps of the window."""
        step_us = max(
            (step_us for step_us in SAMPLE_LAYOUTS if window.step_us % step_us == 0), default=SAMPLE_US
        )
        by_node: dict[NodeId, list[Sample]] = {}
        for page in self._sample_rings[step_us].pages(
            window.end_us - window.steps * window.step_us, window.end_us
        ):
            for node, samples in page.samples.items():
                by_node.setdefault(node, []).extend(samples[end_us] for end_us in sorted(samples))
            await asyncio.sleep(0)
        for node, node_samples in by_node.items():
            by_node[node] = resample(node_samples, window)
            await asyncio.sleep(0)
        return by_node

    async def read_workload(self, period: Period, search: str) -> Workload:
        """Return this node's lock waits in a period, and its statements whose texts contain `search` in any case.

        A constant in `search` matches any parameter.
        """
        await self._loaded.wait()
        self._collect_statements(self._node.env.time.wall_us())
        wanted = [_comparable(search)]
        if (without_constants := _comparable(fingerprint(search))).strip("$"):
            wanted.append(without_constants)
        total = Workload()
        ring = self._workload_rings.get(period.page_us)
        for page in () if ring is None else ring.pages(period.start_us, period.end_us):
            matching = {
                key: usage
                for key, usage in page.usages.items()
                if not search or any(map(_comparable(usage.key.text).__contains__, wanted))
            }
            total.add(Workload(matching, page.lock_waits_us, page.omitted_calls))
            total.trim(_STATEMENTS_PER_ANSWER_MAX)
            await asyncio.sleep(0)
        return total

    async def save(self) -> None:
        """Save everything up to the present, because the node is about to stop."""
        if self._saver is not None:
            await self._loaded.wait()
            self._collect_statements(self._node.env.time.wall_us())
            await self._save_with_plans()

    async def _save_with_plans(self) -> None:
        await self.plans.collect(self._node.env.time.wall_us())
        if self._saver is not None:
            await self._saver.save()

    def _collect_statements(self, at_us: int) -> None:
        if workload := self._statements.take_workload():
            for ring in self._workload_rings.values():
                page = ring.page_to_change(at_us)
                page.add(workload)
                page.trim(_STATEMENTS_PER_PAGE_MAX)

    def _drop_copy(self, page: _SamplePage) -> None:
        """Shrink a page by the samples of one node, which is this node only if no other is left."""
        del page.samples[max(page.samples, key=lambda node: (node != self._node.node, node))]

    def commit_wait_share(self, metrics: dict[str, float]) -> float | None:
        """Return the share of commit wait in the last minute's statement latency, or None without statements."""
        statement_s, waited_s = _latency_totals(metrics)
        earlier_statement_s, earlier_waited_s = self._latency_totals[0]
        if statement_s <= earlier_statement_s:
            return None
        return min(1.0, (waited_s - earlier_waited_s) / (statement_s - earlier_statement_s))

    async def _keep(self, news: tuple[NodeId, Sample]) -> bool:
        node, sample = news
        if not self._loaded.is_set() or abs(sample.end_us - self._node.env.time.wall_us()) > _MINUTE_US:
            return False  # A sample from a wrong clock would replace a page of another time.
        self.add_sample(node, sample)
        return True

    def add_sample(self, node: NodeId, sample: Sample) -> None:
        """Add a node's sample to the interval that contains it in each ring."""
        for step_us, ring in self._sample_rings.items():
            end_us = _round_up(sample.end_us, step_us)
            samples = ring.page_to_change(end_us - 1).samples.setdefault(node, {})
            samples[end_us] = _combine((samples[end_us], sample) if end_us in samples else (sample,), end_us)

    def _totals(self) -> tuple[int, list[int], dict[str, float]]:
        node = self._node
        return node.env.time.monotonic_us(), node.sql.services.statements.durations[:], self._metrics()

    async def _record(self) -> None:
        node = self._node
        wall_us = self._node.env.time.wall_us
        began_us, histogram, metrics = self._totals()
        if self._saver is not None:
            await self._saver.load()
        self._loaded.set()
        saved_us = wall_us()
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
            self.latest_sample = sample
            if sample.end_us // _SAVE_EVERY_US != saved_us // _SAVE_EVERY_US:
                saved_us = sample.end_us
                self._collect_statements(sample.end_us - 1)
                if self._saver is None or not self._saver.is_saving:
                    node.spawn(self._save_with_plans(), "saving of the console history")
            keepers = (node.node, *self._copy_holders())
            await node.member_calls.ask_all(_KEEP, (node.node, sample), keepers)

    def _copy_holders(self) -> list[NodeId]:
        """Choose the members that store copies of this node's samples: the next ones by id, preferably on other
        machines.
        """
        own = self._node.node
        present = self._node.present_nodes()
        machines = {one.node: machine_of_member(one) for one in members_of(self._node) if one.node in present}
        here = machines.pop(own, None)
        return sorted(machines, key=lambda one: (machines[one] == here, one < own, one))[:COPIES]
