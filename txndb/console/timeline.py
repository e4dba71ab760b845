"""Renders the timeline of a simulated run as a self-contained HTML file, with one horizontal lane per node.

This module matches each statement with its trace spans, and with the faults and elections that may have delayed it.
timeline.js draws the result.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Sequence
from statistics import median
from typing import Final

import msgspec

from txndb.console.markup import Html, asset, document, tag
from txndb.console.units import counted, duration
from txndb.txn.tracing import CALL, LOG_ROUND, STATEMENT, SYNC, Span, StatementTrace

CLUSTER: Final = 0
"""The timeline lane for events that concern no single node."""
SLOW_US_MIN: Final = 100_000
SLOW_FACTOR: Final = 10
"""A statement is slow if it takes this many times the run's median, and at least `SLOW_US_MIN`."""
_STEPS_MAX: Final = 40
_CAUSES_MAX: Final = 4
_NOTABLE_SHARE: Final = 0.15
_OUTSIDE: Final = "at the gateway, outside any finished request"
_NO_CAUSES: Final = ("phase", "action")
_LEGEND: Final = {
    "Statements": {"ok": "succeeded", "slow": "slow", "failed": "failed", "unanswered": "no answer"},
    "Faults": {
        "down": "down or paused",
        "starting": "starting or stopping",
        "network": "network",
        "disk": "disk",
        "clock": "clock",
        "other": "other",
    },
    "Events": {"election": "election, with the time without a leader", "action": "operator's action"},
    "Steps of the selected statement": {
        "call": "call",
        "wait": "wait",
        "round": "log round",
        "sync": "sync or work",
    },
}
_HELP: Final = "Click a statement to see its steps. Drag over the lanes to zoom in."


class Mark(msgspec.Struct):
    """A fault, an election or another event, drawn in the timeline row (`lane`) of a machine or of the whole cluster.

    For an instantaneous event, start and end are equal.
    """

    lane: int
    kind: str
    text: str
    start_us: int
    end_us: int
    range_id: int = 0


class Step(msgspec.Struct, frozen=True, array_like=True):
    lane: int
    kind: str
    label: str
    start_us: int
    end_us: int


class Statement(msgspec.Struct):
    """A SQL statement on the timeline, with the times and outcome that its client saw.

    `lane` is the number of its gateway's machine. `Timeline.explain` fills in the last four fields.
    """

    number: int
    lane: int
    text: str
    parameters: str
    start_us: int
    end_us: int = 0
    outcome: str = "unanswered"
    error: str = "the run ended"
    is_slow: bool = False
    steps: list[Step] = []
    waited_for: str = ""
    """A description of where the statement spent most of its time."""
    causes: list[int] = []
    """The faults and elections that may have delayed the statement or made it fail, as indexes into
    `Timeline.marks`.
    """


class Timeline:
    """The events of a simulator run. `lanes` maps the id of each node to the number of its machine."""

    def __init__(self) -> None:
        self.end_us = 0
        self.lanes: dict[int, int] = {}
        self.marks: list[Mark] = []
        self.statements: list[Statement] = []
        self.spans: list[Span] = []

    @property
    def slow_us(self) -> float:
        usual_us = median([one.end_us - one.start_us for one in self.statements] or [0])
        return max(SLOW_US_MIN, SLOW_FACTOR * usual_us)

    def explain(self) -> None:
        """Attach the longest trace spans to each statement, and the likely causes to each slow or unsuccessful
        statement.
        """
        spans = _SpanIndex(self.spans)
        slow_us = self.slow_us
        for one in self.statements:
            own = spans.of(one)
            longest = sorted(own, key=lambda span: span.start_us - span.end_us)[:_STEPS_MAX]
            one.steps = [
                Step(self.lanes[span.node], span.kind, span.label, span.start_us, span.end_us)
                for span in sorted(longest, key=lambda span: span.start_us)
            ]
            one.is_slow = one.end_us - one.start_us >= slow_us
            one.waited_for = self._waited_for(one, own) if one.is_slow else ""
            if one.is_slow or one.outcome != "ok":
                one.causes = self._causes(one, own)

    def _waited_for(self, statement: Statement, spans: Sequence[Span]) -> str:
        """Describe the two largest contributors to a statement's latency. The time of an RPC excludes the spans
        recorded on the node that served it.
        """
        totals: Counter[str] = Counter()
        served_us: Counter[object] = Counter()
        covered_us = statement.start_us
        last_range = 0
        for span in spans:
            if span.kind not in (CALL, SYNC):
                totals[f"{span.kind} on n{self.lanes[span.node]}, range {span.range_id}"] += (
                    span.end_us - span.start_us
                )
                served_us[span.call] += span.end_us - span.start_us
        for span in spans:
            if span.kind == CALL:
                rest_us = span.end_us - span.start_us - served_us[span.call]
                totals[f"waiting for an answer from range {span.range_id}"] += rest_us
            if span.kind != SYNC:
                is_retry = span.range_id == last_range
                what = f"pauses between requests to range {last_range}" if is_retry else _OUTSIDE
                totals[what] += max(0, span.start_us - covered_us)
                covered_us = max(covered_us, span.end_us)
                last_range = span.range_id
        totals[_OUTSIDE] += statement.end_us - covered_us
        whole_us = statement.end_us - statement.start_us
        parts = [(what, us) for what, us in totals.most_common(2) if us >= whole_us * _NOTABLE_SHARE]
        return (
            "; ".join(f"{what} ({duration(min(us, whole_us))})" for what, us in parts) or "many short steps"
        )

    def _causes(self, statement: Statement, spans: Sequence[Span]) -> list[int]:
        """Return the indexes in `marks` of up to four faults or elections that probably delayed or failed a statement.

        Downtime of the statement's gateway ranks first, and the other events rank by how long they overlap the
        statement. An election counts if it concerns a range that the statement used. A fault with a short overlap
        counts only if it hit a node that worked on the statement.
        """
        lanes = {statement.lane, *(self.lanes[span.node] for span in spans)}
        ranges = {span.range_id for span in spans}
        found = []
        for index, mark in enumerate(self.marks):
            overlap_us = min(mark.end_us, statement.end_us) - max(mark.start_us, statement.start_us)
            if overlap_us < 0 or mark.kind in _NO_CAUSES:
                continue
            is_gateway = mark.kind in ("down", "starting") and mark.lane == statement.lane
            is_long = overlap_us >= (statement.end_us - statement.start_us) * _NOTABLE_SHARE
            if mark.kind == "election":
                counts = mark.range_id in ranges or (is_long and not ranges)
            else:
                counts = is_long or mark.lane in lanes
            if counts:
                found.append((not is_gateway, -overlap_us, index))
        chosen = (index for *_, index in sorted(found)[:_CAUSES_MAX])
        return sorted(chosen, key=lambda index: self.marks[index].start_us)


