"""The results of applying log entries."""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence

import msgspec

from txndb.primitives.ids import Timestamp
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
    """A merge did not find the frozen right range on this node, so this replica needs a Raft snapshot to continue."""
    PREPARED = 7
    """An abort or a `FenceCommand` did nothing, because the parallel commit that it targets is prepared
    here (rule M8).
    """


class Effect(msgspec.Struct, frozen=True, gc=False):
    """The result of one applied entry, for the leaseholder that proposed it."""

    index: int
    term: int
    command: Command | None
    verdict: Verdict
    outcome: OutcomeRecord | None = None
    right: RangeDescriptor | None = None
    resume: bytes = b""
    """The key at which the next garbage collection or resolve command should continue, or b"" if nothing is left."""
    part: Sequence[Write] = ()
    """The writes that a resolve has made visible, or dropped. For a prepare that stored only some of its writes, the
    first and the last of those.
    """
    resume_after: bytes = b""
    """For garbage collection of transaction outcomes: the last attempt id examined under the anchor key `resume`."""
    read_ts: Timestamp = Timestamp(0)
    """For a merge: the highest timestamp at which the right range was read."""
    pairs: Iterator[tuple[bytes, bytes]] | None = None
    """For a checksum: the state at this entry."""
    settled: Sequence[Settlement] = ()
    """For a `SettleCommand`: the transactions whose prepared writes in this range are now all visible."""
