"""Converts between commit timestamps and log sequence numbers (rules X6 and X7).

A *stream transaction* consists of all commits of one microsecond. A *position* is an LSN below which all commits are
done. LSNs mean the same in every slot and on every node.
"""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import LOGICAL_MASK, Timestamp, make_timestamp, physical_us
from txndb.txn.api import KV

LSNS_PER_US: Final = 2048
LSNS_PER_S: Final = LSNS_PER_US * 1_000_000
RESTART_MARGIN: Final = 60 * LSNS_PER_S
"""How far `restart_lsn` trails the confirmed position, because the LSNs of changes may lie below earlier commits."""
_FIRST_XID: Final = 3
_XID_COUNT: Final = 2**32 - _FIRST_XID


def commit_lsn(commit_us: int) -> int:
    return commit_us * LSNS_PER_US


def end_lsn(commit_us: int) -> int:
    """Return the position after all commits up to a microsecond."""
    return commit_us * LSNS_PER_US + 2


def change_lsn(commit_us: int, number: int, count: int) -> int:
    """Return the LSN of a transaction's change, numbered from 0. It is odd, and so differs from every commit's."""
    return commit_us * LSNS_PER_US - 2 * (count - number) + 1


def done_us(position: int) -> int:
    """Return the last microsecond whose commits lie below a position."""
    return (position - 1) // LSNS_PER_US


def end_of(microsecond: int) -> Timestamp:
    """Return the highest timestamp of a microsecond."""
    return make_timestamp(microsecond, LOGICAL_MASK)


def xid_of(commit_us: int) -> int:
    return _FIRST_XID + commit_us % _XID_COUNT


def current_lsn(kv: KV) -> int:
    """Return a position above every acknowledged commit (rule X8)."""
    return end_lsn(physical_us(kv.snapshot().fix()))
