"""The outputs of a replica and its leaseholder: values that the driver carries out after each step.

A step changes the state machine and appends to its outbox, and nothing happens outside before the step is over. So a
step can be read by itself, and no recipient of an output can call back into the middle of it.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import NamedTuple

from txndb.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.locks import LockEntry
from txndb.ranges.state import Effect

Handle = Hashable
"""Identifies the request to answer. Ranges only store it and hand it back. None means that no response is wanted."""


class Handover:
    """Locks and `read_ts` for exactly one term. They come from a split on the same node (R1; `generation` is 0), or
    from the previous leader, whose descriptor had this generation and end (L4)."""

    __slots__ = ("end", "entries", "generation", "read_ts", "term")

    def __init__(
        self, term: int, read_ts: Timestamp, entries: list[LockEntry], generation: int = 0, end: bytes = b""
    ) -> None:
        self.term = term
        self.read_ts = read_ts
        self.entries = entries
        self.generation = generation
        self.end = end

    def fits(self, descriptor: RangeDescriptor) -> bool:
        """Whether the range still has the boundaries for which this handover was made."""
        return self.generation in (0, descriptor.generation) or self.end == descriptor.end


class SendResponse(NamedTuple):
    """Send an answer."""

    handle: Handle
    response: api.Response


class NotifyWounded(NamedTuple):
    """Notify the entry's gateway that its transaction was wounded."""

    entry: LockEntry
    why: api.Wounded


class SendProbe(NamedTuple):
    """Send a probe to its target's gateway."""

    probe: api.Probe


class WakeIn(NamedTuple):
    """Call `on_time` again in about this long."""

    delay_us: int


class RaftReady(NamedTuple):
    """The Raft machine has something to persist, send or apply."""


class StartedServing(NamedTuple):
    """The replica has become a serving leaseholder."""


class DescriptorChanged(NamedTuple):
    """The range's descriptor changed."""

    descriptor: RangeDescriptor


class SplitApplied(NamedTuple):
    """A split applied: the right half's state is in the engine, its replica is to be created (P5)."""

    right: RangeDescriptor
    handover: Handover | None


class Collected(NamedTuple):
    """A batch of garbage collection applied. `effect.resume` is where the next one starts."""

    effect: Effect


class MergeApplied(NamedTuple):
    """A merge applied: the right range's replica must be destroyed at once."""

    right: RangeDescriptor


class NeedsSnapshot(NamedTuple):
    """The state cannot follow the log: a snapshot must take its place."""


class ComputeChecksum(NamedTuple):
    """Compute the checksum of `effect.pairs`."""

    effect: Effect


Output = (
    SendResponse
    | NotifyWounded
    | SendProbe
    | WakeIn
    | RaftReady
    | StartedServing
    | DescriptorChanged
    | SplitApplied
    | Collected
    | MergeApplied
    | NeedsSnapshot
    | ComputeChecksum
)
Outbox = list[Output]
