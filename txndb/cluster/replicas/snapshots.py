"""The wire format of a Raft snapshot: a header, chunks of key-value pairs, and the number of pairs (rules P4, G8).

The sender opens all its engine iterators without yielding to the event loop, so they all see the same state. The
checksum of each message also covers the preceding ones, whatever transport carries them
(`txndb.cluster.wire.envelopes`). A broken stream resumes with a new header, which identifies the same snapshot and
gives the number of the next chunk.

Invariant: a complete `IncomingSnapshot` has received exactly the data that `OutgoingSnapshot` read. Any difference
raises an error.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import chain

import msgspec

from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.member_calls import Call
from txndb.exceptions import DamagedError, InternalError, ProtocolError
from txndb.primitives.ids import RangeId, ReplicaId
from txndb.raft.types import SnapshotMessage
from txndb.ranges import keys
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.ranges.state import read_applied, read_settings
from txndb.storage.versioned import VersionedEngine

CHUNK_BYTES = 256 * 1024
RESEND_CHUNKS_MAX = 16
"""How many of the last chunks can be resent. This is more than any transport has in flight."""

Pairs = list[tuple[bytes, bytes]]


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    """The first message of a snapshot stream: the range's stored settings and applied state, and the message that is
    passed to Raft once all data has arrived.
    """

    range_id: RangeId
    message: SnapshotMessage
    settings: bytes
    applied: bytes
    first_chunk: int = 0

    @property
    def view(self) -> tuple[RangeId, SnapshotMessage]:
        """Identifies one leader's state at one index, which yields the same chunks whenever it is sent."""
        return self.range_id, self.message


POSITION = Call("snapshot position", SnapshotHeader, int)
"""Asks a receiver how many chunks of a snapshot it has."""


_encode = msgspec.msgpack.Encoder().encode
_decode_header = msgspec.msgpack.Decoder(SnapshotHeader).decode
_decode_chunk: Callable[[bytes], Pairs | int] = msgspec.msgpack.Decoder(Pairs | int).decode


class OutgoingSnapshot:
    """A Raft snapshot being sent: a consistent view of a range's data, which is read in chunks."""

    def __init__(self, engine: VersionedEngine, replica: Replica, to: ReplicaId) -> None:
        state = replica.state
        settings = engine.get(keys.settings_key(replica.range_id))
        applied = engine.get(keys.applied_key(replica.range_id))
        if state is None or settings is None or applied is None:
            raise InternalError(
                f"range {replica.range_id} cannot send a snapshot: its replica is uninitialized"
            )
        self.index = state.applied_index
        message = SnapshotMessage(
            to, replica.replica_id, replica.raft.term, self.index, state.applied_term, state.descriptor.config
        )
        self.head = SnapshotHeader(replica.range_id, message, settings, applied)
        self._unread = _encode_chunks(chain(*[engine.iterate(start, end) for start, end in state.spans()]))
        self._resendable: deque[bytes] = deque(maxlen=RESEND_CHUNKS_MAX)
        self.read_count = 0
        self.resume_from(0)

    def resume_from(self, position: int) -> bool:
        """Prepare `header` and `chunks` for a new stream that starts at chunk number `position`.

        Return False if that chunk is no longer buffered.
        """
        if not 0 <= self.read_count - position <= len(self._resendable):
            return False
        self._to_resend = list(self._resendable)[len(self._resendable) - (self.read_count - position) :]
        self._chain = Chain()
        self.header = self._chain.seal(_encode(msgspec.structs.replace(self.head, first_chunk=position)))
        return True

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the chunks that follow `header`. Call it once for each header."""
        for chunk in self._to_resend:
            yield self._chain.seal(chunk)
        for chunk in self._unread:
            self._resendable.append(chunk)
            self.read_count += 1
            yield self._chain.seal(chunk)


def _encode_chunks(pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[bytes]:
    chunk: Pairs = []
    size = count = 0
    for pair in pairs:
        chunk.append(pair)
        size += len(pair[0]) + len(pair[1])
        if size >= CHUNK_BYTES:
            count += len(chunk)
            yield _encode(chunk)
            chunk = []
            size = 0
    if chunk:
        yield _encode(chunk)
    yield _encode(count + len(chunk))


class IncomingSnapshot:
    """The part of a snapshot that has arrived."""

    def __init__(self, descriptor: RangeDescriptor, settings: bytes, applied: bytes) -> None:
        self.descriptor = descriptor
        self.settings = settings
        self.applied = applied
        self.pairs: Pairs = []
        """The pairs that are not in the engine yet."""
        self.in_place = False
        """Whether any pairs were written to the engine."""
        self.chunk_count = self.size_bytes = 0
        self._pair_count = 0
        self._announced_pair_count: int | None = None

    def take(self, chunk: bytes) -> None:
        """Add the next chunk, without its envelope."""
        try:
            pairs_or_count = _decode_chunk(chunk)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ProtocolError(f"invalid snapshot chunk: {error}") from error
        if self._announced_pair_count is not None:
            raise DamagedError(
                f"the snapshot of range {self.descriptor.range_id} has data after its last chunk"
            )
        self.chunk_count += 1
        self.size_bytes += len(chunk)
        if isinstance(pairs_or_count, int):
            self._announced_pair_count = pairs_or_count
        else:
            self.pairs += pairs_or_count
            self._pair_count += len(pairs_or_count)

    def must_be_whole(self) -> None:
        """Raise `DamagedError` unless the stream ended with the right number of pairs."""
        if self._announced_pair_count != self._pair_count:
            raise DamagedError(f"the snapshot of range {self.descriptor.range_id} is incomplete")


def read_header(header: bytes) -> tuple[SnapshotHeader, IncomingSnapshot]:
    """Decode a header, without its envelope, and start its snapshot. Raises `ProtocolError` if it is malformed."""
    try:
        head = _decode_header(header)
        descriptor = read_settings(head.settings).descriptor
        applied = read_applied(head.applied)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"invalid snapshot stream: {error}") from error
    declared = (head.range_id, head.message.index, head.message.index_term, head.message.config)
    if declared != (descriptor.range_id, applied.index, applied.term, descriptor.config):
        raise ProtocolError(
            f"the header of a Raft snapshot of range {head.range_id} does not match the snapshot's contents "
            "in range id, log index, term or replica configuration"
        )  # Such a snapshot might replace another range.
    return head, IncomingSnapshot(descriptor, head.settings, head.applied)
