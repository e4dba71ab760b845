"""The counters of sequences, and the blocks of values that each node takes from them.

A node takes a block in a transaction of its own, so that `nextval` rarely touches the counter. Values are unique and
have gaps. setval() must reach the blocks too, so a block is leased:

1. The counter lists the nodes that may hold a block. A node uses its block for `LEASE_US`, counted from before its last
   locking read of the counter that listed it. While a block is in use, that read is repeated in the background.
2. setval() locks the counter, which stops new blocks and renewals. It then recalls the blocks. If a listed node does
   not answer, it waits until that node's lease must have ended. Only then does it write.

So no value from before a setval() is handed out after it has returned. Until cluster version 4 a counter has no such
list, and setval() reaches only the block of its own node.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import msgspec

from txndb.errors import FeatureNotSupportedError, best_effort, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.catalog.store import BLOCK_ATTEMPTS_MAX, ROWID_KEY, sequence_key, take_block
from txndb.sql.executor.sequences import compat
from txndb.txn.api import KV, Lock, Snapshot, Txn
from txndb.txn.gather import gather
from txndb.txn.run import run

T = TypeVar("T")

LEASE_US: Final = 2_000_000
LEASE_WAIT_S: Final = 2.5
"""How long to wait for the lease of a node that does not answer. It allows for clocks that run at different speeds."""
BLOCK_NUMBERS: Final = 64
ROWID_BLOCK: Final = 1024
BLOCK_GROWTH_MAX: Final = 128
USED_QUICKLY_US: Final = 100_000
"""A block that is used up within this time is followed by one of twice its size."""
SHARES: Final = 16
"""A block takes at most 1/SHARES of the remaining values, so that other nodes still get some."""
ROWIDS: Final = 0
"""The pseudo sequence id under which the block of hidden row ids is cached."""


class Counter(msgspec.Struct, frozen=True):
    """A sequence's stored state. `last_value` is the end of the last block that was taken."""

    last_value: int
    is_called: bool
    holders: tuple[int, ...] | None = ()
    """The nodes that may hold a block of values, ending with the node that took the latest one.

    None if the counter is stored in the format of cluster version 3, which has no such list.
    """

    @staticmethod
    def decode(sequence: SequenceDesc, data: bytes) -> Counter:
        """Decode a counter of any cluster version."""
        stored = msgspec.msgpack.decode(data)
        if isinstance(stored, dict):
            return msgspec.convert(stored, Counter)
        return Counter(*compat.from_old_counter(sequence, stored), holders=None)

    def encode(self, sequence: SequenceDesc, version: int) -> bytes:
        """Encode the counter for the cluster version in use."""
        if self.holders is not None:
            return msgspec.msgpack.encode(self)
        return msgspec.msgpack.encode(
            compat.to_old_counter(version, sequence, self.last_value, is_called=self.is_called)
        )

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


class BlockUse(NamedTuple):
    """The last value that a node has handed out of a block, and the block's last value."""

    last_used: int
    last_taken: int


