"""The console's pages. They use the node's local state, so that they work while the cluster is unavailable."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final, TypeVar

from txndb.cluster.columnar.copies import CopyReport
from txndb.cluster.node import Node
from txndb.console.drawings import chart, trace_drawing
from txndb.console.history import SAMPLES, Sample, collect_samples
from txndb.console.markup import Html, document, duration, table, tag
from txndb.encoding.keys import TABLES
from txndb.errors import TxndbError
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.sql.catalog.activity import StatementKey
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, read_version
from txndb.sql.ddl.spans import key_text
from txndb.sql.explain.describe import PlanDescriber
from txndb.sql.explain.formats import Style, plan_lines
from txndb.sql.session.redaction import for_log
from txndb.sql.session.statement_stats import StatementStats
from txndb.sql.types import DEFAULT_CONTEXT

T = TypeVar("T")
PAGES: Final = ("overview", "ranges", "sessions", "statements", "traces", "jobs", "copies", "logs")
ROWS: Final = 100
_TOP: Final = 15
_CATALOG_TIMEOUT_S: Final = 0.5


def path_of(page: str) -> str:
    return "/" if page == PAGES[0] else f"/{page}"


def _state(text: str, kind: str) -> Html:
    return tag("span", text, class_=f"state {kind}")


def _paginate(items: Sequence[T], number: int, size: int = ROWS) -> tuple[Sequence[T], Html]:
    """Return the items of page `number`, and the links to the previous and next pages."""
    last = max(1, -(-len(items) // size))
    number = min(max(number, 1), last)
    others = (("previous", number - 1), ("next", number + 1))
    links = [tag("a", word, href=f"?page={to}", id=word) for word, to in others if 1 <= to <= last]
    shown = tag("nav", f"page {number} of {last}", links, aria_label="pages") if links else Html()
    return items[(number - 1) * size : number * size], shown


class Console:
    """The web console of a node. `log` holds the node's most recent log lines."""

    def __init__(self, node: Node, log: Iterable[str]) -> None:
        self._node = node
        self._log = log
        self._samples: deque[Sample] = deque(maxlen=SAMPLES)
        self._catalog = Catalog(0, ())
        node.spawn(collect_samples(node, self._samples), "console")

    async def page(self, name: str, number: int) -> str:
        """Render one of `PAGES`."""
        node, why = self._node, self._node.health.why_not_serving()
        links = [
            tag("a", p.title(), href=path_of(p), aria_current="page" if p == name else None) for p in PAGES
        ]
        live = tag("label", tag("input", type="checkbox", id="live", checked=""), " Live")
        header = tag("header", tag("b", "txndb"), tag("nav", links, aria_label="console"), live)
        state = _state(f"not serving: {why}", "bad") if why else _state("serving", "good")
        main = tag(
            "main",
            tag("h1", f"{name.title()} ", tag("small", f"from node {node.node} ", class_="quiet"), state),
            [tag("p", trouble, class_="trouble") for trouble in node.health.troubles.values()],
            await getattr(self, f"_{name}")(number),
        )
        head = tag("link", rel="stylesheet", href="/console.css"), tag("script", src="/console.js", defer="")
        silent = tag(
            "p",
            "The node does not answer: this is old.",
            id="silent",
            class_="trouble",
            role="alert",
            hidden="",
        )
        return document(f"{name.title()} · txndb node {node.node}", head, header, silent, main)

    async def _names(self) -> Catalog:
        """Return the current catalog, or the last one loaded if it cannot be read now."""
        with suppress(TxndbError, TimeoutError):
            async with asyncio.timeout(_CATALOG_TIMEOUT_S):
                now = self._node.snapshot()
                if (version := await read_version(now)) != self._catalog.version:
                    self._catalog = await load_catalog(now, version)
        return self._catalog

    def _leader(self, one: RangeDescriptor) -> int:
        """Return the node that leads a range, or 0 if there is none or this node does not know it."""
        slot = self._node.store.slots.get(one.range_id)
        return node_of(slot.replica.leader) if slot is not None else 0

    async def _overview(self, number: int) -> object:
        node, samples = self._node, self._samples
        rate, median, p99, won, lost = zip(*samples or [Sample(0, 0, 0, 0, 0)], strict=True)
        charts = (
            chart("Throughput", {"statements/s": rate}, len(samples)),
            chart("Latency", {"ms median": median, "ms p99": p99}, len(samples)),
            chart("Elections", {"won": won, "leases lost": lost}, len(samples)),
        )
        ranges, present = node.cache.descriptors(), node.health.present()
        replicas, leads = (
            Counter(n for one in ranges for n in one.nodes()),
            Counter(map(self._leader, ranges)),
        )
        nodes = [
            (
                m.node,
                _state("up", "good") if m.node in present else _state("away", "bad"),
                m.address,
                m.locality,
                replicas[m.node],
                leads[m.node],
                m.binary_version,
            )
            for m in node.all_members()
        ]
        free, bound = f"{node.store.free_bytes / 2**30:,.1f} GB", duration(node.clock.error_bound_us)
        here = len(node.sql.services.sessions.here), len(node.transactions), free, bound, node.version.in_use
        return (
            tag("div", charts, class_="charts"),
            table(
                "Nodes", (">node", "state", "address", "locality", ">replicas", ">leads", ">version"), nodes
            ),
            table(
                "This node",
                (">sessions", ">transactions", ">free disk", ">clock bound", ">cluster version"),
                [here],
            ),
        )

    def _lease(self, one: RangeDescriptor) -> tuple[object, ...]:
        """Return a range's lease state, Raft term and applied index on this node."""
        slot = self._node.store.slots.get(one.range_id)
        if slot is None or slot.replica.state is None:
            return "no replica here", "", ""
        raft = slot.replica.raft
        here = (
            slot.replica.leaseholder is not None and raft.lease_until_us > self._node.env.time.monotonic_us()
        )
        elsewhere = "at the leader" if self._leader(one) not in (0, self._node.node) else "none"
        return (
            "asleep" if raft.quiesced else "here" if here else elsewhere,
            raft.term,
            slot.replica.state.applied_index,
        )

    async def _ranges(self, number: int) -> object:
        catalog, health = await self._names(), self._node.health
        stopped, short = ({one.range_id for one in some} for some in health.ranges())
        ranges = sorted(
            self._node.cache.descriptors(), key=lambda r: (r.range_id not in stopped, r.range_id not in short)
        )
        (shown, links), present, rows = _paginate(ranges, number), health.present(), []
        for one in shown:
            start = (
                "the catalog"
                if one.start < TABLES
                else tag("code", (key_text(catalog, one.start) or "")[:200])
            )
            state = (
                ("no quorum", "bad")
                if one.range_id in stopped
                else ("short", "bad")
                if one.range_id in short
                else ("whole", "good")
            )
            replicas = ", ".join(str(n) if n in present else f"{n} (away)" for n in sorted(one.nodes()))
            rows.append(
                (one.range_id, start, _state(*state), replicas, self._leader(one) or "", *self._lease(one))
            )
        heads = ">range", "begins at", "state", "replicas", ">leader", "lease", ">term", ">applied"
        return links, table(f"Ranges: {len(ranges):,}", heads, rows)

    async def _sessions(self, number: int) -> object:
        survey = await self._node.sql.services.sessions.survey()
        now_us, by_pid = self._node.env.time.wall_us(), {one.process_id: one for one in survey.sessions}
        waits = [
            (
                pid,
                tag("code", by_pid[pid].query),
                duration(now_us - by_pid[pid].query_us),
                other,
                by_pid[other].state,
            )
            for pid, other in [(pid, other) for pid, others in survey.blocking().items() for other in others][
                :ROWS
            ]
        ]
        shown, links = _paginate(
            sorted(survey.sessions, key=lambda one: one.transaction_us or now_us), number
        )
        rows = [
            (
                one.process_id,
                f"{one.user}@{one.database}",
                one.application,
                one.state,
                duration(now_us - one.transaction_us) if one.transaction_us else "",
                tag("code", one.query),
            )
            for one in shown
        ]
        heads = ">pid", "user", "application", "state", ">transaction", "last statement"
        return (
            table(
                "Who waits for whom",
                (">pid", "statement", ">since", ">waits for", "which is"),
                waits,
                "Nobody waits.",
            ),
            links,
            table("Sessions of all nodes, the oldest transaction first", heads, rows),
        )

    async def _statements(self, number: int) -> object:
        counted = self._node.sql.services.statements.by_key.items()
        heads = "statement, with its plan", ">calls", ">failed", ">mean", ">longest", ">total"
        slowest = sorted(counted, key=lambda one: -one[1].longest_us)
        frequent = sorted(counted, key=lambda one: -one[1].calls)
        return [
            table(title, heads, [_statement_row(title, *one) for one in order[:_TOP]])
            for title, order in (("Slowest", slowest), ("Most frequent", frequent))
        ]

    async def _traces(self, number: int) -> object:
        shown, links = _paginate(list(reversed(self._node.sql.services.statements.traces)), number, 3)
        hint = tag(
            "p", "Run ", tag("code", "EXPLAIN (ANALYZE, TRACE) …"), " at this node to draw a statement."
        )
        return hint, links, list(map(trace_drawing, shown))

    async def _jobs(self, number: int) -> object:
        rows = []
        for one in (await self._node.sql.services.sessions.survey()).sessions:
            if job := one.copying or one.progress:
                done = (
                    f"{one.copying.bytes_done / 2**20:,.1f} MB"
                    if one.copying
                    else f"{one.progress and one.progress.rows_done:,} rows"
                )
                since = duration(self._node.env.time.wall_us() - one.query_us)
                rows.append((one.process_id, tag("code", one.query), job.phase, done, since))
        heads = ">pid", "statement", "phase", ">done", ">since"
        return table("Backups, restores and concurrent indexes", heads, rows, "None is running.")

    async def _copies(self, number: int) -> object:
        catalog, columnar = await self._names(), self._node.sql.columnar
        reports = sorted(await columnar.reports(), key=lambda one: (one.table_id, one.node))
        shown, links = _paginate(reports, number)
        heads = "table", ">node", "state", "progress", ">versions", ">pending", ">size", "why it was dropped"
        obstacle = columnar.obstacle()
        nothing = f"This node keeps none: {obstacle}." if obstacle else "No query has asked for one."
        return links, table(
            "Columnar copies of all nodes", heads, [_copy_row(catalog, one) for one in shown], nothing
        )

    async def _logs(self, number: int) -> object:
        shown, links = _paginate(list(self._log)[::-1], number)
        return links, table("The newest first", ("time", "message"), [line.split(" ", 1) for line in shown])


