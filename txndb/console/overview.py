"""The overview: the state of the cluster and of each node, and charts of up to a week."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from txndb.cluster.node import Node
from txndb.cluster.placement.allocator import NodeView
from txndb.cluster.policy import DecommissionStage
from txndb.cluster.wire.member_calls import Call
from txndb.console.charts import COLORS, Line, chart
from txndb.console.history import History, Metrics, Sample, Window, add_histograms, percentile_us
from txndb.console.markup import Html, state, table, tag
from txndb.console.query import Query
from txndb.console.units import BYTES, MICROSECONDS, Units, age, counted, duration, figure, size
from txndb.primitives.ids import NodeId

_WINDOWS: Final = {
    "5m": ("5 min", 300, 5),
    "15m": ("15 min", 900, 10),
    "1h": ("1 hour", 3600, 30),
    "6h": ("6 hours", 6 * 3600, 300),
    "1d": ("1 day", 24 * 3600, 600),
    "7d": ("1 week", 7 * 24 * 3600, 3600),
}
"""The chart windows, each as (label, length in seconds, step in seconds)."""
_VIEWS: Final = {"cluster": "Cluster", "node": "By node"}
_STATES: Final = {
    "dead": "bad",
    "silent": "bad",
    "not serving": "bad",
    "slow": "warning",
    "decommissioning": "warning",
    "draining": "warning",
    "drained": "warning",
    "live": "good",
    "decommissioned": "quiet",
}
Steps = dict[int, Sample]
"""One node's metrics for a chart: maps the end time of each chart interval to the node's sample for that interval."""


class NodeReport(msgspec.Struct, frozen=True):
    """A node's report of its own state, with the samples that it stores for itself and other nodes."""

    samples: dict[NodeId, list[Sample]]
    uptime_us: int
    is_stopping: bool
    why_not_serving: str
    connections: int
    memory_bytes: int
    free_bytes: int
    led_bytes: int
    """The total size of the ranges that the node leads."""
    clock_error_us: int | None = None
    """The error that the node's commits wait for, or None from a release that does not report it."""
    clock_source: str = ""
    commit_wait_share: float | None = None
    warnings: list[str] = []
    latest_sample: Sample | None = None


_REPORT: Final = Call("console overview", Window, NodeReport)


class _Figure(NamedTuple):
    """The definition of a chart on the overview page.

    `value` computes one point from the samples that one or more nodes took in the same interval.
    """

    title: str
    units: Units
    value: Callable[[Sequence[Sample]], float | None]
    is_count: bool = False


def _rate(amount: Callable[[Sample], float]) -> Callable[[Sequence[Sample]], float]:
    """A node that ran for only a part of an interval adds only that part, because others took over its work."""
    return lambda samples: sum(map(amount, samples)) / max(one.seconds for one in samples)


def _level(gauge: Callable[[Sample], float]) -> Callable[[Sequence[Sample]], float]:
    """Return the mean of a gauge's sum over the nodes, as a whole number."""
    mean = _rate(lambda one: gauge(one) * one.seconds)
    return lambda samples: round(mean(samples))


def _latency(share: float) -> Callable[[Sequence[Sample]], float | None]:
    return lambda samples: percentile_us(add_histograms(one.durations for one in samples), share)


_PER_SECOND: Final = (("per second", 1),)
_NUMBER: Final = (("", 1),)
_STATEMENT_RATE: Final = _rate(lambda one: sum(one.durations))
_CPU_SHARE: Final = _rate(lambda one: one.cpu_seconds)
_SQL_FIGURES: Final = (
    _Figure("Statements", _PER_SECOND, _STATEMENT_RATE),
    _Figure("Latency, median", MICROSECONDS, _latency(0.5)),
    _Figure("Latency, 99th percentile", MICROSECONDS, _latency(0.99)),
)
_OTHER_FIGURES: Final = (
    _Figure("Failed statements", _PER_SECOND, _rate(lambda one: one.failed)),
    _Figure("Leases", _NUMBER, _level(lambda one: one.leases), True),
    _Figure("Elections won", _NUMBER, lambda samples: sum(one.elections for one in samples), True),
    _Figure("CPU", (("% of a core", 0.01),), _CPU_SHARE),
    _Figure("Memory", BYTES, _level(lambda one: one.memory_bytes)),
    _Figure(
        "Traffic between nodes",
        tuple((f"{name}/s", scale) for name, scale in BYTES),
        _rate(lambda one: one.sent_bytes),
    ),
)


