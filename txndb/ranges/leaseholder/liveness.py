"""Finds locks that are held for transactions whose gateways have died or have forgotten them (K5)."""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import AttemptId
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.resources.limits import HEARTBEAT_MISSED_US

ASK_AFTER_US: Final = 1_000_000
"""A gateway that confirmed a transaction as running within this time is not asked about it again."""


def gateways_to_ask(locks: LockTable, now_us: int, *, late: bool) -> tuple[list[LockEntry], list[AttemptId]]:
    """Return the lock entries whose gateways should be asked if the transaction is still running, and the ids of the
    attempts whose gateways have not answered for too long.

    This is called about once a second. `late` means that the call was delayed. A missing answer then proves nothing,
    because this node may have been suspended and unable to receive it.

    Entries that are PROPOSED or COMMITTING advance without their gateway, and are skipped. A large commit sends
    hundreds of prepares in a row, so it is nearly always PROPOSED when this is called.
    """
    ask: list[LockEntry] = []
    silent: list[AttemptId] = []
    for entry in locks.entries.values():
        if entry.state in (EntryState.PROPOSED, EntryState.COMMITTING):
            entry.asked_us = 0
        elif entry.asked_us and not late and now_us - entry.asked_us > HEARTBEAT_MISSED_US:
            silent.append(entry.attempt)
        elif entry.asked_us or now_us - entry.heard_us > ASK_AFTER_US:
            if late or not entry.asked_us:
                entry.asked_us = now_us
            ask.append(entry)
    return ask, silent