class BlockQuestion(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node how far it has used its cached blocks of some sequences. With `recall`, the node also
    discards them.
    """

    sequence_ids: list[int]
    recall: bool


class Peers(Protocol):
    """The interface for asking other nodes about their blocks."""

    def members(self) -> list[int]:
        """The ids of all nodes of the cluster."""

    async def ask(self, node: int, question: BlockQuestion) -> list[BlockUse | None] | None:
        """Send a question to a node. Return its answer, or None if it does not respond."""


class _Block:
    """A node's block of values of one sequence."""

    __slots__ = (
        "definition",
        "growth",
        "lease_end_us",
        "leased",
        "lock",
        "recalls",
        "taken_us",
        "used",
        "values",
    )

    def __init__(self) -> None:
        self.values = range(0)
        self.used = 0
        self.definition: tuple[object, ...] = ()
        """The options of the sequence by which the values were computed."""
        self.lease_end_us = self.taken_us = self.recalls = 0
        self.leased: tuple[SequenceDesc, int] | None = None
        """The sequence, and the number of values used when the lease was last renewed. None for row ids."""
        self.growth = 1
        self.lock = asyncio.Lock()

    def is_left(self, definition: tuple[object, ...]) -> bool:
        return self.used < len(self.values) and definition == self.definition

    def take(self) -> int:
        self.used += 1
        return self.values[self.used - 1]

    def next_size(self, least: int, now_us: int) -> int:
        quickly = bool(self.values) and now_us - self.taken_us < USED_QUICKLY_US
        self.growth = min(2 * self.growth, BLOCK_GROWTH_MAX) if quickly else max(self.growth // 2, 1)
        return least * self.growth


def _definition(sequence: SequenceDesc) -> tuple[object, ...]:
    return sequence.increment, sequence.min_value, sequence.max_value


class SequenceCache:
    """The blocks of sequence values and hidden row ids that a node has reserved, shared by its sessions."""

    def __init__(self, kv: KV, node: Callable[[], int], monotonic_us: Callable[[], int]) -> None:
        self.peers: Peers | None = None
        self._kv = kv
        self._node = node
        self._monotonic_us = monotonic_us
        self._blocks: defaultdict[int, _Block] = defaultdict(_Block)

    def cached_value(self, sequence: SequenceDesc) -> int | None:
        """Return the next value, or None if that would need a wait."""
        block = self._blocks[sequence.id]
        usable = block.is_left(_definition(sequence)) and self._monotonic_us() < block.lease_end_us
        return block.take() if usable else None

    async def next_value(self, sequence: SequenceDesc, committed: SequenceDesc) -> int:
        """Return the next value, after renewing the lease or taking a block. `committed` is the sequence without the
        transaction's own DDL."""
        block = self._blocks[sequence.id]
        definition = _definition(sequence)
        async with block.lock:
            if (value := self.cached_value(sequence)) is not None:
                return value
            began_us = self._monotonic_us()
            recalls = block.recalls
            if not (
                block.is_left(definition) and await self._is_listed(sequence) and block.is_left(definition)
            ):
                size = block.next_size(BLOCK_NUMBERS, began_us)
                block.values = range(0)
                values = await self._take_values(sequence, committed, size)
                if block.recalls != recalls:  # a setval() may have come after the block was taken
                    return values[0]
                block.values = values
                block.used = 0
                block.definition = definition
                block.taken_us = self._monotonic_us()
            block.lease_end_us = began_us + LEASE_US
            block.leased = (sequence, block.used + 1)
            return block.take()

    def renewals(self) -> list[Coroutine[Any, Any, None]]:
        """Return a coroutine that renews the lease of each block of values that was used since its last renewal.

        A node runs them once a second, so that `nextval` does not wait for the range that stores the counter, which may
        be far away.
        """
        return [
            self._renew(block, block.leased[0])
            for block in self._blocks.values()
            if block.leased and block.leased[1] < block.used < len(block.values) and not block.lock.locked()
        ]

    async def _renew(self, block: _Block, sequence: SequenceDesc) -> None:
        async with block.lock:
            began_us = self._monotonic_us()
            block.leased = (sequence, block.used)
            with best_effort():  # `nextval` tries again, and reports the error
                if await self._is_listed(sequence):
                    block.lease_end_us = began_us + LEASE_US

    def cached_rowid(self, least: int) -> int | None:
        """Take the next hidden row id from the cached block. Return None if it is used up, or the id is
        below `least`.
        """
        block = self._blocks[ROWIDS]
        used = block.used
        if used < len(block.values) and (rowid := block.values[used]) >= least:
            block.used = used + 1
            return rowid
        return None

    def cached_rowids(self, count: int) -> Sequence[int]:
        """Take up to `count` more hidden row ids from the cached block, without reserving a new block."""
        block = self._blocks[ROWIDS]
        rowids = block.values[block.used : block.used + count]
        block.used += len(rowids)
        return rowids

    async def next_rowid(self, least: int, batch: int = 1) -> int:
        """Return the next hidden row id that is at least `least`, reserving a new block of ids if necessary.

        `batch` is the number of rows being inserted. A new block is large enough for many such batches.
        """
        block = self._blocks[ROWIDS]
        async with block.lock:
            while (rowid := self.cached_rowid(least)) is None:
                size = max(block.next_size(ROWID_BLOCK, self._monotonic_us()), batch * BLOCK_GROWTH_MAX)
                first = await take_block(self._kv, ROWID_KEY, size, 1)
                block.values, block.used, block.taken_us = range(first, first + size), 0, self._monotonic_us()
            return rowid

    # --- counters

    def _counter(self, sequence: SequenceDesc, data: bytes | None) -> Counter:
        """The stored counter, in the format that the cluster's version allows."""
        leased = self._kv.version_in_use >= Since.SEQUENCE_LEASES
        if data is None:
            return Counter(sequence.start, False, () if leased else None)
        found = Counter.decode(sequence, data)
        if leased and found.holders is None:
            everyone = self.peers.members() if self.peers is not None else [self._node()]
            return msgspec.structs.replace(found, holders=tuple(everyone))
        return found

    async def _locked(self, txn: Txn, sequence: SequenceDesc, lock: Lock) -> Counter:
        return self._counter(sequence, *await txn.get([sequence_key(sequence.id)], lock))

    async def _run(self, work: Callable[[Txn], Awaitable[T]]) -> T:
        exhausted_message = "could not allocate from a counter: too much contention"
        return await run(self._kv, work, attempts_max=BLOCK_ATTEMPTS_MAX, exhausted_message=exhausted_message)

    async def _store(self, txn: Txn, sequence: SequenceDesc, counter: Counter) -> None:
        txn.put(sequence_key(sequence.id), counter.encode(sequence, self._kv.version_in_use))
        await txn.commit()

    async def _take_values(self, sequence: SequenceDesc, committed: SequenceDesc, count: int) -> range:
        async def take(txn: Txn) -> range:
            counter = await self._locked(txn, sequence, Lock.EXCLUSIVE)
            me = self._node()
            values = counter.next_values(sequence, count)
            holders = counter.holders
            if _turns_back(values, counter, committed):
                raise FeatureNotSupportedError(
                    f'sequence "{sequence.name}" cannot reuse earlier values before its ALTER SEQUENCE is committed',
                    hint="Other sessions would draw its values again. Commit first, or add RESTART.",
                )
            if holders is not None:
                holders = (*(node for node in holders if node != me), me)
            await self._store(txn, sequence, Counter(values[-1], True, holders))
            return values

        return await self._run(take)

    async def _is_listed(self, sequence: SequenceDesc) -> bool:
        async def read(txn: Txn) -> bool:
            holders = (await self._locked(txn, sequence, Lock.SHARED)).holders
            await txn.commit()
            return holders is None or self._node() in holders

        return await self._run(read)

    async def set(self, sequence: SequenceDesc, to: tuple[int, bool] | None = None) -> Counter:
        """Make all nodes discard their cached blocks of the sequence, and then set and return its counter.

        `to` is (last_value, is_called), as for setval(). Without it, the counter moves back to the last value that was
        handed out.
        """

        async def write(txn: Txn) -> Counter:
            counter = await self._locked(txn, sequence, Lock.EXCLUSIVE)
            clock = asyncio.get_running_loop().time
            leases_end_s = clock() + LEASE_WAIT_S
            holders = (self._node(),) if counter.holders is None else counter.holders
            answers = await gather([self._ask(node, BlockQuestion([sequence.id], True)) for node in holders])
            if None in answers:
                await asyncio.sleep(leases_end_s - clock())
            counter = _as_used(counter, answers[-1][0] if answers and answers[-1] else None)
            made = Counter(
                *(to or (counter.last_value, counter.is_called)), None if counter.holders is None else ()
            )
            await self._store(txn, sequence, made)
            return made

        return await self._run(write)

    async def read(self, sequences: Sequence[SequenceDesc], view: Snapshot | None = None) -> list[Counter]:
        """Return the counters, each with the last value that was handed out. If the node that took the last block
        does not report that value, the end of the block is used. `view` selects the stored counters of an earlier time.
        """
        keys = [sequence_key(one.id) for one in sequences]
        stored = await (view or self._kv.snapshot()).get(keys) if keys else []
        counters = list(map(self._counter, sequences, stored))
        places: dict[int, list[int]] = {}
        for at, counter in enumerate(counters):
            places.setdefault(counter.holders[-1] if counter.holders else self._node(), []).append(at)
        for node, some in places.items():
            uses = await self._ask(node, BlockQuestion([sequences[at].id for at in some], False))
            for at, use in zip(some, uses or (), strict=False):
                counters[at] = _as_used(counters[at], use)
        return counters

    async def return_blocks(self, sequences: Sequence[SequenceDesc]) -> None:
        """Give back this node's unused cached values, for those sequences that no other node holds a block of.

        That restriction means that it never waits for another node.
        """
        cached = [one for one in sequences if one.id in self._blocks and self._blocks[one.id].values]
        for sequence, counter in zip(cached, await self.read(cached), strict=True):
            if counter.holders == (self._node(),):
                await self.set(sequence)

    # --- questions between nodes

    async def _ask(self, node: int, question: BlockQuestion) -> list[BlockUse | None] | None:
        if node == self._node():
            return await self.answer(question)
        return None if self.peers is None else await self.peers.ask(node, question)

    async def answer(self, question: BlockQuestion) -> list[BlockUse | None]:
        """Tell how far this node has used its blocks, and drop them if they are recalled."""
        uses: list[BlockUse | None] = []
        for block in map(self._blocks.get, question.sequence_ids):
            uses.append(
                BlockUse(block.values[block.used - 1], block.values[-1]) if block and block.values else None
            )
            if block and question.recall:
                block.values = range(0)
                block.recalls += 1
        return uses


def _as_used(counter: Counter, use: BlockUse | None) -> Counter:
    """Return the counter moved back to the last value that was actually handed out from its newest block."""
    if use is None or not counter.is_called or use.last_taken != counter.last_value:
        return counter
    return msgspec.structs.replace(counter, last_value=use.last_used)


def _turns_back(values: range, counter: Counter, committed: SequenceDesc) -> bool:
    """Whether a block of values would move a NO CYCLE sequence backwards, against its committed increment."""
    steps = (values[0] - counter.last_value, values.step)
    return not committed.cycle and any(step * committed.increment < 0 for step in steps)
