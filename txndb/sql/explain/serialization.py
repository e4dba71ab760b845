"""EXPLAIN (SERIALIZE), which converts a statement's rows as if for the client, and measures that."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from txndb.sql.bridge import interruptible, yield_point
from txndb.sql.executor.codegen import Row
from txndb.sql.explain.formats import milliseconds
from txndb.sql.explain.nodes import Properties
from txndb.sql.plan.physical import Plan
from txndb.sql.types import EvalContext
from txndb.sql.types.binio import binary_encoder
from txndb.sql.types.textio import text_encoder


class Serialization:
    """Counts the bytes of the DataRow messages of one execution, in the format "text" or "binary"."""

    def __init__(self, plan: Plan, format_: str, env: EvalContext, now_us: Callable[[], int]) -> None:
        encoder_of = text_encoder if format_ == "text" else binary_encoder
        self._encoders = [encoder_of(column.type, env) for column in plan.output or ()]
        self._format = format_
        self._now_us = now_us
        self._bytes = 0
        self._spent_us = 0

    async def receive(self, rows: Sequence[Row]) -> None:
        began_us = self._now_us()
        await interruptible(partial(self._encode, rows))
        self._spent_us += max(0, self._now_us() - began_us)

    def _encode(self, rows: Sequence[Row]) -> None:
        for row in rows:
            yield_point(len(row))
            pairs = zip(self._encoders, row, strict=False)
            self._bytes += 2 + sum(
                4 + (0 if value is None else len(encode(value))) for encode, value in pairs
            )

    def properties(self, *, timing: bool) -> Properties:
        time: Properties = {"Time": milliseconds(self._spent_us)} if timing else {}
        return time | {"Output Volume": (self._bytes + 1023) // 1024, "Format": self._format}
