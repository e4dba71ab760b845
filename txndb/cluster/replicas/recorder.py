"""Records the handling of requests on a node during a trace. It only observes, so tracing does not change a run."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from msgspec.structs import replace

from txndb.ranges import api
from txndb.ranges.leaseholder import Handle
from txndb.ranges.replica import Replica
from txndb.txn.tracing import SYNC, TRACED, WORK, Span

T = TypeVar("T")


class Recorder:
    """Records trace spans for all requests on a node, because only the gateway knows which belong to the traced
    statement.
    """

    def __init__(self, node: int, now_us: Callable[[], int]) -> None:
        self._node = node
        self.now_us = now_us
        self.spans: list[Span] = []
        self._open: dict[int, dict[Handle, Span]] = {}
        """For each range: the unanswered requests, each with its current span."""
        self._syncing: list[Span] = []

    def begin(self, kind: str, range_id: int, request: str, call: tuple[int, int] | None) -> Span:
        """Start a span, which must be passed to `end`."""
        is_local = call is None or call[0] == self._node
        return Span(
            node=self._node,
            kind=kind,
            request=request,
            range_id=range_id,
            start_us=self.now_us(),
            end_us=0,
            statement=TRACED.get() if is_local else 0,
            call=call,
        )

    def end(self, span: Span) -> None:
        self.spans.append(replace(span, end_us=self.now_us()))

    async def during(self, span: Span, work: Awaitable[T]) -> T:
        """End the span when the work ends."""
        try:
            return await work
        finally:
            self.end(span)

    def handle(self, replica: Replica, request: api.Request, handle: Handle) -> api.Response | None:
        """Call `replica.handle` and record it."""
        call = handle if isinstance(handle, tuple) else None
        span = self.begin(WORK, replica.range_id, type(request).__name__, call)
        response = replica.handle(request, handle)
        if response is None:
            self._open.setdefault(replica.range_id, {})[handle] = span
            self.after_step(replica)
        else:
            self.end(span)
        return response

    def after_step(self, replica: Replica) -> None:
        """After a step of a replica, end the spans of requests that were answered or now wait for something else."""
        waiting = self._open.get(replica.range_id)
        if waiting:
            reasons = replica.leaseholder.reasons() if replica.leaseholder is not None else {}
            for handle, span in list(waiting.items()):
                if reasons.get(handle) != span.kind:
                    self.end(waiting.pop(handle))
                    if handle in reasons:
                        waiting[handle] = replace(span, kind=reasons[handle], start_us=self.now_us())

    def on_flush(self, range_ids: list[int]) -> None:
        self._syncing = [
            Span(node=self._node, kind=SYNC, request="", range_id=range_id, start_us=self.now_us(), end_us=0)
            for range_id in range_ids
        ]

    def on_flushed(self) -> None:
        while self._syncing:
            self.end(self._syncing.pop())
