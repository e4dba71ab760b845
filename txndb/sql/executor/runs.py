"""Lets the runs of a correlated subquery for many outer rows share their work.

A *run* is one execution of a subplan, and is represented by the context that has its parameters. `collect_each` of an
operator returns the rows of many runs. So a scan sends one request for all of them, and a nested subquery runs once for
the rows of all its parents. The plan is the same as for a single run.

Invariants:
1. Sharing is only an attempt. The results of a run that was *given up* mean nothing, and `Apply` repeats it alone. It
   does that for all runs after an error, so that errors appear where they would without sharing.
2. Only subplans without side effects, volatile functions and row locks are shared, so a repeated run leaves no trace.
3. A run with more than `RUN_ROWS_MAX` rows at any operator is given up, and so are all once memory is short.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from itertools import chain
from typing import Final

from txndb.sql.executor.codegen import Batch, Rows
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes

Runs = Sequence[ExecContext]

RUN_ROWS_MAX: Final = 1024
SHARED_BYTES_MAX: Final = 16 * BATCH_BYTES
"""The most memory of all rows that are read or made for one group of runs."""
SOME: Final = 0
"""As the number of rows that are enough for a run: its consumer may stop early, but it is not known when."""
SOME_ROWS_MAX: Final = 32
"""How many rows are computed for such a run, before it is given up."""


class TooManyRowsError(Exception):
    """The runs of a group need too much memory together."""


def give_up(run: ExecContext) -> Rows:
    """Have a run repeated alone, and return the rows that stand in for its result."""
    run.origin.is_given_up = True
    return []


def hold_bytes(run: ExecContext, size: int) -> None:
    """Count bytes for the group of a run."""
    account = run.origin.account
    if account.add(size) or account.bytes > SHARED_BYTES_MAX:
        raise TooManyRowsError


def held(runs: Runs, results: list[Rows]) -> list[Rows]:
    """Count the new rows of each run, and return them."""
    if max(map(len, results), default=0) > RUN_ROWS_MAX:
        pairs = zip(runs, results, strict=True)
        results = [give_up(run) if len(rows) > RUN_ROWS_MAX else rows for run, rows in pairs]
    if runs:
        hold_bytes(runs[0], rows_bytes(list(chain.from_iterable(results))))
    return results


def at_least(enough: int | None) -> int | None:
    """Return what is enough of the input of an operator that may drop rows, given what is enough of its output."""
    return None if enough is None else SOME


async def mapped(runs: Runs, inputs: list[Rows], make: Batch, *, skips_empty: bool = True) -> list[Rows]:
    """Call a generated function for the rows of each run."""
    results = []
    count = 0
    for run, rows in zip(runs, inputs, strict=True):
        results.append(make(rows, run.params, run.env) if rows or not skips_empty else rows)
        count += len(rows) + 1
        if count >= PAUSE_ROWS:
            await run.yield_to_loop(count)
            count = 0
    if runs:
        runs[0].work.rows += count
    return results


async def one_by_one(runs: Runs, sources: Iterable[AsyncIterator[Rows]], enough: int | None) -> list[Rows]:
    """Collect the batches of each run in turn. If one has too many rows, the others probably have too."""
    results: list[Rows] = []
    most = SOME_ROWS_MAX if enough == SOME else RUN_ROWS_MAX
    for run, batches in zip(runs, sources, strict=True):
        rows: Rows = []
        async for batch in batches:
            rows += batch
            if enough and len(rows) >= enough:
                del rows[enough:]
                break
            if len(rows) > most:
                return held(runs, results + list(map(give_up, runs[len(results) :])))
        results.append(rows)
        if len(rows) > SOME_ROWS_MAX:
            hold_bytes(run, rows_bytes(rows))
        await run.yield_to_loop(len(rows) + 1)
    return held(runs, results)


def scattered(count: int, places: Sequence[int], results: list[Rows]) -> list[Rows]:
    """Return the rows of `count` runs, of which only those at `places` have been executed."""
    if len(places) == count:
        return results
    found = dict(zip(places, results, strict=True))
    return [found.get(at, []) for at in range(count)]
