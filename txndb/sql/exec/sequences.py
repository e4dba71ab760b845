"""Sequences: numbers handed out from blocks that each node takes by transactions of its own.

Unique and roughly increasing, without a hot row; as PostgreSQL's with CACHE, a sequence is not transactional and has
gaps. `nextval` is called from compiled expressions and cannot wait: when the block is used up it raises
`NeedNumbers`, the caller gives back what the batch had drawn until then, awaits `refill` and evaluates it again: so a
batch of n rows takes n numbers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from txndb.errors import SqlError, sql_error
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.rights.acls import SELECT, UPDATE, USAGE
from txndb.sql.catalog.store import (
    BLOCK_ATTEMPTS_MAX,
    ROWID_KEY,
    encode_counter,
    sequence_key,
    take_block,
)
from txndb.sql.catalog.virtual import CatalogContext, CatalogFunction
from txndb.sql.exec.context import NeedNumbers
from txndb.txn.api import KV, Lock, Txn
from txndb.txn.run import run

BLOCK_NUMBERS: Final = 64
ROWID_BLOCK: Final = 1024
ROWID_BATCHES: Final = 32
"""A load takes hidden keys for so many batches at once: each time costs a transaction, and nobody sees the gaps."""
ROWID_SEQUENCE: Final = 0


class Counter(msgspec.Struct, frozen=True, array_like=True):
    """Where a sequence stands. Its values are start + `shift` + n * increment, and those before n = `taken` are gone.

    It is stored as the number `taken` alone unless setval() has made more of it."""

    taken: int = 0
    shift: int = 0
    called: bool = False

    @staticmethod
    def decode(data: bytes | None) -> Counter:
        """Of what is stored, if anything is."""
        found = 0 if data is None else _COUNTERS.decode(data)
        return Counter(found, 0, found > 0) if isinstance(found, int) else found

    def encode(self, kv: KV) -> bytes:
        """What is stored. While a member knows plain numbers only, it goes on with the next of those."""
        if kv.version_in_use < 3 or self == Counter(self.taken, 0, self.taken > 0):
            return encode_counter(self.taken + bool(self.shift))
        return msgspec.msgpack.encode(self)


_COUNTERS: Final[msgspec.msgpack.Decoder[int | Counter]] = msgspec.msgpack.Decoder(int | Counter)


def _value(sequence: SequenceDesc, number: int, shift: int) -> int:
    """The value of a number of the counter. After its end a cycle begins anew at the other end."""
    step, low, high = sequence.increment, sequence.lowest, sequence.max_value
    value = sequence.start + shift + number * step
    beyond = value - high if step > 0 else low - value
    if not sequence.cycle or beyond <= 0:
        return value
    in_a_round = (high - low) // abs(step) + 1
    return (low if step > 0 else high) + (beyond - 1) // abs(step) % in_a_round * step


class _Block(msgspec.Struct):
    next: int
    end: int
    shift: int = 0


class SequenceCache:
    """A node's blocks, shared by its sessions."""

    def __init__(self, kv: KV) -> None:
        self._kv = kv
        self._blocks: dict[int, _Block] = {}

    def take(self, sequence_id: int) -> int:
        """The next raw number (0, 1, 2, … of the counter); NeedNumbers when the block is empty."""
        block = self._blocks.get(sequence_id)
        if block is None or block.next >= block.end:
            raise NeedNumbers(sequence_id)
        number = block.next
        block.next = number + 1
        return number

    async def refill(self, sequence_id: int, count: int) -> None:
        """Take a block of at least `count` numbers."""
        if sequence_id == ROWID_SEQUENCE:
            size = max(ROWID_BLOCK, ROWID_BATCHES * count)
            first, shift = await take_block(self._kv, ROWID_KEY, size, 1), 0
        else:
            # one number a call until a sequence is used in bulk would cost a transaction each
            size = max(BLOCK_NUMBERS, count)
            first, shift = await self._advance(sequence_key(sequence_id), size)
        block = self._blocks.get(sequence_id)
        if block is not None and (block.end, block.shift) == (first, shift):
            block.end = first + size  # nobody else took one in between: what is left goes on without a gap
        else:
            self._blocks[sequence_id] = _Block(first, first + size, shift)

    async def _advance(self, key: bytes, count: int) -> tuple[int, int]:
        async def add(txn: Txn) -> tuple[int, int]:
            before = Counter.decode(*await txn.get([key], Lock.EXCLUSIVE))
            txn.put(key, Counter(before.taken + count, before.shift, True).encode(self._kv))
            await txn.commit()
            return before.taken, before.shift

        worn_out = "could not allocate from a counter: too much contention"
        return await run(self._kv, add, attempts_max=BLOCK_ATTEMPTS_MAX, worn_out=worn_out)

    def shift(self, sequence_id: int) -> int:
        """That of the number which was just taken."""
        return self._blocks[sequence_id].shift

    def give_back(self, sequence_id: int, number: int) -> None:
        """Everything from `number` on was drawn by an evaluation that failed; nobody can have drawn since."""
        block = self._blocks.get(sequence_id)
        if block is not None and number < block.next:
            block.next = number

    def forget(self, sequence_id: int) -> None:
        """Drop the cached block (after setval)."""
        self._blocks.pop(sequence_id, None)


