"""The spans of a traced statement: what it did on which node, and when. Spans travel between nodes."""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final

import msgspec

TRACED: Final = ContextVar("traced", default=0)
"""The number of the traced statement that a task works for, or 0."""
RANGES_READ: Final[ContextVar[set[int] | None]] = ContextVar("ranges read", default=None)
"""Under EXPLAIN ANALYZE, this collects the ranges that answer the requests of the running operator."""
STATEMENT = "statement"
CALL = "call"
WORK = "work"
SYNC = "sync"
LOG_ROUND: Final = "log round"


class Span(msgspec.Struct, frozen=True):
    """One step of a statement. `kind` is a constant above, or what a leaseholder waited for. Times are node-local."""

    node: int
    kind: str
    request: str
    range_id: int
    start_us: int
    end_us: int
    statement: int = 0
    """The statement's number, which only the gateway knows."""
    call: tuple[int, int] | None = None
    """For a request between nodes: the gateway, and the call's number there."""

    @property
    def label(self) -> str:
        return " ".join(
            filter(None, (f"range {self.range_id}" if self.range_id else "", self.request, self.kind))
        )


class StatementTrace(msgspec.Struct, frozen=True):
    """The trace of one statement. The first span is the statement's own."""

    text: str
    spans: list[Span]

    @staticmethod
    def of(text: str, whole: Span, recorded: Iterable[Span]) -> StatementTrace:
        """Build a trace from the statement's requests, and from the disk syncs that their log entries waited for."""
        recorded = list(recorded)
        calls = {span.call for span in recorded if span.statement == whole.statement and span.call}
        own = [span for span in recorded if span.statement == whole.statement or span.call in calls]
        rounds: dict[int, list[Span]] = {}
        for span in own:
            if span.kind == LOG_ROUND:
                rounds.setdefault(span.range_id, []).append(span)
        own += [
            span
            for span in recorded
            if span.kind == SYNC
            and any(
                log_round.start_us <= span.start_us < log_round.end_us
                for log_round in rounds.get(span.range_id, ())
            )
        ]
        return StatementTrace(text, [whole, *sorted(own, key=lambda span: span.start_us)])

    def place(self, span: Span) -> tuple[float, float]:
        """Where a span begins and ends, as shares of the statement's time."""
        whole = self.spans[0]
        first, last = (
            (at - whole.start_us) / max(1, whole.end_us - whole.start_us)
            for at in (span.start_us, span.end_us)
        )
        return min(max(first, 0), 1), min(max(last, 0), 1)

    def lines(self, width: int = 32) -> list[str]:
        """Draw the trace as lines of text."""
        lines = [f"Trace: {'at ms':>9} {'for ms':>9}"]
        for span in self.spans:
            first, last = (min(int(share * width), width - 1) for share in self.place(span))
            offset_us = span.start_us - self.spans[0].start_us
            duration_us = span.end_us - span.start_us
            times = f"{offset_us / 1000:9.3f} {duration_us / 1000:9.3f}"
            lines.append(
                f"node {span.node} {times} |{' ' * first + '#' * (last - first + 1):{width}}| {span.label}"
            )
        return lines
