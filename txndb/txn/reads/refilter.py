"""Runs a scan's pushed-down filter or aggregate again at the gateway, after it raised an error at a leaseholder.

The leaseholder's error must not simply fail the statement. The offending row was not locked yet (rule K2), or the
transaction may have overwritten it in its own buffer. A leaseholder also gives up on a slow regular expression, because
it cannot pause. At the gateway, the filter or aggregate sees exactly the rows that the transaction sees.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

from txndb.encoding.columns import DecodedColumns
from txndb.encoding.rows import join_rows
from txndb.exceptions import TxndbError
from txndb.storage.mvcc import PAGE_ROWS_MAX, ScanReducer
from txndb.txn.api import KeyValue, Predicate, ProgramCompiler

T = TypeVar("T")

AT_GATEWAY: Final = ContextVar("at_gateway", default=False)
"""Whether a program runs at the gateway, where it may pause like any other expression of its statement."""


def _at_gateway(function: Callable[..., T], *arguments: Any) -> T:
    token = AT_GATEWAY.set(True)
    try:
        return function(*arguments)
    finally:
        AT_GATEWAY.reset(token)


def is_expression_error(error: TxndbError) -> bool:
    """Return whether evaluating an expression can raise this class of error, such as a division by zero.

    Such an error reveals something about a row's contents, so the row has to be locked like any other that is read
    (rule K8).
    """
    return error.code[:2] in ("0A", "22", "23", "42", "54")


def compile_filter(compile_program: ProgramCompiler, program: bytes) -> Predicate | None:
    """Compile a scan's pushed-down `program` into a predicate, to filter the transaction's own buffered writes.

    Return None if the program is empty. It must not be an aggregate.
    """
    predicate = compile_program(program) if program else None
    assert not isinstance(predicate, ScanReducer)
    return predicate and partial(_at_gateway, predicate)


async def refiltered(
    pages: AsyncIterator[list[KeyValue]], program: Predicate | ScanReducer, limit: int
) -> AsyncIterator[list[KeyValue]]:
    """Apply a filter or partial aggregate at the gateway, to the pages of an unfiltered scan.

    The output is the same as if `program` had been pushed down to the leaseholder.
    """
    remaining = limit or None
    await asyncio.sleep(0)  # The leaseholder may be on this node, and have used up a turn.
    async for page in pages:
        for first in range(0, len(page), PAGE_ROWS_MAX):
            pairs = page[first : first + PAGE_ROWS_MAX]
            if isinstance(program, ScanReducer):
                add_page, finish = program.start()
                _at_gateway(add_page, join_rows([value for _, value in pairs]), DecodedColumns())
                yield [(b"", finish())]
            elif matches := list(
                islice((pair for pair in pairs if _at_gateway(program, pair[1])), remaining)
            ):
                yield matches
                if remaining and not (remaining := remaining - len(matches)):
                    return
            await asyncio.sleep(0)
