"""Temporary files, to which statements spill data that does not fit in memory.

They are in the data directory, or in the system's temporary directory for an in-memory node. They are unlinked, so the
kernel frees them however the process ends. Writes to them fail when the disk is nearly full, to leave space for the
Raft log.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

from txndb.cluster.environment import IoExecutor
from txndb.errors import DiskFullError
from txndb.resources.limits import LOG_ROOM_BYTES_MIN

T = TypeVar("T")

ROOM_BYTES_MIN: Final = 4 * LOG_ROOM_BYTES_MIN
"""Writes to temporary files fail when less disk space than this is free. Otherwise a large sort could fill the disk so
far that the node has to transfer its range leases away.
"""


class FileScratch:
    """A temporary file, which is read and written in a worker thread."""

    def __init__(self, directory: str | None, io: IoExecutor) -> None:
        with tempfile.TemporaryFile(dir=directory) as file:
            self._fd = os.dup(file.fileno())
        self._io = io
        self._end = 0
        self._unfinished_calls = 0

    async def _run(self, call: Callable[[], T]) -> T:
        self._unfinished_calls += 1
        result = await self._io.run(call)
        self._unfinished_calls -= 1
        return result

    async def write(self, data: bytes) -> int:
        """Append data and return its offset."""
        at = self._end
        self._end += len(data)
        await self._run(lambda: self._write(at, data))
        return at

    def write_now(self, data: bytes) -> int:
        """Append data in the calling thread, and return its offset."""
        at = self._end
        self._end += len(data)
        self._write(at, data)
        return at

    def _write(self, at: int, data: bytes) -> None:
        fd = self._fd
        room = os.fstatvfs(fd)
        if room.f_bavail * room.f_frsize < ROOM_BYTES_MIN:
            raise DiskFullError("no disk space is left for temporary files")
        try:
            while data:
                written = os.pwrite(fd, data, at)
                at, data = at + written, data[written:]
        except OSError as error:
            raise DiskFullError(f"cannot write a temporary file: {error.strerror}") from None

    async def read(self, offset: int, size: int) -> bytes:
        return await self._run(lambda: self.read_now(offset, size))

    def read_now(self, offset: int, size: int) -> bytes:
        return os.pread(self._fd, size, offset)

    def close(self) -> None:
        """Close the file, which frees its space.

        A cancelled write still runs. The descriptor must outlive it, or it could reach a file that reuses the number.
        """
        if self._unfinished_calls:
            with suppress(RuntimeError):  # The worker is closed, so all its calls have run.
                self._io.run(lambda: os.close(self._fd))
                return
        os.close(self._fd)
