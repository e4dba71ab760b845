"""Charts and traces, as SVG."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from txndb.console.markup import Html, asset, document, duration, table, tag
from txndb.txn.tracing import StatementTrace

_SPANS_SHOWN: Final = 150


def chart(title: str, lines: Mapping[str, Sequence[float]], seconds: int) -> Html:
    """Draw a chart of one or two series, with zero at the bottom and the present at the right."""
    top = max((value for values in lines.values() for value in values), default=0)
    drawn, legend = [], []
    for (name, values), kind in zip(lines.items(), ("first", "second"), strict=False):
        step = 300 / max(1, len(values) - 1)
        points = " ".join(
            f"{at * step:.1f},{78 - 74 * value / (top or 1):.1f}" for at, value in enumerate(values)
        )
        drawn.append(tag("polyline", points=points, class_=kind))
        legend.append(tag("span", tag("b", _figure(values[-1] if values else 0)), f" {name} ", class_=kind))
    extent = f"last {seconds} s, highest {_figure(top)}"
    picture = tag(
        "svg",
        drawn,
        viewBox="0 0 300 80",
        preserveAspectRatio="none",
        role="img",
        aria_label=f"{title}, {extent}",
    )
    return tag("section", tag("h2", title), legend, picture, tag("small", extent, class_="quiet"))


def _figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def trace_drawing(trace: StatementTrace) -> Html:
    """Draw a bar for each span, grouped by node."""
    whole, rows = trace.spans[0], []
    for span in sorted(trace.spans[:_SPANS_SHOWN], key=lambda one: (one.node != whole.node, one.node)):
        first, last = trace.place(span)
        bar = tag(
            "rect", x=f"{first * 99.6:.2f}%", width=f"{(last - first) * 99.6 + 0.4:.2f}%", height="100%", rx=2
        )
        times = duration(span.start_us - whole.start_us), duration(span.end_us - span.start_us)
        rows.append(
            (span.node, span.label, *times, tag("svg", bar, class_=f"bar {span.kind}", aria_hidden="true"))
        )
    more = (
        f" (the first {_SPANS_SHOWN} of {len(trace.spans)} steps)" if len(trace.spans) > _SPANS_SHOWN else ""
    )
    return table(trace.text + more, (">node", "step", ">at", ">for", "time"), rows)


def traces_file(title: str, traces: Sequence[StatementTrace], story: Sequence[str]) -> str:
    """Return a self-contained HTML page with the traces and the story."""
    told = tag("section", tag("h2", "Story"), tag("pre", "\n".join(story)))
    main = tag("main", tag("h1", title), list(map(trace_drawing, traces)), told)
    return document(title, tag("style", Html(asset("console.css"))), main)
