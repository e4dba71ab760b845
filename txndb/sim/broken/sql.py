"""SQL sessions and statements without one of their rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from txndb.errors import RetryError
from txndb.sim.broken.variants import Variant
from txndb.sql.exec.ddl import alter, backfill
from txndb.sql.exec.ddl.context import DdlContext
from txndb.sql.exec.sequences import Counter, SequenceCache
from txndb.sql.exec.table import Row, TableCodec
from txndb.sql.session.api import Result
from txndb.sql.session.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.txn.api import Txn
from txndb.txn.run import run

_run_in = Session._run_in


async def _run_in_any_attempt(
    session: Session, block: Block | None, source: Source, params: Sequence[object]
) -> Result:
    """A block that lost goes on in a new attempt, although its client saw rows of the old one."""
    while True:
        try:
            return await _run_in(session, block, source, params)
        except RetryError:
            if block is None or block.txn is None or block is not session.transactions.current:
                raise  # COMMIT has ended it, won or lost
            await block.rollback()
            block.txn = block.view = session.services.kv.begin(block.txn.age)
            block.limit_waits(block.lock_wait_us)
            block.catalog = None
            block.own_ddl = False
            block.plans.clear()


async def _each_row_unlocked(
    c: DdlContext, codec: TableCodec, fn: Callable[[list[Row]], Awaitable[None]]
) -> None:
    """CREATE INDEX reads the rows at a snapshot."""
    async for batch in c.kv.snapshot().scan(codec.primary.start, codec.primary.end):
        await fn([codec.decode(value) for _, value in batch])


async def _advance_unlocked(self: SequenceCache, key: bytes, count: int) -> tuple[int, int]:
    """A counter is read at a snapshot before it is written."""

    async def add(txn: Txn) -> tuple[int, int]:
        before = Counter.decode(*await self._kv.snapshot().get([key]))
        txn.put(key, Counter(before.taken + count, before.shift, True).encode(self._kv))
        await txn.commit()
        return before.taken, before.shift

    return await run(self._kv, add)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "K6": [Variant(Session, "_run_in", _run_in_any_attempt)],
    "D7": [Variant(module, "each_row", _each_row_unlocked) for module in (backfill, alter)],
    "sequence-unlocked": [Variant(SequenceCache, "_advance", _advance_unlocked)],
}
