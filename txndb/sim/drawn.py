"""Traces of a simulated run's statements, in true time: the first and the slowest of each text."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from typing import Any, Final

from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.replicas.store import Store
from txndb.sim.broken.variants import Variant
from txndb.sql.session.session import Session
from txndb.txn.tracing import STATEMENT, TRACED, Span, StatementTrace

TRACES_MAX: Final = 60


def _now_us() -> int:
    return round(asyncio.get_running_loop().time() * 1e6)


@contextmanager
def traced() -> Iterator[list[StatementTrace]]:
    """Trace one run. The yielded list is filled when the run ends."""
    spans: list[Span] = []
    statements: dict[str, list[Span]] = {}
    open_store, run, numbers = Store.__init__, Session._run, count(1)

    def recording(store: Store, *args: Any) -> None:
        open_store(store, *args)
        loop = asyncio.get_running_loop()
        store.recorder = Recorder(store.node, lambda: round(loop.time() * 1e6))
        store.recorder.spans = spans

    async def running(session: Session, source: Any, params: Any) -> Any:
        number, began_us = next(numbers), _now_us()
        TRACED.set(number)
        result = await run(session, source, params)
        whole = Span(session.services.host.node, STATEMENT, "", 0, began_us, _now_us(), number)
        statements.setdefault(source.text, []).append(whole)
        return result

    found: list[StatementTrace] = []
    undo = Variant(Store, "__init__", recording).put(), Variant(Session, "_run", running).put()
    try:
        yield found
    finally:
        for variant in undo:
            variant.put()
    for text, runs in sorted(statements.items(), key=lambda one: -len(one[1])):
        for whole in dict.fromkeys((runs[0], max(runs, key=lambda one: one.end_us - one.start_us))):
            if len(found) < TRACES_MAX:
                trace = StatementTrace.of(f"at {whole.start_us / 1e6:.6f} s: {text}", whole, spans)
                found += [trace] if trace.spans[1:] else []
