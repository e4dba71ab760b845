"""The stored state of a sequence, from which nodes take blocks of values."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.executor.sequences import old_counter

SHARES: Final = 16
"""A block takes at most 1/SHARES of the remaining values, so that other nodes still get some."""
_DEMOTED: Final = "demoted"


class Counter(msgspec.Struct, frozen=True):
    """A sequence's stored state. `last_value` is the end of the last block that was taken."""

    last_value: int
    is_called: bool
    holders: tuple[int, ...] = ()
    """The nodes that may hold a block of values, ending with the node that took the latest one."""
    source: int = 0
    """The node whose block serves all ordered calls (rule Y11), or 0."""

    @staticmethod
    def decode(sequence: SequenceDesc, data: bytes, members: Callable[[], Iterable[int]]) -> Counter:
        """Decode a counter. The old form (`old_counter`) lists no holders, so all `members` count as such."""
        stored = msgspec.msgpack.decode(data)
        if isinstance(stored, dict):
            return msgspec.convert(stored, Counter)
        return Counter(*old_counter.from_old_counter(sequence, stored), holders=tuple(members()))

    def encode(self) -> bytes:
        fields = msgspec.structs.asdict(self)
        if not self.source:
            del fields["source"]
        return msgspec.msgpack.encode(fields)

    def next_values(self, sequence: SequenceDesc, count: int) -> range:
        """The next block, of at most `count` values. Raises 2200H at the end of a sequence without CYCLE."""
        step = sequence.increment
        near, far = (sequence.lowest, sequence.max_value)[:: 1 if step > 0 else -1]
        first = self.last_value + step * self.is_called
        if (far - first) * step < 0:
            if not sequence.cycle:
                which = "maximum" if step > 0 else "minimum"
                raise sql_error(
                    SqlState.SEQUENCE_GENERATOR_LIMIT_EXCEEDED,
                    f'nextval: reached {which} value of sequence "{sequence.name}" ({far})',
                )
            first = near
        count = max(1, min(count, (far - first) // step // SHARES))
        return range(first, first + count * step, step)

    def after_skipping(self, sequence: SequenceDesc, count: int) -> Counter:
        """Return the counter after `count` further values. Without CYCLE, it stops at the sequence's end."""
        step = sequence.increment
        near, far = (sequence.lowest, sequence.max_value)[:: 1 if step > 0 else -1]
        steps = count - (not self.is_called)
        steps_left = (far - self.last_value) // step
        if steps <= steps_left or not sequence.cycle:
            value = self.last_value + step * min(steps, steps_left)
        else:
            value = near + step * ((steps - steps_left - 1) % ((far - near) // step + 1))
        return msgspec.structs.replace(self, last_value=value, is_called=True)


class BlockUse(NamedTuple):
    """The last value that a node has handed out of a block, and the block's last value."""

    last_used: int
    last_taken: int


def as_used(counter: Counter, use: BlockUse | None) -> Counter:
    """Return the counter moved back to the last value that was actually handed out from its newest block."""
    if use is None or not counter.is_called or use.last_taken != counter.last_value:
        return counter
    return msgspec.structs.replace(counter, last_value=use.last_used)


def turns_back(values: range, counter: Counter, committed: SequenceDesc) -> bool:
    """Whether a block of values would move a NO CYCLE sequence backwards, against its committed increment."""
    steps = (values[0] - counter.last_value, values.step)
    return not committed.cycle and any(step * committed.increment < 0 for step in steps)


def without_source(data: bytes) -> bytes:
    """Return a stored counter of any cluster version without its source, which a restored sequence does not have."""
    stored = msgspec.msgpack.decode(data)
    return msgspec.msgpack.encode(stored) if isinstance(stored, dict) and stored.pop("source", 0) else data


def without_blocks(data: bytes) -> bytes:
    """Return a stored counter of any cluster version without its holders and its source, for another cluster."""
    stored = msgspec.msgpack.decode(data)
    return Counter(stored["last_value"], stored["is_called"]).encode() if isinstance(stored, dict) else data


def proves_primary(data: bytes) -> bool:
    """Return whether a locked counter shows that the cluster is no standby, which saves a request for the mark.

    A step stores counters without holders, and a demotion flags all others until they are next written (rule J23).
    """
    stored = msgspec.msgpack.decode(data)
    return isinstance(stored, dict) and bool(stored.get("holders")) and _DEMOTED not in stored


def flagged_as_demoted(data: bytes) -> bytes:
    return msgspec.msgpack.encode(msgspec.msgpack.decode(data) | {_DEMOTED: True})
