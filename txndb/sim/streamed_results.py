"""Counts the query results that nodes stream, which a client cannot tell from buffered ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from txndb.exceptions import RetryError
from txndb.sim.broken.variants import Variant
from txndb.sql.executor.operators.base import Rows
from txndb.sql.session.running.streaming import StreamingResult


@contextmanager
def counting_streamed_results(counts: Counter[str]) -> Iterator[None]:
    """Count how streamed results end, for the duration of a `with` block."""
    next_rows = StreamingResult._next_rows

    async def counted(result: StreamingResult) -> Rows | None:
        try:
            rows = await next_rows(result)
        except RetryError:
            counts["streamed_result_aborted"] += 1
            raise
        if rows is None:
            counts["streamed_at_snapshot" if result.block.txn is None else "streamed_in_transaction"] += 1
        return rows

    undo = Variant(StreamingResult, "_next_rows", counted).put()
    try:
        yield
    finally:
        undo.put()
