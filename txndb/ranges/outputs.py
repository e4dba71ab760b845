"""The outputs of a replica and its leaseholder: values that describe an action, such as sending a response.

Handling an event only changes the replica's state and appends to its outbox. The node carries out the actions
afterwards. So each handler can be understood by itself, and no recipient of an output can call back into the middle of
it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import NamedTuple

from txndb.primitives.ids import NodeId, Timestamp
from txndb.ranges import api
from txndb.ranges.contention import Conflict
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.locks import LockEntry, LockTable
from txndb.ranges.state import Effect

Handle = Hashable
"""Identifies the request to answer. Ranges only store it and hand it back. None means that no response is wanted."""


class Handover:
    """The locks and the highest read timestamp that a new leaseholder inherits. They are valid only in `term`.

    They come from the previous leader in a lease transfer (L4), and `generation` and `end` are then those of its
    descriptor. Or they come from the parent range of a split on the same node (R1), and `generation` is then 0.
    """

    __slots__ = ("end", "entries", "generation", "is_arriving", "read_ts", "table", "term")

    def __init__(
        self, term: int, read_ts: Timestamp, entries: list[LockEntry], generation: int = 0, end: bytes = b""
    ) -> None:
        self.term = term
        self.read_ts = read_ts
        self.entries = entries
        self.generation = generation
        self.end = end
        self.table: LockTable | None = None
        """The index of the locks, if they come in pieces."""
        self.is_arriving = False
        """Whether pieces are missing. The new leaseholder must not serve yet."""

    def fits(self, descriptor: RangeDescriptor) -> bool:
        """Whether the range still has the boundaries for which this handover was made."""
        return self.generation in (0, descriptor.generation) or self.end == descriptor.end


class SendResponse(NamedTuple):
    """Send `response` to the sender of the request that `handle` identifies."""

    handle: Handle
    response: api.Response


class NotifyWounded(NamedTuple):
    """Notify the entry's gateway that its transaction was wounded."""

    entry: LockEntry
    why: api.Wounded


class AskToYield(NamedTuple):
    """Tell a reader's gateway that its lock on `key` is in the way. If that is urgent, it must yield at once (K10)."""

    reader: api.TxnMeta
    key: bytes
    is_urgent: bool
    conflict: Conflict | None


class HurryCommit(NamedTuple):
    """Tell a gateway that a request waits for its prepared attempt (M9)."""

    txn: api.TxnMeta


class RecallLocks(NamedTuple):
    """Ask a gateway to promise that it will never report this attempt's locks to a new leader (Y2)."""

    txn: api.TxnMeta


class AskForLocks(NamedTuple):
    """Ask all members for their locks in the range, and pass them to `Leaseholder.on_reports` (Y1)."""


class SendProbe(NamedTuple):
    """Send a deadlock probe to the gateway of the transaction `probe.target`."""

    probe: api.Probe


class OfferLocks(NamedTuple):
    """Keep the pieces of a large lock table, for the leader of `term` to fetch (L4)."""

    term: int
    pieces: Iterator[bytes]


class FetchLocks(NamedTuple):
    """Fetch the pieces of a handover's lock table from the old leader's node (L4)."""

    source: NodeId
    handover: Handover


class WakeIn(NamedTuple):
    """Call `on_time` again in about this long."""

    delay_us: int


class RaftReady(NamedTuple):
    """The Raft machine has something to persist, send or apply."""


class NeedsLeader(NamedTuple):
    """A request has reached this quiescent follower, and the range may have no leader (Z1)."""


class AwaitsSupport(NamedTuple):
    """A request waits until the reply to a node heartbeat gives this quiescent leader its lease (Z2)."""


class StartedServing(NamedTuple):
    """The replica has become a serving leaseholder."""


class DescriptorChanged(NamedTuple):
    """The range's descriptor changed."""

    descriptor: RangeDescriptor


class SplitApplied(NamedTuple):
    """A split was applied. The right half's state is in the engine, and the store must create its replica (P5)."""

    right: RangeDescriptor
    handover: Handover | None


class Collected(NamedTuple):
    """A batch of garbage collection applied. `effect.resume` is where the next one starts."""

    effect: Effect


class MergeApplied(NamedTuple):
    """A merge applied: the right range's replica must be destroyed at once."""

    right: RangeDescriptor


class NeedsSnapshot(NamedTuple):
    """The replica cannot apply its next log entry, and needs a Raft snapshot to continue."""


class IngestsPending(NamedTuple):
    """The replica has ingests whose versions must still be written to the engine (Z8)."""


class ComputeChecksum(NamedTuple):
    """Compute the checksum of the replica's data (`effect.pairs`), so that it can be compared with other replicas."""

    effect: Effect


Output = (
    SendResponse
    | NotifyWounded
    | AskToYield
    | HurryCommit
    | RecallLocks
    | AskForLocks
    | SendProbe
    | OfferLocks
    | FetchLocks
    | WakeIn
    | RaftReady
    | NeedsLeader
    | AwaitsSupport
    | StartedServing
    | DescriptorChanged
    | SplitApplied
    | Collected
    | MergeApplied
    | NeedsSnapshot
    | ComputeChecksum
    | IngestsPending
)
Outbox = list[Output]
