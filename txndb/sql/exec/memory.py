"""The budget of memory for rows that statements hold, and the temporary files that take what is beyond it.

Sorts, joins, aggregates and DISTINCT count the rows they keep, roughly, in a `Hold`. Where a statement or the whole
node holds more than its budget they go on in a scratch file, which ends with them.

Values are pickled: nobody but this process ever reads the file.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any, Final, Protocol

from txndb.limits import NodeLimits
from txndb.sql.exec.sizes import BATCH_BYTES, value_bytes

SPILL_BYTES_MIN: Final = 1024 * 1024
"""Who holds less keeps it, whatever others hold: a file for each few rows would help nobody."""
PARTITIONS: Final = 32
PART_ROWS: Final = 1024
"""Rows that are written and read at once: a millisecond or two."""

Ref = tuple[int, int]
"""Where something lies in a scratch file: (offset, bytes)."""


class Scratch(Protocol):
    """A file of this process that is gone when it is closed, or with the process."""

    async def write(self, data: bytes) -> int:
        """Append; the offset where it begins. Raises `DiskFullError`."""

    async def read(self, offset: int, size: int) -> bytes:
        """What was written there."""

    def close(self) -> None:
        """Give the room back."""


class MemoryScratch:
    """A `Scratch` that is none: for nodes without a disk of their own, in tests and in the simulator."""

    def __init__(self) -> None:
        self._parts: dict[int, bytes] = {}
        self._end = 0

    async def write(self, data: bytes) -> int:
        at = self._end
        self._parts[at] = data
        self._end += len(data)
        return at

    async def read(self, offset: int, size: int) -> bytes:
        return self._parts[offset]

    def close(self) -> None:
        self._parts.clear()


class Budget:
    """A node's."""

    def __init__(
        self, limits: NodeLimits | None = None, open_scratch: Callable[[], Scratch] = MemoryScratch
    ) -> None:
        limits = limits if limits is not None else NodeLimits()
        self.statement_bytes = limits.statement_memory_bytes
        self.node_bytes = limits.query_memory_bytes
        self.open_scratch = open_scratch
        self.bytes = 0
        """What all statements hold."""


class Usage:
    """What one statement holds, in all its operators."""

    __slots__ = ("budget", "bytes")

    def __init__(self, budget: Budget) -> None:
        self.budget = budget
        self.bytes = 0


class Hold:
    """What one operator holds, from its first row to its end."""

    __slots__ = ("_scratch", "_usage", "bytes")

    def __init__(self, usage: Usage) -> None:
        self._usage = usage
        self._scratch: Scratch | None = None
        self.bytes = 0

    def add(self, size: int) -> bool:
        """Count so many bytes more; whether it is time to write some of them out."""
        usage = self._usage
        budget = usage.budget
        self.bytes += size
        usage.bytes += size
        budget.bytes += size
        return self.bytes >= SPILL_BYTES_MIN and (
            usage.bytes > budget.statement_bytes or budget.bytes > budget.node_bytes
        )

    def clear(self) -> None:
        """It was written out, or is not needed any more."""
        self._usage.bytes -= self.bytes
        self._usage.budget.bytes -= self.bytes
        self.bytes = 0

    async def write(self, rows: Any) -> Ref:
        """Put something into the operator's scratch file."""
        if self._scratch is None:
            self._scratch = self._usage.budget.open_scratch()
        data = pickle.dumps(rows, 5)
        return await self._scratch.write(data), len(data)

    async def read(self, ref: Ref) -> Any:
        """What `write` put there."""
        assert self._scratch is not None
        return pickle.loads(await self._scratch.read(*ref))

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()
        if self._scratch is not None:
            self._scratch.close()


class Partitions:
    """Rows divided by the hashes of their keys into parts that are small enough to be worked on one by one."""

    def __init__(self, hold: Hold, level: int = 0) -> None:
        self._hold = hold
        self._level = level
        self._open: list[list[Any]] = [[] for _ in range(PARTITIONS)]
        self._bytes = [0] * PARTITIONS
        self.refs: list[list[Ref]] = [[] for _ in range(PARTITIONS)]

    async def add(self, key: Any, row: Any) -> None:
        """Put a row where all of its key are."""
        number = hash((self._level, key)) % PARTITIONS
        part = self._open[number]
        part.append(row)
        self._bytes[number] += value_bytes(row)
        if len(part) >= PART_ROWS or self._bytes[number] >= BATCH_BYTES:
            self.refs[number].append(await self._hold.write(part))
            self._open[number], self._bytes[number] = [], 0

    async def finish(self) -> None:
        """Everything was added."""
        for number, part in enumerate(self._open):
            if part:
                self.refs[number].append(await self._hold.write(part))
        self._open = []