def _copy_row(catalog: Catalog, copy: CopyReport) -> tuple[object, ...]:
    found = catalog.by_id(copy.table_id)
    name = tag("code", found.name if isinstance(found, TableDesc) else copy.table_id)
    state = _state(copy.state, {"ready": "good", "dropped": "bad"}.get(copy.state, "quiet"))
    if copy.size_bytes is None:
        return name, copy.node, state, "", "", "", "", copy.detail or ""
    progress = tag("label", tag("progress", value=copy.progress), f" {copy.progress:.0%}")
    sizes = f"{copy.versions:,}", f"{copy.pending_versions:,}", f"{copy.size_bytes / 2**20:,.1f} MB"
    return name, copy.node, state, progress, *sizes, ""


def _statement_row(title: str, key: StatementKey, tally: StatementStats) -> tuple[object, ...]:
    shown = tag("code", key.text)
    if tally.plan is not None:
        name = sha256(f"{title} {key}".encode()).hexdigest()[:12]
        plan = plan_lines(PlanDescriber(tally.plan, DEFAULT_CONTEXT).tree(), Style(costs=False))
        lines = (line.removesuffix(line.lstrip()) + for_log(line) for line in plan)
        shown = tag("details", tag("summary", shown, id=name), tag("pre", "\n".join(lines)))
    times = map(duration, (tally.total_us / tally.calls, tally.longest_us, tally.total_us))
    return shown, f"{tally.calls:,}", f"{tally.failed.calls:,}", *times
