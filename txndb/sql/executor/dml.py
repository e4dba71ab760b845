"""INSERT, UPDATE and DELETE: what they read and make, ON CONFLICT, RETURNING. Rows are written by `writer.RowWriter`.

The statement's constraints are tested before anything is written. What fails later – a foreign key, at the statement's
end – leaves writes in the buffer of a transaction that has failed, or goes back to a savepoint.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.errors import InternalError, SqlError, sql_error
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Batch, Codegen, Row, batch_project
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.exclusion import Exclusion
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.table import IndexCodec, TableCodec, table_codec
from txndb.sql.executor.writer import (
    Constraints,
    RowWriter,
    check_moves,
    replace_rows,
    txn_of,
    unique_violation,
    write_row,
)
from txndb.sql.plan.expr import Expr
from txndb.sql.plan.physical import ConflictClause, DeletePlan, InsertPlan, UpdatePlan
from txndb.txn.api import Lock, Txn


class DmlResult(msgspec.Struct):
    """Rows affected, and RETURNING's rows."""

    count: int
    rows: Rows | None = None


class Returning:
    """RETURNING over stored rows."""

    def __init__(self, exprs: tuple[Expr, ...] | None, layout: dict[int, int], params: int) -> None:
        self.make = None if exprs is None else batch_project(Codegen(layout, params), exprs)

    async def result(self, count: int, rows: Rows, x: ExecContext) -> DmlResult:
        """The statement's result for the rows it wrote."""
        return DmlResult(count, None if self.make is None else await x.call(self.make, rows))


class Insert:
    """INSERT."""

    def __init__(self, builder: Builder, plan: InsertPlan) -> None:
        self.codec = table_codec(builder.catalog, plan.table)
        self.source: Operator = builder.root(plan.source)
        self.constraints = Constraints(
            self.codec, plan.layout, plan.checks, builder.param_count, plan.generated
        )
        self.writer = RowWriter(self.codec)
        self.returning = Returning(plan.returning, plan.layout, builder.param_count)
        self.conflict = None
        if plan.conflict is not None:
            self.conflict = OnConflict(self, plan.conflict, builder.param_count)

    async def run(self, x: ExecContext) -> DmlResult:
        """Insert all rows of the source."""
        rows = await self.source.collect(x)
        return await self.insert(rows, x)

    async def insert(self, rows: Rows, x: ExecContext) -> DmlResult:
        """Insert stored rows."""
        if self.constraints.generate is not None:
            rows = await x.map(self.constraints.generate, rows)
        return await self.insert_complete(rows, x)

    async def insert_complete(self, rows: Rows, x: ExecContext) -> DmlResult:
        """The same for rows that have what is generated."""
        bad = await self.constraints.first_violation(rows, x)
        if bad is not None:
            rows = rows[: bad[0]]  # these come first, and may fail first
            bad[1].row = bad[0]
        if self.conflict is not None:
            return await self.conflict.insert(rows, x, bad[1] if bad is not None else None)
        await self.writer.insert(rows, x, bad[1] if bad is not None else None)
        return await self.returning.result(len(rows), rows, x)


class OnConflict:
    """ON CONFLICT DO NOTHING and DO UPDATE: row by row, each seeing the rows before it."""

    def __init__(self, insert: Insert, clause: ConflictClause, params: int) -> None:
        self.insert_of = insert
        self.clause = clause
        codec = insert.codec
        indexes = [codec.primary] if codec.table.has_primary_key else []
        indexes += insert.writer.unique
        self.arbiters = [c for c in indexes if not clause.arbiters or c.id in clause.arbiters]
        self.others = [c for c in indexes if c not in self.arbiters]
        self._exclusions = [
            Exclusion(codec, c)
            for c in codec.secondary
            if c.index.operators and (not clause.arbiters or c.id in clause.arbiters)
        ]
        self.make: Batch | None = None
        self.keep: Batch | None = None
        if clause.update:
            gen = Codegen(clause.layout, params)
            given = dict(clause.assignments)
            cells = [gen.value(given[p]) if p in given else f"r[{p}]" for p in range(codec.width)]
            self.make = gen.function("rows, p, ctx", f"[({', '.join(cells)},) for r in rows]")
            if clause.condition is not None:
                gen = Codegen(clause.layout, params)
                self.keep = gen.function(
                    "rows, p, ctx", f"[r for r in rows if {gen.truth(clause.condition)}]"
                )

    def _keys(self, row: Row, indexes: Sequence[IndexCodec]) -> list[tuple[IndexCodec, bytes]]:
        codec = self.insert_of.codec
        made = []
        for index in indexes:
            if index.primary:
                made.append((index, codec.key_of(row)))
            elif index.is_alone(row):
                made.append((index, codec.entry(index, row)[0]))
        return made

    async def insert(self, rows: Rows, x: ExecContext, after: SqlError | None) -> DmlResult:
        """Insert, skip or update each row; then raise `after`, which is the next row's error."""
        txn = txn_of(x)
        codec, writer = self.insert_of.codec, self.insert_of.writer
        wanted = [k for row in rows for _, k in self._keys(row, [*self.arbiters, *self.others])]
        await txn.get(list(dict.fromkeys(wanted)), Lock.EXCLUSIVE)
        mark = txn.savepoint()
        touched: set[bytes] = set()
        written: Rows = []
        inserted: Rows = []
        before: Rows = []
        after_them: Rows = []
        try:
            for row in rows:
                existing = await self.existing(row, txn)
                done = await self._one(row, existing, touched, txn, x)
                if done is None:
                    continue
                touched.add(codec.key_of(done))
                written.append(done)
                if existing is None:
                    inserted.append(done)
                else:
                    before.append(existing)
                    after_them.append(done)
            if after is not None:
                raise after
        except SqlError:
            txn.rollback_to(mark)
            raise
        writer.tell(x, [], inserted)
        writer.tell(x, before, after_them)
        return await self.insert_of.returning.result(len(written), written, x)

    async def _one(
        self, row: Row, existing: Row | None, touched: set[bytes], txn: Txn, x: ExecContext
    ) -> Row | None:
        codec = self.insert_of.codec
        if existing is None:
            for index, key in self._keys(row, self.others):
                (value,) = await txn.get([key], Lock.EXCLUSIVE)
                if value is not None:
                    raise unique_violation(codec, index.index, row)
            write_row(codec, txn, row)
            return row
        if self.make is None:
            return None
        if codec.key_of(existing) in touched:
            raise affected_twice("ON CONFLICT DO UPDATE")
        both = [existing + row]
        if self.keep is not None and not await x.call(self.keep, both):
            return None
        (changed,) = await x.call(self.make, both)
        if self.insert_of.constraints.generate is not None:
            (changed,) = await x.call(self.insert_of.constraints.generate, [changed])
        await self.insert_of.constraints.test([changed], x, "UPDATE")
        await replace_rows(codec, txn, [existing], [changed])
        return changed  # type: ignore[no-any-return]

    async def existing(self, row: Row, txn: Txn) -> Row | None:
        """The first row in conflict on an arbiter."""
        codec = self.insert_of.codec
        for index, key in self._keys(row, self.arbiters):
            (value,) = await txn.get([key], Lock.EXCLUSIVE)
            if value is None:
                continue
            if not index.primary:
                entry = index.decode(value)
                primary = codec.primary_key_of_values([entry[s] for s in index.pk_slots])
                (value,) = await txn.get([primary], Lock.EXCLUSIVE)
                if value is None:
                    raise InternalError(f"index {index.index.name} has an entry without a row")
            return codec.decode(value)
        for exclusion in self._exclusions:
            if await exclusion.refuses(row, txn):
                return row  # any will do for DO NOTHING
        return None


