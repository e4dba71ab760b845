"""The two kinds of numbers that objects have (rule D13).

A *storage id* names the keys of an index or the counter of a sequence. It is a value of the id counter, and is
never used again. Like PostgreSQL's full transaction id, it consists of an epoch and 32 lower bits.

An *oid* is an object's identity, and the id of its descriptor. The allocator hands out only values whose lower bits are
a free oid, so one value gives an object both numbers. In epoch 0 they are equal.
"""

from __future__ import annotations

from typing import Final

EPOCH_IDS: Final = 1 << 32
OID_END: Final = 1 << 26
"""An epoch ends before this oid, so that every kind of type can compute its own oid from it (`types.core`)."""


def oid_of(allocated_id: int) -> int:
    return allocated_id % EPOCH_IDS


def epoch_of(allocated_id: int) -> int:
    return allocated_id // EPOCH_IDS
