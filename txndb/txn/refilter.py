"""Runs a scan's pushed-down filter or aggregate at the gateway, after it raised an error at a leaseholder.

That error need not fail the statement: the row was not locked (rule K2), the transaction may have overwritten it, or
the leaseholder may run an earlier release that does not know a type. At the gateway, the program sees exactly the rows
that the reader sees.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from itertools import islice

from txndb.encoding.columns import DecodedColumns
from txndb.encoding.rows import join_rows
from txndb.errors import TxndbError
from txndb.storage.mvcc import PAGE_ROWS_MAX, ScanReducer
from txndb.txn.api import KeyValue, Predicate, ProgramCompiler


def is_expression_error(error: TxndbError) -> bool:
    """Whether evaluating an expression can raise this error. The error then reveals something about a row (rule K8)."""
    return error.code[:2] in ("0A", "22", "23", "42", "54")


def compile_filter(compile_program: ProgramCompiler, program: bytes) -> Predicate | None:
    """Return the filter of a scan over buffered writes, which never has a program that reduces rows."""
    predicate = compile_program(program) if program else None
    assert not isinstance(predicate, ScanReducer)
    return predicate


async def refiltered(
    pages: AsyncIterator[list[KeyValue]], program: Predicate | ScanReducer, limit: int
) -> AsyncIterator[list[KeyValue]]:
    """Apply the program to the pages of an unfiltered scan, yielding what a scan with the program would."""
    remaining = limit or None
    async for page in pages:
        for first in range(0, len(page), PAGE_ROWS_MAX):
            pairs = page[first : first + PAGE_ROWS_MAX]
            if isinstance(program, ScanReducer):
                add_page, finish = program.start()
                add_page(join_rows([value for _, value in pairs]), DecodedColumns())
                yield [(b"", finish())]
            elif matches := list(islice((pair for pair in pairs if program(pair[1])), remaining)):
                yield matches
                if remaining and not (remaining := remaining - len(matches)):
                    return
            await asyncio.sleep(0)