class SequenceState:
    """One session's side: what currval and lastval answer."""

    def __init__(self, cache: SequenceCache) -> None:
        self.cache = cache
        self.current: dict[int, int] = {}
        self.last: int | None = None
        """The sequence that was drawn from last."""
        self.written: list[tuple[int, Counter]] = []
        """What setval() wrote in this statement, whose batch is evaluated again after each write."""
        self.read: dict[int, Counter] = {}
        """How many numbers were taken of the sequences whose rows this statement reads."""
        self.drawn: dict[int, int] = {}
        """The first number drawn from each sequence by the evaluation under way."""

    def _take(self, sequence_id: int) -> int:
        number = self.cache.take(sequence_id)
        if sequence_id not in self.drawn:
            self.drawn[sequence_id] = number
        return number

    def give_back(self) -> None:
        """The evaluation under way failed for want of numbers: it has drawn none. Before anything is awaited."""
        for sequence_id, number in self.drawn.items():
            self.cache.give_back(sequence_id, number)
        self.drawn.clear()

    def next_rowid(self, floor: int = 0) -> int:
        """The next hidden row id; a block below `floor` is given up."""
        number = self._take(ROWID_SEQUENCE)
        if number < floor:
            self.cache.forget(ROWID_SEQUENCE)
            del self.drawn[ROWID_SEQUENCE]
            raise NeedNumbers(ROWID_SEQUENCE)
        return number

    def nextval(self, sequence: SequenceDesc) -> int:
        """nextval()."""
        value = _value(sequence, self._take(sequence.id), self.cache.shift(sequence.id))
        if not sequence.lowest <= value <= sequence.max_value:
            limit = (
                ("maximum", sequence.max_value) if sequence.increment > 0 else ("minimum", sequence.lowest)
            )
            raise sql_error(
                "2200H", f'nextval: reached {limit[0]} value of sequence "{sequence.name}" ({limit[1]})'
            )
        self.current[sequence.id] = value
        self.last = sequence.id
        return value

    def reset(self) -> None:
        """DISCARD SEQUENCES."""
        self.current.clear()
        self.last = None


def _sequence(context: CatalogContext, oid: int, any_of: str = SELECT + USAGE) -> SequenceDesc:
    found = by_oid(context, oid)
    if not isinstance(found, SequenceDesc):
        name = getattr(found, "name", None)
        if name is None:
            raise sql_error("42P01", f"could not open relation with OID {oid}")
        raise sql_error("42809", f'"{name}" is not a sequence')
    context.must_have(found, any_of)
    return found


def _writable(context: CatalogContext, oid: int, function: str) -> SequenceDesc:
    sequence, info = _sequence(context, oid, UPDATE + USAGE * (function == "nextval")), context.info
    if info.parameters is not None and info.parameters.show("transaction_read_only") == "on":
        temporary = context.catalog.schema(info.temporary, info.database_id)
        if temporary is None or temporary.id != sequence.schema_id:
            raise sql_error("25006", f"cannot execute {function}() in a read-only transaction")
    return sequence


