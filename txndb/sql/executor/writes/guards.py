"""The locks with which the writers under an EXCLUDE or DEFERRABLE unique constraint queue before its check (rule K13).

The check reads a *group*: the index entries with one prefix. If two writers both locked the group shared, each would
keep the other from committing its entry. So a writer first locks a *guard* exclusively. That is a span at the start of
the group, where no entry is stored. The guards of two rows overlap whenever the rows can conflict:

    group's prefix, 00 01, checksum of the columns WITH =, [lower bound, upper bound) of the first range WITH &&

The check then reads without locks. A transaction that must lock its reads queues on the group's first key instead, and
its shared lock on the group, or at least on `guards_span`, conflicts with all guards.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final
from zlib import crc32

from txndb.encoding.keys import prefix_end
from txndb.sql.executor.context import REQUEST_ROWS, ExecContext
from txndb.sql.executor.writes.writer import txn_of
from txndb.txn.api import ReadView, Span

ALL_VALUES: Final[Span] = (b"", b"\xff")
GUARDS_MAX: Final = 64
"""More guards than this in one group are locked as one span."""
_BOUND_BYTES_MAX: Final = 128
_MARKER: Final = b"\x00\x01"
"""This sorts after the existence key of the group's prefix, and before the tag of any value."""


def guard_of(equal_values: bytes = b"", bounds: Span = ALL_VALUES) -> Span:
    """Return a row's guard without the group's prefix. All members of a cluster must compute the same one."""
    head = _MARKER + crc32(equal_values).to_bytes(4, "big")
    lower, upper = bounds
    if len(upper) > _BOUND_BYTES_MAX:
        upper = prefix_end(upper[:_BOUND_BYTES_MAX])
    return head + lower[:_BOUND_BYTES_MAX], head + upper


def guards_span(group_start: bytes) -> Span:
    """Return the span that holds all guards of a group."""
    return group_start + _MARKER, prefix_end(group_start + _MARKER)


async def lock_guards(groups: Mapping[bytes, Sequence[Span]], x: ExecContext) -> ReadView:
    """Lock the guards of groups, which are given by their first keys. Return the view in which to check the groups."""
    txn = txn_of(x)
    if not txn.may_use_guards:
        await txn.lock(sorted(groups))
        return txn
    for start in sorted(groups):
        guards = sorted(groups[start])
        if len(guards) > GUARDS_MAX:
            guards = [(guards[0][0], max(upper for _, upper in guards))]
        for lower, upper in guards:
            await txn.lock_span(start + lower, start + upper)
            await x.yield_to_loop(REQUEST_ROWS)
    return await txn.guarded_view()
