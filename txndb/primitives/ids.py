"""Distinct types for the identifiers that all layers use."""

from __future__ import annotations

from typing import Final, NewType

NodeId = NewType("NodeId", int)
"""The id of a cluster member. It is allocated through consensus and never reused; 0 means none."""

RangeId = NewType("RangeId", int)
"""The id of a range. Range 1 holds the meta index and the other system data."""

ReplicaId = NewType("ReplicaId", int)
"""The id of a replica. It is never reused within its range; 0 means none."""

Timestamp = NewType("Timestamp", int)
"""A hybrid logical clock timestamp: `microseconds since the Unix epoch << 12 | logical counter`.

On disk it takes 8 big-endian bytes.
"""

AttemptId = NewType("AttemptId", bytes)
"""The id of one attempt (one try) of a transaction. Each retry gets a new one.

Its 16 bytes are the start timestamp (8), the node id (3), the node's incarnation number (2) and a counter (3).
"""

Token = NewType("Token", bytes)
"""The id of a transaction's entry in a range's lock table: range id, Raft term and counter, as 8 big-endian bytes each.

If the leaseholder does not know a transaction's token, the transaction has lost its locks and must abort (rule K1).
"""

TIMESTAMP_MAX = Timestamp((1 << 64) - 1)
"""A value later than every real timestamp. Timestamps are unsigned, and last until the year 2112."""
LOGICAL_BITS = 12
LOGICAL_MASK = (1 << LOGICAL_BITS) - 1


def make_timestamp(physical_us: int, logical: int = 0) -> Timestamp:
    """Build a timestamp from microseconds since the Unix epoch and a logical counter below 4096."""
    return Timestamp(physical_us << LOGICAL_BITS | logical)


def physical_us(timestamp: Timestamp) -> int:
    """The physical part of a timestamp, microseconds since the epoch."""
    return timestamp >> LOGICAL_BITS


def make_attempt_id(start: Timestamp, node: NodeId, incarnation: int, counter: int) -> AttemptId:
    """Build the id of a new try of a transaction.

    It is unique, because a node never repeats the same combination of timestamp, incarnation (which identifies one
    start of its process) and counter.
    """
    return AttemptId(
        start.to_bytes(8, "big")
        + node.to_bytes(3, "big")
        + (incarnation & 0xFFFF).to_bytes(2, "big")
        + (counter & 0xFFFFFF).to_bytes(3, "big")
    )


def attempt_start(attempt: AttemptId) -> Timestamp:
    """Return the start timestamp that is encoded in the id of a transaction attempt.

    A range compares it with its `outcome_gc_ts`, to tell whether the attempt's commit record may have expired (rule
    M6).
    """
    return Timestamp(int.from_bytes(attempt[:8], "big"))


PROCESSES_MAX: Final = (1 << 20) - 1
"""The low bits of a process id number the sessions of a node up to this. The bits above them name the node."""
