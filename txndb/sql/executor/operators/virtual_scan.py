"""Scans of virtual tables. A query of the catalog adds nothing to the read set (rule D10)."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from functools import partial
from typing import Final

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import interruptible
from txndb.sql.catalog.descriptors import PG_CATALOG_OID
from txndb.sql.catalog.names import INFORMATION_SCHEMA_OID
from txndb.sql.catalog.virtual import RowRequest, VirtualTable, session_of
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.plan.physical import VirtualKey
from txndb.sql.types import EvalContext
from txndb.sql.types.ordering import elements

KeyCode = tuple[VirtualKey, Callable[[Row, Sequence[Datum], EvalContext], Row]]
"""A key, and the function that computes its expressions."""

_ONE_NAME: Final = r"\^\(([A-Za-z0-9_]+)\)\$"
"""Matches the regular expression with which psql asks for one name."""
_ROW_WEIGHT: Final = 8
"""A catalog row counts as this many ordinary ones, because queries tend to call slow functions for each."""


def _wanted_values(x: ExecContext, keys: Sequence[KeyCode]) -> dict[int, Collection[Datum]]:
    """Return the values that the keys allow, by column."""
    wanted: dict[int, Collection[Datum]] = {}
    for key, compute in keys:
        try:
            values: Sequence[Datum] = compute((), x.params, x.env)
        except SqlError:
            continue  # The filter raises the error, if it gets to this condition.
        if key.form == "array":
            values = list(elements(values[0] or []))
        elif key.form == "search path":
            info = session_of(x.env).info
            schemas = x.catalog.tracking(None).schemas_named(info.database_id, info.search_path)
            values = (PG_CATALOG_OID, INFORMATION_SCHEMA_OID, *(schema.id for schema in schemas))
        elif key.form == "pattern":
            if (name := re.fullmatch(_ONE_NAME, values[0] or "")) is None:
                continue
            values = name.groups()
        allowed = set(values) - {None}
        wanted[key.column] = allowed.intersection(wanted[key.column]) if key.column in wanted else allowed
    return wanted


class VirtualScan(Operator):
    """Emits the rows of a virtual table that are computed for each scan."""

    table: VirtualTable

    async def collect(self, x: ExecContext) -> Rows:
        info = session_of(x.env).info
        if self.table.fetch is not None:
            return await self.table.fetch(x.catalog.tracking(None))
        if self.table.of_cluster:
            info.survey = await info.backend.sessions.survey()
        if self.table.may_wait:
            return list(await interruptible(partial(self.table.rows, x.catalog.tracking(None), info)))
        return [tuple(r) for r in self.table.rows(x.catalog.tracking(None), info)]


class KeyedVirtualScan(Operator):
    """Emits the rows of a virtual table that has access by key, and leaves out those that the keys rule out."""

    table: VirtualTable
    keys: Sequence[KeyCode]
    needed: frozenset[int] | None

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        assert self.table.scan is not None
        request = RowRequest(_wanted_values(x, self.keys), self.needed)
        batches = self.table.scan(x.catalog.tracking(None), session_of(x.env).info, request)
        next_batch: partial[Rows | None] = partial(next, batches, None)
        while (batch := await interruptible(next_batch)) is not None:
            if batch:
                yield batch
            await x.yield_to_loop(_ROW_WEIGHT * (1 + len(batch)))


class StoredVirtualScan(Operator):
    """Emits the rows of `first`, and then those that a virtual table has in storage, such as pg_largeobject."""

    first: Operator
    table: VirtualTable
    keys: Sequence[KeyCode]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        assert self.table.stored_rows is not None
        async for rows in self.first.batches(x):
            yield rows
        oids = _wanted_values(x, self.keys).get(0)
        if oids is None or oids:
            oid = next(iter(oids)) if oids and len(oids) == 1 else None
            info = session_of(x.env).info
            async for rows in self.table.stored_rows(x.catalog.tracking(None), info, x.view, oid):
                yield rows
                await x.yield_to_loop(len(rows))
