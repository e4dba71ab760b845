"""The console's pages for statement statistics, plans and traces. They never show a statement's literal values."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final

import msgspec

from txndb.cluster.node import Node
from txndb.console.catalog import CatalogReader, name_of
from txndb.console.markup import Html, share_bar, table, tag
from txndb.console.peers import ask_all
from txndb.console.query import Query
from txndb.console.units import duration
from txndb.console.waterfall import SPANS_SHOWN, trace_drawing
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.activity import StatementCounts, StatementKey
from txndb.sql.explain.describe import PlanDescriber
from txndb.sql.explain.formats import Style, plan_lines
from txndb.sql.plan.physical import Plan
from txndb.sql.session.shared.redaction import for_log
from txndb.sql.session.shared.statement_stats import TRACES_MAX
from txndb.sql.types import DEFAULT_CONTEXT
from txndb.txn.gather import gather
from txndb.txn.tracing import StatementTrace

_COUNTS: Final = "console statements"
_PLANS: Final = "console plans"
_TRACES: Final = "console traces"
_STATEMENTS_PER_PAGE: Final = 25
_TRACES_PER_PAGE: Final = 3
_UNFOLDED_CHARACTERS_MAX: Final = 100


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    """The statistics of a statement of one role on one node."""

    key: StatementKey
    succeeded: StatementCounts
    failed: StatementCounts
    has_plan: bool


class _Statement:
    """The statistics of a statement of one database, over all roles and nodes."""

    def __init__(self, key: StatementKey) -> None:
        self.key = key
        self.counts = StatementCounts()
        self.failures = 0
        self.plans: list[tuple[int, NodeId, StatementKey]] = []
        """(call count, node, statement key) for each node and role that has a plan of the statement."""

    def add(self, node: NodeId, entry: _Entry) -> None:
        self.counts.add(entry.succeeded)
        self.counts.add(entry.failed)
        self.failures += entry.failed.calls
        if entry.has_plan:
            self.plans.append((entry.succeeded.calls, node, entry.key))


_ORDERS: Final[dict[str, Callable[[_Statement], float]]] = {
    "total time": lambda one: one.counts.total_us,
    "calls": lambda one: one.counts.calls,
    "failed": lambda one: one.failures,
    "rows": lambda one: one.counts.rows,
    "mean": lambda one: one.counts.total_us / one.counts.calls,
    "longest": lambda one: one.counts.longest_us,
}


def _plan_text(plan: Plan) -> str:
    lines = plan_lines(PlanDescriber(plan, DEFAULT_CONTEXT).tree(), Style(costs=False))
    return "\n".join(line.removesuffix(line.lstrip()) + for_log(line) for line in lines).replace(
        "  -> ", "  ->  "
    )


class StatementPages:
    """Renders the statement pages, and serves this node's statistics, plans and traces to other nodes."""

    def __init__(self, node: Node, reader: CatalogReader) -> None:
        self._node = node
        self._reader = reader
        self._statements = node.sql.services.statements
        node.member_calls.answer(_COUNTS, bool, self._on_counts)
        node.member_calls.answer(_PLANS, list[StatementKey], self._on_plans)
        node.member_calls.answer(_TRACES, bool, self._on_traces)

    async def _on_counts(self, _: bool) -> list[_Entry]:
        counted = self._statements.by_key.items()
        return [
            _Entry(key, one.succeeded, one.failed, one.plan is not None) for key, one in counted if one.calls
        ]

    async def _on_plans(self, keys: list[StatementKey]) -> list[str]:
        texts = []
        for key in keys:
            stats = self._statements.by_key.get(key)
            texts.append(_plan_text(stats.plan) if stats is not None and stats.plan is not None else "")
            await asyncio.sleep(0)
        return texts

    async def _on_traces(self, _: bool) -> list[tuple[StatementTrace, int]]:
        traces = self._statements.traces
        return [(StatementTrace(one.text, one.spans[:SPANS_SHOWN]), len(one.spans)) for one in traces]

    async def _plans(self, statements: Sequence[_Statement]) -> dict[StatementKey, tuple[NodeId, str]]:
        """Fetch each statement's latest plan from the node that has run it most often."""
        wanted: dict[NodeId, dict[StatementKey, StatementKey]] = {}
        for one in statements:
            if one.plans:
                _, node, key = max(one.plans)
                wanted.setdefault(node, {})[key] = one.key
        ask = self._node.member_calls.ask
        answers = await gather([ask(node, _PLANS, list(keys), list[str]) for node, keys in wanted.items()])
        return {
            key: (node, text)
            for (node, keys), texts in zip(wanted.items(), answers, strict=True)
            for key, text in zip(keys.values(), texts or (), strict=False)
            if text
        }

    async def statements(self, query: Query) -> object:
        catalog = await self._reader.catalog()
        answers = await ask_all(self._node, _COUNTS, True, list[_Entry])
        merged: dict[StatementKey, _Statement] = {}
        for node, entries in answers.by_node.items():
            for entry in entries:
                key = entry.key._replace(role_id=0)
                merged.setdefault(key, _Statement(key)).add(node, entry)
            await asyncio.sleep(0)
        ordered = sorted(merged.values(), key=_ORDERS[query.choice("sort", _ORDERS)], reverse=True)
        shown, pages = query.paginate(ordered, _STATEMENTS_PER_PAGE)
        plans = await self._plans(shown)
        total_us = sum(one.counts.total_us for one in ordered)
        rows = [
            (
                _with_plan(one.key, plans.get(one.key)),
                *(f"{number:,}" for number in (one.counts.calls, one.failures, one.counts.rows)),
                f"{one.counts.ranges / one.counts.commits:.1f}" if one.counts.commits else "–",
                *map(duration, (_ORDERS["mean"](one), one.counts.longest_us, one.counts.total_us)),
                share_bar(one.counts.total_us / (total_us or 1), "small"),
                name_of(catalog, one.key.database_id),
            )
            for one in shown
        ]
        heads = (
            "*statement",
            ">calls",
            ">failed",
            ">rows",
            ">ranges",
            ">mean",
            ">longest",
            ">total time",
            "",
            "database",
        )
        note = (
            "Since each node started, timed until the first rows. Ranges are the mean of those in which a statement "
            "committed writes. Open a statement to see its whole text and its plan."
        )
        title = f"Statements of all nodes ({len(ordered):,})"
        links = query.sort_links(_ORDERS)
        listing = table(title, heads, rows, "No statement has run yet.", note=note, links=links)
        return answers.notice("statements"), listing, pages

    async def traces(self, query: Query) -> object:
        answers = await ask_all(self._node, _TRACES, True, list[tuple[StatementTrace, int]])
        traces = [one for part in answers.by_node.values() for one in part]
        traces.sort(key=lambda one: -one[0].spans[0].start_us)
        shown, pages = query.paginate(traces[:TRACES_MAX], _TRACES_PER_PAGE)
        hint = tag(
            "p", "Run ", tag("code", "EXPLAIN (ANALYZE, TRACE) …"), " on any node to draw a statement."
        )
        return answers.notice("traces"), hint, [trace_drawing(*one) for one in shown], pages


def _with_plan(key: StatementKey, plan: tuple[NodeId, str] | None) -> Html:
    is_long = len(key.text) > _UNFOLDED_CHARACTERS_MAX or key.text.count("\n") > 1
    text = tag("code", key.text, class_="folded" if is_long else None)
    if plan is None and not is_long:
        return tag("div", text, class_="unplanned")
    summary = tag("summary", text, id=f"plan-{sha256(repr(key).encode()).hexdigest()[:12]}")
    if plan is None:
        return tag("details", summary)
    return tag("details", summary, tag("pre", plan[1]), tag("small", f"The latest plan on node {plan[0]}"))
