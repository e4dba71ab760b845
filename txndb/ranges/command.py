"""The replicated commands of a range, as they are stored in its Raft log. `txndb.ranges.state` applies them.

Every command carries the Raft term and the descriptor generation under which the leaseholder checked it. If either
differs when the command is applied, every replica rejects it (rule C1).
"""

from __future__ import annotations

import msgspec

from txndb.primitives.ids import AttemptId, NodeId, RangeId, ReplicaId, Timestamp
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
    """Whether this is a parallel commit, which is rejected if recovery has blocked any of its keys with a
    `FenceCommand` (rule M8).
    """
    listed_keys: list[bytes] = []
    """Every key that a parallel commit writes, in any range. Set only in the range that records its outcome."""
    carried_locks: list[tuple[bytes, int]] = []
    """The locks of a parallel commit on the existence keys of `writes`, with their modes."""


class DecideCommand(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Record that a transaction committed at `at`, provided that it is still prepared in this range (rule M5).

    If its writes here came in a single prepare, they are also made visible.
    """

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
    """Abort even a parallel commit that is prepared in this range. Otherwise it is left alone, because it may already
    count as committed (rule M8).
    """


class ResolveCommand(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Make a transaction's prepared writes visible at `at`, or drop them if `at` is 0.

    A large transaction's writes are stored in several parts, and each command resolves one part.
    """

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    key: bytes = b""
    """A key that a reader is waiting for, so that the part of the writes that contains it is resolved first. By
    default, the lowest part is resolved.
    """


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
    """Raise the GC threshold, and delete the versions in [start, end) that no read at or above it can see.

    To bound the work, it deletes at most `rows_max` versions, and stops soon after examining `examined_max`. With an
    empty span, it only raises the threshold.
    """

    term: int
    generation: int
    threshold: Timestamp
    start: bytes
    end: bytes
    rows_max: int
    examined_max: int = 65_536
    bytes_max: int = 0
    """If set, it also stops soon after reading this many bytes of values."""
    due_ts: int = 0
    """A hint of releases 0.12 to 0.21 about when to scan the range again."""


class OutcomeGcCommand(msgspec.Struct, frozen=True, array_like=True, tag=9, gc=False):
    """Delete the commit and abort records of finished transactions older than `before` (rule M6).

    It raises `outcome_gc_ts`, and covers the records whose anchor keys lie in [start, end). One command examines at
    most `records_max` records. The next one resumes after the record with the anchor key `start` and the attempt id
    `after`.
    """

    term: int
    generation: int
    before: Timestamp
    start: bytes
    end: bytes
    records_max: int
    after: bytes = b""


class ClearCommand(msgspec.Struct, frozen=True, array_like=True, tag=20, gc=False):
    """Raise the GC threshold and remove all versions in [start, end), the span of a dropped table or index.

    The drop must precede the threshold, so that no valid read can need the data.
    """

    term: int
    generation: int
    threshold: Timestamp
    start: bytes
    end: bytes


class IngestCommand(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Write versions of keys that no reader can see yet. Only logs written below cluster version 22 hold it."""

    term: int
    generation: int
    at: Timestamp
    writes: list[Write]
    versions: list[Op] = []
    """More versions, already encoded as engine operations for all replicas."""
    lowest: bytes = b""
    highest: bytes = b""
    """`lowest` and `highest` are the first and the last key in `versions`."""


class FixBoundCommand(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Set the lowest commit timestamp for writes that were prepared in several parts without one (rule M3)."""

    term: int
    generation: int
    attempt: AttemptId
    bound: Timestamp


class FreezeCommand(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """Freeze the range for a merge into its neighbor `left`, so that it serves and applies nothing (G14).

    The freeze lasts until `left` has merged the range, or has moved to a later descriptor generation without doing so.
    """

    term: int
    generation: int
    left: RangeDescriptor
    read_ts: Timestamp


class ThawCommand(msgspec.Struct, frozen=True, array_like=True, tag=13, gc=False):
    """Unfreeze the range, because its left neighbor has moved to a later generation without merging it."""

    term: int
    generation: int


class MergeCommand(msgspec.Struct, frozen=True, array_like=True, tag=14, gc=False):
    """Merge the right neighbor into this range. All its replicas must be frozen, with the descriptor `right` (R2)."""

    term: int
    generation: int
    right: RangeDescriptor


class SetMergeableCommand(msgspec.Struct, frozen=True, array_like=True, tag=15, gc=False):
    """Set whether the range may be merged into its left neighbor, and increment its descriptor generation."""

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
    """Unless the attempt has prepared `key`, make every later prepare of it fail (rule M8)."""

    term: int
    generation: int
    attempt: AttemptId
    key: bytes


class ForgetManyCommand(msgspec.Struct, frozen=True, array_like=True, tag=31, gc=False):
    """A `ForgetCommand` for each of the attempts."""

    term: int
    generation: int
    attempts: list[AttemptId]


class SettleCommand(msgspec.Struct, frozen=True, array_like=True, tag=32, gc=False):
    """A `DecideCommand` or a `ResolveCommand` for each of several attempts."""

    term: int
    generation: int
    settlements: list[Settlement]


class RevokeLocksCommand(msgspec.Struct, frozen=True, array_like=True, tag=33, gc=False):
    """Raise the lock epoch, so that some nodes cannot reclaim their locks (rule Y2)."""

    term: int
    generation: int
    gateways: tuple[NodeId, ...]
    revokes_others: bool
    """Whether it concerns all nodes except `gateways`, instead of those."""


class RemoveVersionsCommand(msgspec.Struct, frozen=True, array_like=True, tag=34, gc=False):
    """Delete versions that no read at or above the GC threshold can see.

    The leader has found them after the threshold was raised, so applying the command reads nothing (rule Z4).
    """

    term: int
    generation: int
    versions: list[bytes]
    """Their engine keys."""
    size_bytes: int


class PackedIngestCommand(msgspec.Struct, frozen=True, array_like=True, tag=35, gc=False):
    """Carries an `api.PackedIngest`. Replicas store its versions later (rule Z8)."""

    term: int
    generation: int
    at: Timestamp
    lowest: bytes
    highest: bytes
    writes: bytes


class FinishIngestCommand(msgspec.Struct, frozen=True, array_like=True, tag=36, gc=False):
    """Store the pending ingests in [start, end) now."""

    term: int
    generation: int
    start: bytes
    end: bytes
    waits: bool
    """Whether the command applies only when that is done."""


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
    | RevokeLocksCommand
    | RemoveVersionsCommand
    | PackedIngestCommand
    | FinishIngestCommand
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)

encode_command = _encoder.encode


def decode_command(data: bytes) -> Command:
    """Decode the command in a Raft entry. Raises `msgspec.DecodeError` if it is malformed."""
    return _decoder.decode(data)