class Overview:
    """Renders the console's overview page, and reports this node's state and metrics when another node renders it."""

    def __init__(self, node: Node, metrics: Metrics, history: History) -> None:
        self._node = node
        self._metrics = metrics
        self._history = history
        self._started_us = node.env.time.monotonic_us()
        node.member_calls.answer(_REPORT, self._report)

    async def _report(self, window: Window) -> NodeReport:
        node = self._node
        metrics = self._metrics()
        why = self._node.health.why_not_serving()
        return NodeReport(
            samples=await self._history.read(window),
            uptime_us=node.env.time.monotonic_us() - self._started_us,
            is_stopping=node.placement.store_pool.stopping or not (why or metrics.get("txndb_serving", 1)),
            why_not_serving=why,
            latest_sample=self._history.latest_sample,
            warnings=node.health.warnings(),
            connections=int(metrics.get("txndb_sql_connections", 0)),
            memory_bytes=int(metrics.get("process_resident_memory_bytes", 0)),
            free_bytes=node.store.capacity.free_bytes,
            led_bytes=node.placement.store_pool.tally.update(node.store).led_bytes,
            clock_error_us=node.clock.own_error_us(),
            clock_source=node.env.time.error_source().value,
            commit_wait_share=self._history.commit_wait_share(metrics),
        )

    async def page(self, query: Query) -> object:
        node = self._node
        _, length_s, step_s = _WINDOWS[query.choice("window", _WINDOWS)]
        window = Window.before(node.env.time.wall_us(), length_s * 10**6, step_s * 10**6)
        reports = await node.member_calls.ask_all(_REPORT, window)
        history = _merge(reports)
        by_node = query.choice("by", _VIEWS) == "node"
        views = node.placement.store_pool.views()
        states = {one: self._states(view, reports.get(one)) for one, view in views.items()}
        limit = f"The {COLORS} nodes with the highest values. " if by_node and len(history) > COLORS else ""
        step = f"{step_s} s" if step_s < 60 else f"{step_s // 60} min"
        controls = (
            query.switch("by", _VIEWS, "lines"),
            query.switch("window", {key: window[0] for key, window in _WINDOWS.items()}, "time"),
            tag("span", f"{limit}One point every {step}. Times are UTC.", class_="quiet"),
        )
        return (
            tag("div", self._tiles(states, reports), class_="tiles"),
            tag("div", controls, class_="controls"),
            await _charts(_SQL_FIGURES, history, window, by_node=by_node),
            self._nodes(views, states, reports),
            await _charts(_OTHER_FIGURES, history, window, by_node=by_node),
        )

    def _states(self, view: NodeView, report: NodeReport | None) -> list[str]:
        """Return the keys of `_STATES` that describe a node. A dead node may also be decommissioning."""
        policy = self._node.policy
        member = next((one for one in self._node.all_members() if one.node == view.node), None)
        if member is None or policy.stage(view.node) >= DecommissionStage.REFUSED:
            return ["decommissioned"]
        # The tile of the ranges judges by the same nodes, so that the two never contradict each other.
        found = ["dead"] if view.dead else [] if view.node in self._node.health.present() else ["silent"]
        if self._node.health.is_slow(view.node):
            found.append("slow")
        if report is not None and report.why_not_serving:
            found.append("not serving")
        if view.leaving:
            found.append("decommissioning")
        elif report is not None and report.is_stopping:
            found.append("draining")
        elif policy.drained.get(view.node) == member.incarnation:
            found.append("draining" if view.leases and view.live else "drained")
        return found or ["live"]

    def _tiles(self, states: Mapping[NodeId, list[str]], reports: Mapping[NodeId, NodeReport]) -> list[Html]:
        node = self._node
        members = [found for found in states.values() if found != ["decommissioned"]]
        counts = Counter(name for found in members for name in found)
        others = [state(f"{counts[s]} {s}", kind) for s, kind in _STATES.items() if counts[s] and s != "live"]
        answering = len(members) - counts["dead"] - counts["silent"]
        ranges = node.health.ranges()
        stopped = ranges.without_quorum
        lacking = len(ranges.under_replicated) - sum(start in ranges.under_replicated for start in stopped)
        problems = [state(f"{len(stopped):,} without a quorum", "bad")] * bool(stopped)
        problems += [state(f"{lacking:,} under-replicated", "warning")] * bool(lacking)
        led_bytes = sum(one.led_bytes for one in reports.values())
        at_least = "≥ " if stopped else ""
        connections = sum(one.connections for one in reports.values())
        gateways = sum(report.connections > 0 for report in reports.values())
        versions = f"Cluster version {node.version.in_use}, clock bound {duration(node.clock.error_bound_us)}"
        return [
            _tile("Nodes up", f"{answering} of {len(members)}", others or versions),
            _tile("Ranges", f"{len(ranges):,}", problems or "All fully replicated"),
            _tile("Data", at_least + size(led_bytes), "One replica, with old versions"),
            _tile("SQL connections", f"{connections:,}", f"On {gateways} of {counted(len(members), 'node')}"),
        ]

    def _nodes(
        self,
        views: Mapping[NodeId, NodeView],
        states: Mapping[NodeId, list[str]],
        reports: Mapping[NodeId, NodeReport],
    ) -> Html:
        node = self._node
        rows = []
        members = {one.node: one for one in node.all_members()}
        ranges = node.health.ranges()
        for one in sorted(views, key=lambda one: (states[one] == ["decommissioned"], one)):
            view = views[one]
            member = members.get(one)
            report = reports.get(one)
            labels: list[object] = [(state(name, _STATES[name]), " ") for name in states[one]]
            if report is not None and report.why_not_serving:
                labels.append(tag("small", report.why_not_serving))
            elif report is not None and report.warnings:
                labels.append(tag("small", "; ".join(report.warnings)))
            elif member is not None and not view.live and (us := node.placement.store_pool.silent_us(one)):
                labels.append(tag("small", f"{'silent ' * view.dead}for {age(us)}"))
            where = (member.address, " ", tag("small", member.locality)) if member else "–"
            held = f"{ranges.count_on({one}):,}", f"{view.leases:,}" if view.live else "–"
            load = ("–", "–")
            if report is not None and (sample := report.latest_sample) is not None:
                load = figure(_STATEMENT_RATE([sample])), f"{_CPU_SHARE([sample]):.0%}"
            own = ("–", "–", "–")
            if report is not None:
                own = size(report.memory_bytes), size(report.free_bytes), age(report.uptime_us)
            version = member.binary_version if member else "–"
            rows.append((one, labels, where, *held, *load, *own, *_clock_cells(report), version))
        heads = ">node", "state", "address", ">replicas", ">leases", ">statements/s", ">CPU", ">memory"
        return table(
            "Nodes", (*heads, ">free disk", ">uptime", ">clock error", ">commit wait", ">version"), rows
        )


