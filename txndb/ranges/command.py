"""The replicated commands of a range, as they stand in its Raft log.

Rule C1: every command carries its term and the descriptor generation it was checked under; apply rejects, on every
replica alike, a command of another term or generation. `txndb.ranges.state` applies them.
"""

from __future__ import annotations

import msgspec

from txndb.ids import AttemptId, RangeId, ReplicaId, Timestamp
from txndb.ranges.api import TxnMeta, Write
from txndb.ranges.descriptor import RangeDescriptor
from txndb.storage.engine import Op


class OnePhaseCommand(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Writes and outcome of a one-range transaction in one entry (rule M2)."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    anchor: bytes
    writes: list[Write]


class PrepareCommand(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A participant's writes, durable but not visible, with the bound b (rule M3)."""

    term: int
    generation: int
    txn: TxnMeta
    bound: Timestamp
    anchor: bytes
    writes: list[Write]


class DecideCommand(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """COMMITTED at c, only while the attempt's prepare record exists here (rule M5); resolves the local part."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    anchor: bytes
    participants: list[bytes]


class AbortCommand(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """ABORTED, unless an outcome is recorded already (rule M7)."""

    term: int
    generation: int
    attempt: AttemptId
    anchor: bytes


class ResolveCommand(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Make a part of the attempt's prepared writes visible at `at`, or drop them (`at` == 0)."""

    term: int
    generation: int
    attempt: AttemptId
    at: Timestamp
    key: bytes = b""
    """The part that has it, where a reader waits for one; else the lowest. Since cluster version 2."""


class ForgetCommand(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Every participant resolved: the outcome keeps its verdict only (rule M5)."""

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
    loose: bool = False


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

    One entry looks at `records_max` records at most, whatever their anchors; the next one goes on behind the record of
    the attempt `after` at the anchor `start`.
    """

    term: int
    generation: int
    before: Timestamp
    start: bytes
    end: bytes
    records_max: int
    after: bytes = b""


class IngestCommand(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Versions of keys that nobody can see yet. Since cluster version 2."""

    term: int
    generation: int
    at: Timestamp
    writes: list[Write]
    versions: list[Op] = []
    """More of them, as the engine takes them: made once for all replicas. Since cluster version 3."""
    lowest: bytes = b""
    highest: bytes = b""
    """The first and the last key of these."""


class BoundCommand(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """The bound b of an attempt's staged writes (rule M3). Since cluster version 2."""

    term: int
    generation: int
    attempt: AttemptId
    bound: Timestamp


class FreezeCommand(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """Serve and apply nothing until this generation of the left neighbour has merged the range, or is over (G14).
    Since cluster version 3, as all that follow."""

    term: int
    generation: int
    left: RangeDescriptor
    read_ts: Timestamp


class ThawCommand(msgspec.Struct, frozen=True, array_like=True, tag=13, gc=False):
    """The left neighbour has gone on without this range."""

    term: int
    generation: int


class MergeCommand(msgspec.Struct, frozen=True, array_like=True, tag=14, gc=False):
    """Take in the right neighbour, which is frozen with this descriptor on every node that holds it (R2)."""

    term: int
    generation: int
    right: RangeDescriptor


class BorderCommand(msgspec.Struct, frozen=True, array_like=True, tag=15, gc=False):
    """Begin the next generation, with a start that is loose or not."""

    term: int
    generation: int
    loose: bool


class CloseCommand(msgspec.Struct, frozen=True, array_like=True, tag=16, gc=False):
    """No later entry writes at or below `at`, but to resolve what is prepared (G15)."""

    term: int
    generation: int
    at: Timestamp


class ChecksumCommand(msgspec.Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Every replica sums its state up as it is at this entry."""

    term: int
    generation: int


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
    | IngestCommand
    | BoundCommand
    | FreezeCommand
    | ThawCommand
    | MergeCommand
    | BorderCommand
    | CloseCommand
    | ChecksumCommand
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)

encode_command = _encoder.encode


def decode_command(data: bytes) -> Command:
    """The command in a Raft entry; raises `msgspec.DecodeError` for bytes that are none."""
    return _decoder.decode(data)