class Update:
    """UPDATE."""

    def __init__(self, builder: Builder, plan: UpdatePlan) -> None:
        self.codec = table_codec(builder.catalog, plan.table)
        self.input: Operator = builder.root(plan.input, self.codec)
        self.joined = plan.input.width > self.codec.width
        gen = Codegen(plan.input.layout, builder.param_count, plan.input.nonnull)
        given = dict(plan.assignments)
        cells = [gen.value(given[p]) if p in given else f"r[{p}]" for p in range(self.codec.width)]
        self.make: Batch = gen.function("rows, p, ctx", f"[({', '.join(cells)},) for r in rows]")
        self.constraints = Constraints(
            self.codec, plan.layout, plan.checks, builder.param_count, plan.generated
        )
        self.writer = RowWriter(self.codec)
        self.returning = Returning(plan.returning, plan.input.layout, builder.param_count)
        assigned = frozenset(given) | {position for position, _ in plan.generated}
        keyed = {p for c in (self.codec.primary, *self.codec.secondary) for p in (*c.columns, *c.written)}
        keyed.update(p for inverted in self.codec.inverted for p in inverted.written)
        self.in_place = not assigned & keyed
        """No index is touched: rows are rewritten where they are."""

    async def run(self, x: ExecContext) -> DmlResult:
        """Update all rows of the input."""
        old = await self.input.collect(x)
        if self.joined:
            old = _first_of_each(self.codec, old)
        if not old:
            return await self.returning.result(0, [], x)
        new = await self.change(old, x)
        if self.joined and self.returning.make is not None:
            width = self.codec.width
            new = [n + o[width:] for n, o in zip(new, old, strict=True)]
        return await self.returning.result(len(new), new, x)

    async def change(self, old: Rows, x: ExecContext) -> Rows:
        """Write these rows as the statement changes them, and give them."""
        codec, constraints, width = self.codec, self.constraints, self.codec.width
        new = await x.map(self.make, old)
        if constraints.generate is not None:
            new = await x.map(constraints.generate, new)
        bad = await constraints.first_violation(new, x)
        if bad is not None:
            count = bad[0]
            if not self.in_place:
                await check_moves(codec, txn_of(x), [r[:width] for r in old[:count]], new[:count])
            raise bad[1]
        if self.joined and (self.writer.tells or not self.in_place):
            old = [r[:width] for r in old]
        await self.writer.replace(old, new, x, in_place=self.in_place)
        return new


class Delete:
    """DELETE."""

    def __init__(self, builder: Builder, plan: DeletePlan) -> None:
        self.codec = table_codec(builder.catalog, plan.table)
        self.input: Operator = builder.root(plan.input, self.codec)
        self.joined = plan.input.width > self.codec.width
        self.writer = RowWriter(self.codec)
        self.returning = Returning(plan.returning, plan.input.layout, builder.param_count)

    async def run(self, x: ExecContext) -> DmlResult:
        """Delete all rows of the input."""
        rows = await self.input.collect(x)
        if self.joined:
            rows = _first_of_each(self.codec, rows)
        await self.writer.delete(rows, x)
        return await self.returning.result(len(rows), rows, x)


def affected_twice(command: str) -> SqlError:
    """Two rows of a statement's source mean the same one of its target."""
    hint = "Ensure that no two rows of the source have the same key."
    return sql_error("21000", f"{command} command cannot affect row a second time", hint=hint)


def _first_of_each(codec: TableCodec, rows: Rows) -> Rows:
    """A joined target row is changed once, by its first match."""
    kept: dict[bytes, Row] = {}
    for row in rows:
        kept.setdefault(codec.key_of(row), row)
    return list(kept.values())
