"""Temporary files of a node: what its statements cannot keep in memory.

They lie in the data directory, or in the system's temporary directory for a node in memory, and have no name there: the
kernel frees them with the process, however it ends. They leave alone what the log needs of a full disk.
"""

from __future__ import annotations

import os
import tempfile
from typing import Final

from txndb.cluster.environment import IoExecutor
from txndb.errors import DiskFullError
from txndb.limits import LOG_ROOM_BYTES_MIN

ROOM_BYTES_MIN: Final = 4 * LOG_ROOM_BYTES_MIN
"""Temporary files do not grow while less than this is free: the node would have to give its leases away."""


class FileScratch:
    """One file; reads and writes go through a worker."""

    def __init__(self, directory: str | None, io: IoExecutor) -> None:
        with tempfile.TemporaryFile(dir=directory) as file:
            self._fd = os.dup(file.fileno())
        self._io = io
        self._end = 0

    async def write(self, data: bytes) -> int:
        """Append; the offset where it begins."""
        at = self._end
        self._end += len(data)
        await self._io.run(lambda: self._write(at, data))
        return at

    def _write(self, at: int, data: bytes) -> None:
        fd = self._fd
        room = os.fstatvfs(fd)
        if room.f_bavail * room.f_frsize < ROOM_BYTES_MIN:
            raise DiskFullError("no room is left for temporary files")
        try:
            while data:
                written = os.pwrite(fd, data, at)
                at, data = at + written, data[written:]
        except OSError as error:
            raise DiskFullError(f"cannot write a temporary file: {error.strerror}") from None

    async def read(self, offset: int, size: int) -> bytes:
        """What was written there."""
        return await self._io.run(lambda: os.pread(self._fd, size, offset))

    def close(self) -> None:
        """Give the room back."""
        os.close(self._fd)
