"""Evaluates subqueries. One runs for many outer rows together, or just once if it is uncorrelated or can be hashed."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from typing import Any, Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext, Origin
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.runs import RUN_ROWS_MAX, Runs, TooManyRowsError, at_least, give_up, held, hold_bytes
from txndb.sql.executor.spill.accounts import LastingAccount, MemoryAccount
from txndb.sql.executor.spill.sizes import BATCH_BYTES, HASH_ENTRY_BYTES, rows_bytes, value_bytes
from txndb.sql.executor.spill.stores import RowStore, ValueSet
from txndb.sql.large_values import tracked
from txndb.sql.plan.expr import MemberSet, SubqueryFailure
from txndb.sql.plan.logical import ApplyKind
from txndb.sql.types import EvalContext

RUNS_WITHOUT_INDEX: Final = 1
RUNS_BY_INDEX: Final = 1000
"""For more outer rows than this, even a subquery that could use an index is read once in full, into a hash table."""
RUNS_AT_ONCE: Final = 256
"""The most outer rows whose runs share their work."""
RUNS_SHRINKING: Final = 8
"""If most runs of a group are given up, the next group is smaller by this factor."""
_WAITING_CLASSES: Final = ("08", "40", "55", "57")
"""Errors of these classes have nothing to do with one outer row, and repeating the runs could wait again."""
_SPILLING_KINDS: Final = tuple(
    kind for kind in ApplyKind if kind.is_lateral or kind in (ApplyKind.SET, ApplyKind.LIST)
)
SET_BYTES: Final = 500
RUN_BYTES: Final = 300
_EMPTY_SET: Final = MemberSet([])


class HashedSubPlan:
    """A hashed subplan: it answers EXISTS or IN for all outer rows from one run of the subquery."""

    def __init__(self, subplan: Operator, kind: ApplyKind, inner: Batch, outer: Batch, indexed: bool) -> None:
        self.subplan = subplan
        self.kind = kind
        self.inner = inner
        self.outer = outer
        self.after = RUNS_BY_INDEX if indexed else RUNS_WITHOUT_INDEX
        """Up to this many outer rows, the subquery runs once for each."""

    async def read(self, x: ExecContext, hold: MemoryAccount, table: dict[Any, Datum]) -> bool:
        """Run the subquery once, and fill `table` with the EXISTS or IN result for each correlation key.

        Do nothing if `table` is already filled. Return False if the results exceed the memory budget.
        """
        if self in table:
            return True
        table.clear()
        table[self] = None
        sets: dict[Any, list[Datum]] = {}
        async for batch in self.subplan.batches(x):
            keys = await x.call(self.inner, batch)
            set_count = len(sets)
            if self.kind == ApplyKind.EXISTS:
                table.update(dict.fromkeys(keys, True))
            else:
                for row, key in zip(batch, keys, strict=True):
                    sets.setdefault(key, []).append(row[0])
            await x.yield_to_loop(0)
            if hold.add(
                rows_bytes(batch) + HASH_ENTRY_BYTES * len(batch) + SET_BYTES * (len(sets) - set_count)
            ):
                table.clear()
                hold.clear()
                return False
        table.update({key: MemberSet(values) for key, values in sets.items()})
        table.pop(None, None)  # NULL equals nothing
        return True

    async def answer(self, x: ExecContext, batch: Rows, table: dict[Any, Datum]) -> Rows:
        """Return the outer rows, each extended by its result."""
        keys = await x.call(self.outer, batch)
        find = table.get
        nothing = False if self.kind == ApplyKind.EXISTS else _EMPTY_SET
        return [(*row, find(key, nothing)) for row, key in zip(batch, keys, strict=True)]


class Apply(Operator):
    """Evaluates a subquery for each input row, and appends the result to the row.

    Results are cached by the values of the outer columns that the subquery reads, unless `reruns` is set. With `forms`,
    equal values that are written differently, such as 1.0 and 1.00, are cached separately.
    """

    input: Operator
    subplan: Operator
    kind: ApplyKind
    outer: Callable[[Sequence[Row], Sequence[Datum], EvalContext], list[Row]] | None
    slots: Sequence[int]
    width: int
    """The number of columns of the subplan."""
    forms: bool
    reruns: bool
    first: int | None = None
    """For an init plan: the slot of the parameter that is set before the input runs."""
    keyed: HashedSubPlan | None = None
    may_fail: bool = False
    """Whether a data error in the subquery is stored as its result, to be raised only if the result is used.

    See `logical.Apply`.
    """
    shares_runs: bool = False
    """Whether the runs for many rows may share their work. See `txndb.sql.executor.runs`."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        memo: dict[Any, Any] = {}
        if self.first is not None:
            value = memo[memo_key((), forms=self.forms)] = await self.run_once(x, ())
            x = x.with_outer((self.first,), (value,))
        keyed = self.keyed
        results = x.lasting_account() if self.kind in _SPILLING_KINDS else None
        shared_count = 0
        group_size = RUNS_AT_ONCE if self.shares_runs else 1
        with x.holding() as hold:
            async for batch in self.input.batches(x):
                if keyed is not None and (
                    keyed in memo or len(memo) + shared_count + len(batch) > keyed.after
                ):
                    if (out := await self._by_key(keyed, x, hold, batch, memo)) is not None:
                        yield out
                        continue
                    keyed = None
                keys = self._keys(x, batch)
                at = 0
                while at < len(batch):
                    part = slice(at, at + group_size if group_size > 1 else len(batch))
                    at = part.stop
                    tokens = self._tokens(keys[part])
                    with x.holding() as shared:
                        ready: dict[Any, Datum] = {}
                        if group_size > 1 and len(tokens) > 1:
                            new = {t: key for t, key in zip(tokens, keys[part], strict=True) if t not in memo}
                            ready = await self.run_together(x, shared, new) if len(new) > 1 else {}
                            shared_count += len(ready)
                            if len(new) > max(1, 2 * len(ready)):
                                group_size = min(group_size, len(new)) // RUNS_SHRINKING
                        rows = zip(batch[part], keys[part], tokens, strict=True)
                        async for out in self._each(x, hold, results, rows, memo, ready):
                            yield out

    def _keys(self, x: ExecContext, batch: Rows) -> Rows:
        return self.outer(batch, x.params, x.env) if self.outer is not None else [()] * len(batch)

    def _tokens(self, keys: Rows) -> list[Any]:
        """Return what the results for these outer values are cached under."""
        if not self.forms:
            with suppress(TypeError):
                hash(tuple(keys))
                return keys
        return [memo_key(key, forms=self.forms) for key in keys]

    async def run_together(
        self, x: ExecContext, account: MemoryAccount, keys: dict[Any, Row]
    ) -> dict[Any, Datum]:
        """Return the results of the runs that were not given up, by the tokens of their keys."""
        runs = [x.with_outer(self.slots, key) for key in keys.values()]
        for run in runs:
            run.origin = Origin(account)
        try:
            values = await self._results(runs)
        except (TooManyRowsError, SqlError) as error:
            if isinstance(error, SqlError) and not _may_depend_on_row(error):
                raise
            account.clear()
            return {}
        outcomes = zip(keys, runs, values, strict=True)
        return {token: value for token, run, value in outcomes if not run.origin.is_given_up}

    async def _results(self, runs: Runs) -> list[Datum]:
        """Return what `run_once` would for each run."""
        kind = self.kind
        found = await self.subplan.collect_each(runs, 1 if kind == ApplyKind.EXISTS else None) if runs else []
        if kind.is_lateral:
            return found
        if kind == ApplyKind.EXISTS:
            return list(map(bool, found))
        if kind == ApplyKind.SCALAR:
            for run, rows in zip(runs, found, strict=True):
                if len(rows) > 1:
                    give_up(run)
            return [rows[0][0] if rows else None for rows in found]
        values = [[row[0] for row in rows] for rows in found]
        return list(map(MemberSet, values)) if kind == ApplyKind.SET else values

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        if self.first is not None:
            values = await self._results(runs)
            inner = [run.with_outer((self.first,), (value,)) for run, value in zip(runs, values, strict=True)]
            inputs = await self.input.collect_each(inner, enough)
            return [[(*row, value) for row in rows] for rows, value in zip(inputs, values, strict=True)]
        inputs = await self.input.collect_each(runs, at_least(enough) if self.kind.is_lateral else enough)
        nested: list[ExecContext] = []
        places: list[int] = []
        for run, rows in zip(runs, inputs, strict=True):
            if rows:
                keys = self._keys(run, rows)
                known: dict[Any, int] = {}
                for token, key in zip(self._tokens(keys), keys, strict=True):
                    if token not in known:
                        known[token] = len(nested)
                        nested.append(run.with_outer(self.slots, key) if key else run)
                    places.append(known[token])
                await run.yield_to_loop(len(rows))
        if runs:
            hold_bytes(runs[0], RUN_BYTES * len(nested))
        remaining = map((await self._results(nested)).__getitem__, places)
        if not self.kind.is_lateral:
            return [[(*row, next(remaining)) for row in rows] for rows in inputs]
        padding = [(None,) * self.width] if self.kind == ApplyKind.LATERAL_LEFT else []
        results = []
        for run, rows in zip(runs, inputs, strict=True):
            others = list(islice(remaining, len(rows)))
            if sum(map(len, others)) > RUN_ROWS_MAX:
                results.append(give_up(run))
            else:
                results.append(
                    [row + extra for row, some in zip(rows, others, strict=True) for extra in some or padding]
                )
        return held(runs, results)

    async def _by_key(
        self, keyed: HashedSubPlan, x: ExecContext, hold: MemoryAccount, batch: Rows, memo: dict[Any, Any]
    ) -> Rows | None:
        """Answer a batch from the hashed subplan, or return None if it has to be done row by row."""
        try:
            return await keyed.answer(x, batch, memo) if await keyed.read(x, hold, memo) else None
        except SqlError as error:
            if not _may_depend_on_row(error):
                raise
            memo.clear()  # the error may come from a row that no outer row matches
            hold.clear()
            return None

    async def _each(
        self,
        x: ExecContext,
        hold: MemoryAccount,
        results: LastingAccount | None,
        rows: Iterable[tuple[Row, Row, Any]],
        memo: dict[Any, Any],
        ready: dict[Any, Datum],
    ) -> AsyncIterator[Rows]:
        """Extend each row, which comes with its key and token, by its result. One that is not `ready` is computed now.

        The cached results are dropped when they exceed the budget.
        """
        lateral = self.kind.is_lateral
        out: Rows = []
        size = 0
        for row, key, token in rows:
            if token in memo and not self.reruns:
                value = memo[token]
            elif token in ready:
                value = ready[token]
            else:
                try:
                    value = memo[token] = await self.run_once(x, key, results)
                except SqlError as error:
                    if not (self.may_fail and _may_depend_on_row(error)):
                        raise
                    value = memo[token] = SubqueryFailure.of(error)
                await x.yield_to_loop(1)
                size += (added := _result_bytes(value) + value_bytes(key))
                if key and hold.add(added):
                    memo.clear()
                    hold.clear()
            if not lateral:
                out.append((*row, value))
            elif type(value) is RowStore:
                for piece in value.pieces(PAUSE_ROWS):
                    yield out + [(*row, *extra) for extra in piece]
                    out = []
                    await x.yield_to_loop(len(piece))
            elif value:
                out += [(*row, *extra) for extra in value]
            elif self.kind == ApplyKind.LATERAL_LEFT:
                out.append((*row, *([None] * self.width)))
            if out and (size >= BATCH_BYTES or len(out) >= PAUSE_ROWS):
                yield out
                await x.yield_to_loop(len(out))
                out = []
                size = 0
        if out:
            yield out

    async def run_once(self, x: ExecContext, key: Row, results: LastingAccount | None = None) -> Datum:
        """Run the subquery with `key` as the values of its outer columns, and return its result.

        A large result counts against the account `results`, so that those of many runs share one scratch file.
        """
        inner = x.with_outer(self.slots, key) if key else x
        if self.kind == ApplyKind.EXISTS:
            async for rows in self.subplan.batches(inner):
                if rows:  # an operator may yield an empty batch
                    return True
            return False
        if self.kind == ApplyKind.SCALAR:
            return await self._scalar(inner)
        if self.kind in _SPILLING_KINDS and self.first is None:
            return await self._spillable(inner, results or x.lasting_account())
        values = [row[0] for row in await self.subplan.collect(inner)]
        return MemberSet(values) if self.kind == ApplyKind.SET else tracked(values, rows_bytes(values))

    async def _scalar(self, x: ExecContext) -> Datum:
        rows: Rows = []
        if self.subplan.streams:
            async for batch in self.subplan.batches(x):
                rows += batch
                if len(rows) > 1:
                    break
        else:
            rows = await self.subplan.collect(x)
        if len(rows) > 1:
            raise sql_error(
                SqlState.CARDINALITY_VIOLATION,
                "more than one row returned by a subquery used as an expression",
            )
        return rows[0][0] if rows else None

    async def _spillable(self, x: ExecContext, account: LastingAccount) -> Datum:
        """Return the subquery's rows or values. If they exceed one block, they are in a container that can spill."""
        is_set = self.kind == ApplyKind.SET
        container: MemberSet | RowStore | None = None
        values: list[Datum] = []
        size = 0
        async for batch in self.subplan.batches(x):
            values += batch if self.kind.is_lateral else [row[0] for row in batch]
            size += rows_bytes(batch)
            if container is not None or size > account.block_bytes:
                if container is None:
                    container = MemberSet([], lambda: ValueSet(account)) if is_set else RowStore(account)
                container.extend(values)
                values = []
        if container is not None:
            return container
        return MemberSet(values) if is_set else values


def _result_bytes(result: Datum) -> int:
    """Estimate the memory of a subquery's result. A container that can spill counts all but its buffers itself."""
    content = result.members if type(result) is MemberSet else result
    if type(content) in (ValueSet, RowStore):
        return BATCH_BYTES
    if type(content) is set:
        return SET_BYTES + sum(map(value_bytes, content)) + HASH_ENTRY_BYTES * len(content)
    return value_bytes(content)


def _may_depend_on_row(error: SqlError) -> bool:
    return error.code[:2] not in _WAITING_CLASSES


def memo_key(key: Row, *, forms: bool) -> Any:
    """Return what a result for these values is cached under. With `forms`, 1.0 and 1.00 differ."""
    if forms:
        key = tuple([repr(v) if isinstance(v, float | Decimal | tuple) else v for v in key])
    try:
        hash(key)
    except TypeError:
        return repr(key)
    return key
