"""Reads several parts of a backup at once, and hands their pages to the backup's one writer.

Each page is read by a task of its own, which admission control treats as a flow of the backup's tenant. Whenever a read
ends or the writer takes a page, further reads begin, first at the leaseholders that have the fewest. The tasks only
read, so canceling them is always safe. Files and checkpoints are written by the job's own task.

Invariants:
1. A part has at most one read in flight, and its pages reach the writer in order.
2. No page of another part comes between two versions of a key (rule J10). A page is therefore cut before its last key
   if that key has further versions. Only if that would leave nothing do the other parts wait for the key to end.
3. Every read in flight and every page that waits is counted in `BackupMemory`. Without room there, a read begins only
   if none is in flight and the writer is waiting for it.
4. The first error of a read cancels all other reads, and is raised to the writer.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from txndb.resources.scheduler import for_same_tenant
from txndb.sql.backup.memory import READ_BYTES, BackupMemory
from txndb.sql.backup.parts import Backlog, Part, Position
from txndb.storage.history import HistoryPage

READS_MAX: Final = 8
LEASEHOLDER_READS_MAX: Final = 2
"""A leaseholder serves one read while the answer to the other travels. More would only wait in its queue."""
WINDOW_PARTS: Final = 64
"""Reads are chosen among this many unfinished parts, which limits the number of gaps in a checkpoint."""
_PAGE_OVERHEAD_BYTES: Final = 256

ReadPage = Callable[[Position, bytes], Awaitable[HistoryPage]]
"""Reads the first page from a position up to an end key."""

_split_versions: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_version: Final = msgspec.msgpack.Decoder(tuple[bytes, int, msgspec.Raw]).decode


class Page(NamedTuple):
    """Some encoded versions of a part, which may be none, and the position that follows them."""

    part: Part
    versions: bytes
    reached: Position

    @property
    def memory_bytes(self) -> int:
        return len(self.versions) + len(self.reached.key) + _PAGE_OVERHEAD_BYTES


class Readers:
    """The reads of one run of a backup. The caller must `close` this."""

    def __init__(self, backlog: Backlog, read: ReadPage, memory: BackupMemory) -> None:
        self._backlog = backlog
        self._read = read
        self._memory = memory
        self._reads: dict[Part, asyncio.Task[Page]] = {}
        self._read_to: dict[Part, Position] = {}
        """Where the next read begins, for each part that has pages in the queue."""
        self._queue: deque[Page] = deque()
        self._queued_bytes = 0
        self._read_ended = asyncio.Event()
        self._error: BaseException | None = None

    async def next_page(self) -> Page:
        """Return a page that may be written next, and advance the backlog past it. The backlog must not be empty."""
        while self._error is None:
            if (page := self._take_page()) is not None:
                return page
            self.begin_reads()
            if not self._reads:
                self._begin_read(self._backlog.open_part or self._backlog.parts[0])
            self._read_ended.clear()
            await self._read_ended.wait()
        raise self._error

    def begin_reads(self) -> None:
        """Begin as many reads as there is room for. It is of no use to be more than a file ahead of the writer."""
        while (
            len(self._reads) < READS_MAX
            and self._queued_bytes < self._memory.file_bytes_max
            and self._memory.has_room_for_read()
            and (part := self._choose_part()) is not None
        ):
            self._begin_read(part)

    def close(self) -> None:
        """Cancel the reads in flight, and drop the pages that wait."""
        for task in self._reads.values():
            task.cancel()
        self._memory.count_reads(-READ_BYTES * len(self._reads) - self._queued_bytes)
        self._reads.clear()
        self._queue.clear()
        self._queued_bytes = 0

    def _take_page(self) -> Page | None:
        open_part = self._backlog.open_part
        page = next((page for page in self._queue if open_part in (None, page.part)), None)
        if page is not None:
            self._queue.remove(page)
            self._count_queued(-page.memory_bytes)
            self._backlog.advance(page.part, page.reached)
            if self._read_to[page.part] is page.reached:
                del self._read_to[page.part]
        return page

    def _count_queued(self, growth_bytes: int) -> None:
        self._queued_bytes += growth_bytes
        self._memory.count_reads(growth_bytes)

    def _choose_part(self) -> Part | None:
        """Return the part that the writer must continue, or else the first one at a least busy leaseholder."""
        load = Counter(part.leaseholder for part in self._reads)
        candidates = (
            part
            for part in islice(self._backlog.parts, WINDOW_PARTS)
            if part not in self._reads
            and load[part.leaseholder] < LEASEHOLDER_READS_MAX
            and self._next_start(part).key < part.end
        )
        open_part = self._backlog.open_part
        return min(candidates, key=lambda part: (part is not open_part, load[part.leaseholder]), default=None)

    def _next_start(self, part: Part) -> Position:
        return self._read_to.get(part, part.position)

    def _begin_read(self, part: Part) -> None:
        self._memory.count_reads(READ_BYTES)
        work = for_same_tenant(partial(self._read_page, part, self._next_start(part)))
        task = self._reads[part] = asyncio.create_task(work, name="read of a backup")
        task.add_done_callback(partial(self._on_read_ended, part))

    async def _read_page(self, part: Part, start: Position) -> Page:
        return Page(part, *cut_at_key(await self._read(start, part.end), start))

    def _on_read_ended(self, part: Part, task: asyncio.Task[Page]) -> None:
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if part not in self._reads:
            return
        self._read_ended.set()
        if error is not None:
            self._error = error
            self.close()
            return
        page = task.result()
        del self._reads[part]
        self._memory.count_reads(-READ_BYTES)
        self._read_to[part] = page.reached
        self._queue.append(page)
        self._count_queued(page.memory_bytes)
        self.begin_reads()


def cut_at_key(page: HistoryPage, start: Position) -> tuple[bytes, Position]:
    """Return the versions of a page that was read from `start`, and the position after them.

    If the last key continues on the next page, its versions are left to that page, unless they are all there is.
    """
    versions = _split_versions(page.versions) if page.versions else []
    count = len(versions)
    while count and _decode_version(versions[count - 1])[0] == page.resume:
        count -= 1
    if not count and (versions or page.resume == start.key):
        return page.versions, Position(start.index, page.resume, page.first_at)
    kept = page.versions if count == len(versions) else msgspec.msgpack.encode(versions[:count])
    return kept, Position(start.index, page.resume)