def _nextval(context: CatalogContext, oid: int) -> int:
    return _state(context).nextval(_writable(context, oid, "nextval"))


def _currval(context: CatalogContext, oid: int) -> int:
    sequence = _sequence(context, oid)
    value = _state(context).current.get(sequence.id)
    if value is None:
        raise sql_error("55000", f'currval of sequence "{sequence.name}" is not yet defined in this session')
    return value


def _lastval(context: CatalogContext) -> int:
    state = _state(context)
    value = None if state.last is None else state.current[state.last]
    if value is None:
        raise sql_error("55000", "lastval is not yet defined in this session")
    if isinstance(last := context.catalog.by_id(state.last or 0), SequenceDesc):
        context.must_have(last, SELECT + USAGE)
    return value


class NeedCounter(NeedNumbers):
    """What was taken of a sequence has to be read: done by the caller, then evaluated again."""


def _next(context: CatalogContext, oid: int) -> int:
    """The last value that was, or may have been, given out; the first one before that."""
    sequence = _sequence(context, oid)
    counter = _taken(context, sequence)
    value = _value(sequence, counter.taken - counter.called, counter.shift)
    return max(sequence.lowest, min(value, sequence.max_value))  # a block may reach beyond the end


def _called(context: CatalogContext, oid: int) -> bool:
    return _taken(context, _sequence(context, oid)).called


def _taken(context: CatalogContext, sequence: SequenceDesc) -> Counter:
    taken = _state(context).read.get(sequence.id)
    if taken is None:
        raise NeedCounter(sequence.id)
    return taken


async def read_counter(kv: KV, sequence_id: int) -> Counter:
    """How many numbers of a sequence nodes have taken."""
    (data,) = await kv.snapshot().get([sequence_key(sequence_id)])
    return Counter.decode(data)


class NeedSetval(NeedNumbers):
    """setval() has to write: done by the caller, then evaluated again."""

    def __init__(self, sequence_id: int, raw: Counter) -> None:
        super().__init__(sequence_id)
        self.raw = raw


def _setval(context: CatalogContext, oid: int, value: int) -> int:
    return _setval_called(context, oid, value, True)


def _setval_called(context: CatalogContext, oid: int, value: int, called: bool) -> int:
    sequence = _writable(context, oid, "setval")
    if not sequence.lowest <= value <= sequence.max_value:
        raise _out_of_bounds(sequence, value)
    state = _state(context)
    steps, shift = divmod(value - sequence.start, sequence.increment)
    raw = Counter(steps + called, shift, called)
    if (sequence.id, raw) in state.written:
        if called:
            state.current[sequence.id] = value
        return value
    raise NeedSetval(sequence.id, raw)


def _out_of_bounds(sequence: SequenceDesc, value: int) -> SqlError:
    return sql_error(
        "22003",
        f'setval: value {value} is out of bounds for sequence "{sequence.name}" '
        f"({sequence.lowest}..{sequence.max_value})",
    )


def _state(context: CatalogContext) -> SequenceState:
    state: Any = context.sequences
    assert isinstance(state, SequenceState)
    return state


async def set_sequence(kv: KV, sequence_id: int, raw: Counter) -> None:
    """Write a sequence's counter, in a transaction of its own."""

    async def write(txn: Txn) -> None:
        await txn.lock([sequence_key(sequence_id)])
        txn.put(sequence_key(sequence_id), raw.encode(kv))
        await txn.commit()

    await run(kv, write)


def sequence_functions() -> list[CatalogFunction]:
    """nextval, currval, lastval, setval."""
    regclass, int8, boolean = 2205, 20, 16
    rows: list[tuple[str, tuple[int, ...], Callable[..., Any]]] = [
        ("nextval", (regclass,), _nextval),
        ("currval", (regclass,), _currval),
        ("lastval", (), _lastval),
        ("setval", (regclass, int8), _setval),
        ("setval", (regclass, int8, boolean), _setval_called),
    ]
    made = [CatalogFunction(name, args, int8, fn) for name, args, fn in rows]
    made.append(CatalogFunction("pg_sequence_next", (26,), int8, _next))
    made.append(CatalogFunction("pg_sequence_called", (26,), boolean, _called))
    return made
