"""The results of applying log entries."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence

import msgspec

from txndb.ids import Timestamp
from txndb.ranges.api import Settlement, Write
from txndb.ranges.command import Command
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.state.records import OutcomeRecord


class Verdict(enum.IntEnum):
    """The result of applying a command."""

    APPLIED = 0
    OTHER_TERM = 1
    OTHER_GENERATION = 2
    OUTCOME_EXISTS = 3
    TOO_OLD = 4
    NO_RECORD = 5
    NO_NEIGHBOUR = 6
    """A merge found no frozen range here: this replica cannot go on without a snapshot."""
    PREPARED = 7
    """An abort or a fence did nothing, because a parallel commit is prepared here (rule M8)."""


class Effect(msgspec.Struct, frozen=True, gc=False):
    """The result of one applied entry, for the leaseholder that proposed it."""

    index: int
    term: int
    command: Command | None
    verdict: Verdict
    outcome: OutcomeRecord | None = None
    right: RangeDescriptor | None = None
    resume: bytes = b""
    """Where a batch of GC stopped. It is empty if nothing is left."""
    part: Sequence[Write] = ()
    """The writes that a resolve has made visible, or dropped."""
    resume_after: bytes = b""
    """For outcome GC: the last attempt examined among those anchored at `resume`."""
    read_ts: Timestamp = Timestamp(0)
    """For a merge: the highest timestamp at which the right range was read."""
    pairs: Iterator[tuple[bytes, bytes]] | None = None
    """For a checksum: the state at this entry."""
    settled: Sequence[Settlement] = ()
    """The settlements that have made all of their attempt's writes here visible."""