class _SpanIndex:
    """Finds the spans of a statement without a pass over those of the whole run."""

    def __init__(self, spans: Sequence[Span]) -> None:
        self._by_owner: defaultdict[object, list[Span]] = defaultdict(list)
        self._syncs: defaultdict[int, list[Span]] = defaultdict(list)
        for span in sorted(spans, key=lambda one: one.start_us):
            if span.kind == SYNC:
                self._syncs[span.range_id].append(span)
            else:
                self._by_owner[span.statement or span.call].append(span)

    def of(self, statement: Statement) -> list[Span]:
        """Return a statement's spans, truncated at its end, because later work did not delay the client."""
        own = self._by_owner[statement.number]
        found = own + [
            span for call in {one.call: None for one in own if one.call} for span in self._by_owner[call]
        ]
        for range_id in {span.range_id for span in found if span.kind == LOG_ROUND}:
            syncs = self._syncs[range_id]
            first, end = (
                bisect_left(syncs, at_us, key=lambda one: one.start_us)
                for at_us in (statement.start_us, statement.end_us)
            )
            found += syncs[first:end]
        whole = Span(0, STATEMENT, "", 0, statement.start_us, statement.end_us, statement.number)
        return [
            msgspec.structs.replace(span, end_us=min(span.end_us, statement.end_us))
            for span in StatementTrace.of("", whole, found).spans[1:]
            if statement.start_us <= span.start_us <= statement.end_us
        ]


def _legend() -> Html:
    groups = [
        tag(
            "p", tag("b", title), [tag("span", tag("i", class_=f"key {k}"), text) for k, text in keys.items()]
        )
        for title, keys in _LEGEND.items()
    ]
    return tag("div", groups, id="legend")


def _summary(timeline: Timeline) -> str:
    outcomes = Counter(one.outcome for one in timeline.statements)
    slow = sum(one.is_slow for one in timeline.statements)
    elections = sum(mark.kind == "election" for mark in timeline.marks)
    return (
        f"{counted(len(timeline.statements), 'statement')} in {duration(timeline.end_us)} of virtual time: "
        f"{slow:,} slow ({duration(timeline.slow_us)} or more), {outcomes['failed']:,} failed, "
        f"{outcomes['unanswered']:,} without an answer. {counted(elections, 'election')}."
    )


def timeline_page(title: str, timeline: Timeline, story: Sequence[str], violation: str) -> str:
    """Return the HTML page of a run. `violation` is empty if the run passed."""
    timeline.explain()
    content = {"end_us": timeline.end_us, "marks": timeline.marks, "statements": timeline.statements}
    data = (
        msgspec.json.encode(content).decode().replace("<", "\\u003c")
    )  # No text can end the script element.
    buttons = {"earlier": "←", "later": "→", "in": "Zoom in", "out": "Zoom out", "all": "Whole run"}
    controls = [tag("button", text, id=name, aria_label=name) for name, text in buttons.items()]
    heads = tag(
        "tr",
        [
            tag("th", name)
            for name in ("start", "node", "duration", "statement", "most of the time", "meanwhile")
        ],
    )
    only = tag(
        "label", tag("input", type="checkbox", id="only", checked=""), " Only slow and unsuccessful ones"
    )
    main = tag(
        "main",
        tag("h1", title),
        tag("p", _summary(timeline), class_="quiet"),
        tag("pre", f"Violation: {violation}", class_="trouble") if violation else "",
        tag(
            "section",
            tag("div", controls, tag("span", _HELP, class_="quiet"), class_="controls"),
            tag(
                "svg",
                id="lanes",
                role="img",
                aria_label="A lane for each node. The table below has the statements.",
            ),
            _legend(),
        ),
        tag("section", id="selected", hidden=""),
        tag(
            "section",
            tag("div", tag("h2", "Statements in view, in order of time"), only, class_="controls"),
            tag("div", tag("table", tag("thead", heads), tag("tbody", id="listed")), class_="scroll"),
            tag("p", id="unlisted", class_="empty"),
        ),
        tag("section", tag("details", tag("summary", "Story"), tag("pre", "\n".join(story)))),
    )
    style = tag("style", Html(asset("console.css") + asset("timeline.css")))
    scripts = (
        tag("script", Html(data), type="application/json", id="run"),
        tag("script", Html(asset("timeline.js"))),
    )
    return document(title, style, main, scripts)
