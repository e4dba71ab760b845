"""Temporary files, to which statements spill data that does not fit in memory.

All of a node's temporary files are sets of *extents* in one real file, so any number of them needs one file descriptor
(rule A5). That file is in the data directory, or in the system's temporary directory for an in-memory node. It is
unlinked, so the kernel frees it however the process ends. Writes fail when the disk is nearly full, to leave space for
the Raft log.

The space of a closed temporary file returns to the file system at once on Linux. Elsewhere its extents are reused, and
the space returns when no temporary file is left.
"""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from txndb.cluster.environment import IoExecutor
from txndb.exceptions import DiskFullError
from txndb.host.platform import punch_hole
from txndb.resources.limits import LOG_ROOM_BYTES_MIN

ROOM_BYTES_MIN: Final = 4 * LOG_ROOM_BYTES_MIN
"""Writes to temporary files fail when less disk space than this is free. Otherwise a large sort could fill the disk so
far that the node has to transfer its range leases away.
"""
RESERVE_BYTES: Final = 2 * LOG_ROOM_BYTES_MIN
"""The part of that room which a statement may use while a larger holder of scratch space gives way."""
EXTENT_BYTES: Final = 1024 * 1024
"""The real file is sparse, so the unused part of an extent takes no space."""

_Piece = tuple[int, int]
"""An offset in the real file, and a length."""


class ScratchSpace:
    """The real file, which exists while any of its extents is in use."""

    def __init__(self, directory: str | None, io: IoExecutor) -> None:
        self._directory = directory
        self.io = io
        self.descriptor = -1
        self._extent_count = 0
        self._free_extents: list[int] = []
        self._lock = threading.Lock()
        """Guards the fields above, because the worker thread frees extents. It is never held during I/O."""

    def open(self) -> FileScratch:
        """Return an empty temporary file."""
        return FileScratch(self)

    def allocate(self) -> int:
        """Return the number of an unused extent. Raises `DiskFullError`."""
        with self._lock:
            if self._free_extents:
                return self._free_extents.pop()
            if self._extent_count:
                self._extent_count += 1
                return self._extent_count - 1
        try:
            with tempfile.TemporaryFile(dir=self._directory) as file:
                self.descriptor = os.dup(file.fileno())
        except OSError as error:
            raise DiskFullError(f"cannot create a temporary file: {error.strerror}") from None
        self._extent_count = 1
        return 0

    def free(self, extents: list[int]) -> None:
        """Give back extents, after the last write to them has ended."""
        descriptor = self.descriptor
        for extent in extents:
            punch_hole(descriptor, extent * EXTENT_BYTES, EXTENT_BYTES)
        with self._lock:
            self._free_extents += extents
            if len(self._free_extents) < self._extent_count:
                return
            self._free_extents = []
            self._extent_count = 0
        os.close(descriptor)


class FileScratch:
    """A temporary file, which is read and written in a worker thread."""

    def __init__(self, space: ScratchSpace) -> None:
        self._space = space
        self._extents: list[int] = []
        self._end = 0

    def _pieces(self, offset: int, size: int) -> Iterator[_Piece]:
        while size:
            number, within = divmod(offset, EXTENT_BYTES)
            length = min(size, EXTENT_BYTES - within)
            yield self._extents[number] * EXTENT_BYTES + within, length
            offset += length
            size -= length

    def _extend(self, size: int) -> tuple[int, list[_Piece]]:
        """Add room for `size` bytes. Return its offset, and its places in the real file."""
        at = self._end
        while len(self._extents) * EXTENT_BYTES < at + size:
            self._extents.append(self._space.allocate())
        self._end += size
        return at, list(self._pieces(at, size))

    async def write(self, data: bytes) -> int:
        """Append data and return its offset."""
        at, pieces = self._extend(len(data))
        await self._space.io.run(partial(self._write, pieces, data, ROOM_BYTES_MIN))
        return at

    def write_now(self, data: bytes, *, from_reserve: bool = False) -> int:
        """Append data in the calling thread, and return its offset."""
        at, pieces = self._extend(len(data))
        self._write(pieces, data, ROOM_BYTES_MIN - RESERVE_BYTES * from_reserve)
        return at

    def _write(self, pieces: list[_Piece], data: bytes, room_bytes_min: int) -> None:
        descriptor = self._space.descriptor
        rest = memoryview(data)
        try:
            for at, length in pieces:
                room = os.fstatvfs(descriptor)
                if room.f_bavail * room.f_frsize < room_bytes_min:
                    raise DiskFullError("no disk space is left for temporary files")
                done = 0
                while done < length:
                    done += os.pwrite(descriptor, rest[done:length], at + done)
                rest = rest[length:]
        except OSError as error:
            raise DiskFullError(f"cannot write a temporary file: {error.strerror}") from None

    async def read(self, offset: int, size: int) -> bytes:
        return await self._space.io.run(partial(self._read, list(self._pieces(offset, size))))

    def read_now(self, offset: int, size: int) -> bytes:
        return self._read(list(self._pieces(offset, size)))

    def _read(self, pieces: list[_Piece]) -> bytes:
        return b"".join([os.pread(self._space.descriptor, length, at) for at, length in pieces])

    def close(self) -> None:
        """Close the file, which frees its space.

        A cancelled write still runs, and must not reach an extent that another file has reused. So the worker frees the
        extents, after its earlier calls.
        """
        extents = self._extents
        self._extents = []
        if extents:
            with suppress(RuntimeError):  # The worker is closed, so all its calls have run.
                self._space.io.run(partial(self._space.free, extents))
                return
            self._space.free(extents)
