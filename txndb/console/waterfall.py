"""Draws the trace of one statement."""

from __future__ import annotations

from typing import Final

from txndb.console.markup import Html, table, tag
from txndb.console.units import duration
from txndb.txn.tracing import StatementTrace

SPANS_SHOWN: Final = 150


def trace_drawing(trace: StatementTrace, span_count: int) -> Html:
    """Draw a bar for each span, in order of time. `span_count` is the number of spans before any were cut off."""
    whole = trace.spans[0]
    rows = []
    for span in trace.spans[:SPANS_SHOWN]:
        first, last = trace.place(span)
        bar = tag(
            "rect", x=f"{first * 99.6:.2f}%", width=f"{(last - first) * 99.6 + 0.4:.2f}%", height="100%", rx=2
        )
        times = duration(span.start_us - whole.start_us), duration(span.end_us - span.start_us)
        rows.append(
            (span.node, span.label, *times, tag("svg", bar, class_=f"bar {span.kind}", aria_hidden="true"))
        )
    note = f"The first {SPANS_SHOWN} of {span_count:,} steps." if span_count > SPANS_SHOWN else ""
    return table(trace.text, (">node", "step", ">start", ">duration", "*time"), rows, note=note)
