"""Tests of the index that a lock table uses to find the requests waiting for a key."""

from __future__ import annotations

from txndb.primitives.ids import RangeId
from txndb.ranges.api import TxnMeta
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import LockTable


def test_releasing_a_lock_examines_only_the_next_waiter_for_the_released_key(monkeypatch):
    table, entries = LockTable(RangeId(1), 1), []
    for age in range(1, 301):
        name = age.to_bytes(2)
        txn = TxnMeta(attempt=name, age_ts=age, age_id=name, gateway=1, incarnation=1)
        entries.append(table.open(txn, b""))
        table.acquire(entries[-1], [(b"abc"[age % 3 :], None, EXCLUSIVE)], age)
    examined, wound_conflicting = [], table._wound_conflicting
    monkeypatch.setattr(
        table, "_wound_conflicting", lambda one: examined.append(one) or wound_conflicting(one)
    )
    table.release(entries[0])
    assert [one.parked for one in table.granted] == [one.parked for one in examined] == [4]
    assert table.are_unwanted([b"other"], EXCLUSIVE)
    table.validate()
