"""The replicated commands of a range, as they are stored in its Raft log.

Rule C1: every command carries its term and the descriptor generation it was checked under; apply rejects, on every
replica alike, a command of another term or generation. `txndb.ranges.state` applies them.
"""

from __future__ import annotations

import msgspec

from txndb.ids import AttemptId, RangeId, ReplicaId, Timestamp
from txndb.ranges.api import Settlement, TxnMeta, Write
from txndb.ranges.descriptor import RangeDescriptor
from txndb.storage.engine import Op


class OnePhaseCommand(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Store the writes and the outcome of a single-range transaction in one entry (rule M2)."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    anchor: bytes
    writes: list[Write]


class PrepareCommand(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Store a participant's writes without making them visible. They commit at or above `bound` (rule M3)."""

    term: int
    generation: int
    txn: TxnMeta
    bound: Timestamp
    anchor: bytes
    writes: list[Write]
    parallel: bool = False
    """If set, a fence on any key rejects the command (rule M8). This and `listed_keys` need cluster version 7."""
    listed_keys: list[bytes] = []
    """At the anchor of a parallel commit, every key that the attempt writes."""


class DecideCommand(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Record COMMITTED at `at`, if the attempt is still prepared here (rule M5). A single part is resolved too."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    anchor: bytes
    participants: list[bytes]


class AbortCommand(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """Record ABORTED, unless the attempt already has an outcome (rule M7)."""

    term: int
    generation: int
    attempt: AttemptId
    anchor: bytes
    force: bool = False
    """Without this, a parallel commit that is prepared at its anchor stays (rule M8). Since cluster version 7."""


class ResolveCommand(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Make a part of the attempt's prepared writes visible at `at`, or drop them (`at` == 0)."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    key: bytes = b""
    """Resolve the part that holds this key, for which a reader waits. By default, the lowest. Since cluster version
    2."""


class ForgetCommand(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Drop the participants from the outcome record, because all have resolved (rule M5)."""

    term: int
    generation: int
    attempt: AttemptId
    anchor: bytes


class SplitCommand(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """Cut the range at `cut`; the right half becomes range `right_id` (rule R1)."""

    term: int
    generation: int
    cut: bytes
    right_id: RangeId
    right_replicas: tuple[ReplicaId, ...]
    mergeable: bool = False


class GcCommand(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Raise the threshold and collect shadowed versions in [start, end), at most `rows_max` of them, having looked at
    little more than `examined_max` versions."""

    term: int
    generation: int
    threshold: Timestamp
    start: bytes
    end: bytes
    rows_max: int
    examined_max: int = 65_536


class OutcomeGcCommand(msgspec.Struct, frozen=True, array_like=True, tag=9, gc=False):
    """Raise `outcome_gc_ts` and drop settled outcomes of older attempts anchored in [start, end) (rule M6).

    One entry looks at `records_max` records at most, whatever their anchors; the next one continues after the record of
    the attempt `after` at the anchor `start`.
    """

    term: int
    generation: int
    before: Timestamp
    start: bytes
    end: bytes
    records_max: int
    after: bytes = b""


class ClearCommand(msgspec.Struct, frozen=True, array_like=True, tag=20, gc=False):
    """Raise the threshold and remove all versions in [start, end), a span that no descriptor has named since before the
    threshold. Since cluster version 7."""

    term: int
    generation: int
    threshold: Timestamp
    start: bytes
    end: bytes


class IngestCommand(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Write versions of keys that no reader can see yet. Since cluster version 2."""

    term: int
    generation: int
    at: Timestamp
    writes: list[Write]
    versions: list[Op] = []
    """More versions, already encoded as engine operations for all replicas. Since cluster version 3."""
    lowest: bytes = b""
    highest: bytes = b""
    """`lowest` and `highest` are the first and the last key in `versions`."""


class FixBoundCommand(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Fix the bound of an attempt's staged writes (rule M3). Since cluster version 2."""

    term: int
    generation: int
    attempt: AttemptId
    bound: Timestamp


class FreezeCommand(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """Serve and apply nothing until this generation of the left neighbour has merged the range, or is over (G14).
    This and all later commands need cluster version 3."""

    term: int
    generation: int
    left: RangeDescriptor
    read_ts: Timestamp


class ThawCommand(msgspec.Struct, frozen=True, array_like=True, tag=13, gc=False):
    """End the freeze, because the left neighbour has advanced without merging this range."""

    term: int
    generation: int


class MergeCommand(msgspec.Struct, frozen=True, array_like=True, tag=14, gc=False):
    """Merge the right neighbour, which is frozen with this descriptor on every node that holds it (R2)."""

    term: int
    generation: int
    right: RangeDescriptor


class SetMergeableCommand(msgspec.Struct, frozen=True, array_like=True, tag=15, gc=False):
    """Start the next generation, and set whether the range may be merged into its left neighbour."""

    term: int
    generation: int
    mergeable: bool


class CloseCommand(msgspec.Struct, frozen=True, array_like=True, tag=16, gc=False):
    """Close timestamp `at`: no later entry writes at or below it, except to resolve prepared writes (G15)."""

    term: int
    generation: int
    at: Timestamp


class ChecksumCommand(msgspec.Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Make every replica compute the checksum of its state as of this entry."""

    term: int
    generation: int


class FenceCommand(msgspec.Struct, frozen=True, array_like=True, tag=30, gc=False):
    """Unless the attempt has prepared `key`, make every later prepare of it fail (rule M8). Since cluster version 7."""

    term: int
    generation: int
    attempt: AttemptId
    key: bytes


class ForgetManyCommand(msgspec.Struct, frozen=True, array_like=True, tag=31, gc=False):
    """A `ForgetCommand` for each of the attempts. Since cluster version 7."""

    term: int
    generation: int
    attempts: list[AttemptId]


class SettleCommand(msgspec.Struct, frozen=True, array_like=True, tag=32, gc=False):
    """A `DecideCommand` or a `ResolveCommand` for each of several attempts. Since cluster version 7."""

    term: int
    generation: int
    settlements: list[Settlement]


Command = (
    OnePhaseCommand
    | PrepareCommand
    | DecideCommand
    | AbortCommand
    | ResolveCommand
    | ForgetCommand
    | SplitCommand
    | GcCommand
    | OutcomeGcCommand
    | ClearCommand
    | IngestCommand
    | FixBoundCommand
    | FreezeCommand
    | ThawCommand
    | MergeCommand
    | SetMergeableCommand
    | CloseCommand
    | ChecksumCommand
    | FenceCommand
    | ForgetManyCommand
    | SettleCommand
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)

encode_command = _encoder.encode


def decode_command(data: bytes) -> Command:
    """Decode the command in a Raft entry. Raises `msgspec.DecodeError` if it is malformed."""
    return _decoder.decode(data)
