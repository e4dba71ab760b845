"""FOR UPDATE with SKIP LOCKED or NOWAIT: rows are chosen without locks, then locked one by one, as many as are wanted.

So a worker takes the first free job of a queue, and the others stay free, whatever order the query asks for. A row that
has changed since it was chosen may not be meant any more: then the query looks again, with what it has locked so far.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from txndb.errors import InternalError, sql_error
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.families import table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.exec.codegen import Row
from txndb.sql.exec.context import ExecContext
from txndb.sql.exec.operators.base import Operator, Rows, check_bound
from txndb.sql.exec.table import table_codec
from txndb.sql.plan.families import is_stand_in
from txndb.txn.api import Claim, Txn

AT_ONCE: Final = 64
"""Rows that are claimed in one request, where so many are wanted."""
LOOKS_MAX: Final = 20


class Target:
    """A table whose rows are locked, and where their keys are in a row."""

    def __init__(self, catalog: Catalog, table: TableDesc, slots: Sequence[int]) -> None:
        self.catalog = catalog.noting(None)
        self.table = table
        self.slots = slots

    def keys(self, rows: Rows) -> list[bytes]:
        """The rows' keys."""
        catalog = self.catalog
        if is_stand_in(self.table):
            member, stored = self.slots
            return [table_codec(catalog, table_of(catalog, row[member])).key_of(row[stored]) for row in rows]
        key_of = table_codec(catalog, self.table).primary_key_of_values
        return [key_of([row[slot] for slot in self.slots]) for row in rows]


class Claims(Operator):
    """Rows that this transaction has locked."""

    __slots__ = ("input", "nowait", "targets", "wanted")

    def __init__(
        self,
        input_: Operator,
        targets: Sequence[Target],
        *,
        nowait: bool,
        wanted: Callable[[Any, Sequence[Any], Any], Row] | None,
    ) -> None:
        self.input = input_
        self.targets = targets
        self.nowait = nowait
        self.wanted = wanted

    async def collect(self, x: ExecContext) -> Rows:
        if x.txn is None:
            raise InternalError("rows are locked outside a read-write transaction")
        count = None
        if self.wanted is not None:
            bounds = self.wanted((), x.params, x.env)
            count = None if None in bounds else sum(check_bound(value, "LIMIT") or 0 for value in bounds)
        for _ in range(LOOKS_MAX):
            rows, changed = await self._look(x, x.txn, count)
            if not changed or len(rows) == count:
                break
        return rows

    async def _look(self, x: ExecContext, txn: Txn, count: int | None) -> tuple[Rows, bool]:
        """The rows that are locked now, and whether one of those that were chosen has changed meanwhile."""
        view = txn.glance()
        kept: Rows = []
        changed = False
        if count == 0:
            return kept, changed
        async for batch in self.input.batches(x.with_view(view)):
            at = 0
            while at < len(batch):
                size = AT_ONCE if count is None else min(AT_ONCE, count - len(kept))
                rows = batch[at : at + size]
                at += size
                claims = [await self._claims(txn, target, rows, view.timestamp) for target in self.targets]
                for row, own in zip(rows, zip(*claims, strict=True), strict=True):
                    changed = changed or Claim.CHANGED in own
                    if min(own) is Claim.OWN:
                        kept.append(row)
                if len(kept) == count:
                    return kept, changed
        return kept, changed

    async def _claims(self, txn: Txn, target: Target, rows: Rows, since: Any) -> list[Claim]:
        claims = await txn.claim(target.keys(rows), since)
        if self.nowait and Claim.TAKEN in claims:
            name = target.table.name
            raise sql_error("55P03", f'could not obtain lock on row in relation "{name}"')
        return claims