def _clock_cells(report: NodeReport | None) -> tuple[object, str]:
    """Return a node's clock error with its source, and the share of its statements' latency that is commit wait."""
    if report is None or report.clock_error_us is None:
        return "–", "–"
    error = duration(report.clock_error_us), " ", tag("small", report.clock_source)
    return error, "–" if report.commit_wait_share is None else f"{report.commit_wait_share:.0%}"


def _tile(title: str, value: str, detail: object) -> Html:
    return tag("section", tag("h2", title), tag("b", value), tag("p", detail))


def _merge(reports: Mapping[NodeId, NodeReport]) -> dict[NodeId, Steps]:
    """Combine the metric histories that all nodes reported into one history per node.

    Each node's samples are stored on several nodes. For each chart interval, this keeps the copy that covers the most
    seconds.
    """
    merged: dict[NodeId, Steps] = {}
    for report in reports.values():
        for node, samples in report.samples.items():
            for sample in samples:
                steps = merged.setdefault(node, {})
                if sample.end_us not in steps or sample.seconds > steps[sample.end_us].seconds:
                    steps[sample.end_us] = sample
    return dict(sorted(merged.items()))


def _values(shown: _Figure, nodes: Sequence[Steps], window: Window) -> list[float | None]:
    by_step = ([steps[end_us] for steps in nodes if end_us in steps] for end_us in window.ends_us)
    return [shown.value(samples) if samples else None for samples in by_step]


async def _charts(
    figures: Sequence[_Figure], history: Mapping[NodeId, Steps], window: Window, *, by_node: bool
) -> Html:
    """Draw the charts, yielding to the event loop after each data series."""
    charts = []
    groups = {f"node {node}": [steps] for node, steps in history.items() if by_node}
    for shown in figures:
        series = {}
        for name, nodes in (groups or {"all nodes": list(history.values())}).items():
            series[name] = _values(shown, nodes, window)
            await asyncio.sleep(0)
        highest = sorted(series, key=lambda name: -max(value or 0 for value in series[name]))[:COLORS]
        names = [name for name in series if name in highest]
        lines = [Line(name, color, series[name]) for color, name in enumerate(names)]
        charts.append(chart(shown.title, shown.units, lines, window, is_count=shown.is_count))
    return tag("div", charts, class_="charts")
