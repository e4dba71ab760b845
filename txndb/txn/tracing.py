"""Statement tracing: timed spans that show what a statement did on which node. Spans can be sent between nodes."""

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
    """One timed step of a traced statement, with times from the clock of the node that recorded it.

    `kind` is one of this module's constants, such as `CALL`, or names something that a leaseholder waited for.
    """

    node: int
    kind: str
    request: str
    range_id: int
    start_us: int
    end_us: int
    statement: int = 0
    """The number of the traced statement that this span belongs to. Only the gateway knows it, so elsewhere it is 0."""
    call: tuple[int, int] | None = None
    """For a request between nodes, (gateway node, call number), which links the remote node's spans to the
    statement.
    """

    @property
    def label(self) -> str:
        return " ".join(
            filter(None, (f"range {self.range_id}" if self.range_id else "", self.request, self.kind))
        )


class StatementTrace(msgspec.Struct, frozen=True):
    """The trace of one statement: its text and its timed spans. The first span covers the whole statement."""

    text: str
    spans: list[Span]

    @staticmethod
    def of(text: str, whole: Span, recorded: Iterable[Span]) -> StatementTrace:
        """Build the trace of the statement that the span `whole` covers, by picking its spans out of `recorded`.

        These are the spans of its requests, and of the disk syncs that their Raft log entries waited for.
        """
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
        """Return the start and end of a span as fractions (0 to 1) of the statement's duration."""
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
