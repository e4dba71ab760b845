"""Implements the `storage.disk` interface on a real directory, with `pread` and `pwrite`.

A file keeps the same descriptor from `create` or `open` to `close` (rule P1). Failures are raised as plain `OSError`s.

On Linux, new files are opened with O_DSYNC, so that writing and syncing take one system call instead of two. That
matters because after each call the I/O thread must reacquire the GIL, which can take a whole switch interval while the
event loop is busy.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import time
from typing import Final

from txndb.host.platform import WRITE_THROUGH, sync_data, sync_directory

RESERVE_BYTES_MAX: Final = 2 * 1024**3
"""The most disk space to reserve for RocksDB's compactions. One rewrites up to about 1.5 GB."""
RESERVE_AGE_S_MAX: Final = 0.25
"""The size of the engine's files is cached this long: the log checks free space whenever it grows, and there may be
thousands of files."""
RESERVE_ERROR_BYTES_MAX: Final = 4 * 1024 * 1024
"""On a disk with little space, the size is measured sooner if this much has been written."""


class OsFile:
    """An open file."""

    def __init__(self, descriptor: int, *, writes_through: bool = False) -> None:
        self._fd = descriptor
        self._writes_through = writes_through

    def pwrite(self, data: bytes, offset: int) -> None:
        written = os.pwrite(self._fd, data, offset)
        while written < len(data):  # A full disk accepts a partial write and fails only the next one.
            more = os.pwrite(self._fd, data[written:], offset + written)
            if not more:
                raise OSError(errno.EIO, f"short write: {written} of {len(data)} bytes")
            written += more

    def pread(self, size: int, offset: int) -> bytes:
        data = os.pread(self._fd, size, offset)
        if len(data) == size or not data:
            return data
        parts = [data]  # a system call moves at most 2 GiB, and a signal may cut it short
        have = len(data)
        while have < size and (data := os.pread(self._fd, size - have, offset + have)):
            parts.append(data)
            have += len(data)
        return b"".join(parts)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def fdatasync(self) -> None:
        if not self._writes_through:
            sync_data(self._fd)

    def close(self) -> None:
        os.close(self._fd)


class OsDisk:
    """A `Disk` for the files of the directory `path`, which is created and synced if it is missing.

    `reserve_for` is the engine's directory on the same file system. RocksDB writes new files before it deletes the
    old ones, and SQLite writes each changed page to its log first. So `free_bytes` subtracts that directory's size, up
    to `RESERVE_BYTES_MAX`.
    """

    def __init__(self, path: str, reserve_for: str = "") -> None:
        self._path = os.path.abspath(path)
        self._reserve_for = reserve_for
        self._reserve_bytes = 0
        self._measured_s = -math.inf
        self._stale_below_bytes = 0
        if not os.path.isdir(self._path):
            os.makedirs(self._path, mode=0o700, exist_ok=True)
            sync_directory(os.path.dirname(self._path))

    def create(self, name: str) -> OsFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | WRITE_THROUGH
        return OsFile(os.open(self._join(name), flags, 0o600), writes_through=bool(WRITE_THROUGH))

    def open(self, name: str) -> OsFile:
        return OsFile(os.open(self._join(name), os.O_RDWR | os.O_CLOEXEC))

    def list(self) -> list[str]:
        return sorted(os.listdir(self._path))

    def unlink(self, name: str) -> None:
        os.unlink(self._join(name))

    def rename(self, old: str, new: str) -> None:
        os.replace(self._join(old), self._join(new))

    def sync_dir(self) -> None:
        sync_directory(self._path)

    def free_bytes(self) -> int:
        now_s = time.monotonic()
        stat = os.statvfs(self._path)
        available_bytes = stat.f_bavail * stat.f_frsize
        if available_bytes < self._stale_below_bytes or not 0 <= now_s - self._measured_s < RESERVE_AGE_S_MAX:
            try:
                self._reserve_bytes = min(self._measure_reserve(), RESERVE_BYTES_MAX)
                self._measured_s = now_s
                self._stale_below_bytes = min(
                    available_bytes - RESERVE_ERROR_BYTES_MAX, 2 * RESERVE_BYTES_MAX
                )
            except OSError as error:  # Without a free descriptor, the last measurement has to do (rule A5).
                if error.errno not in (errno.EMFILE, errno.ENFILE):
                    raise
        return available_bytes - self._reserve_bytes

    def _measure_reserve(self) -> int:
        if not self._reserve_for:
            return 0
        size = 0
        with os.scandir(self._reserve_for) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):  # deleted a moment ago
                    size += entry.stat(follow_symlinks=False).st_size
                if size >= RESERVE_BYTES_MAX:
                    break
        return size

    def _join(self, name: str) -> str:
        return os.path.join(self._path, name)
