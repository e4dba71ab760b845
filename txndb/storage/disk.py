"""The storage layer's disk interface, so that a server can supply a real disk and the simulator a faulty one.

All calls block and may raise `OSError`, so the Raft log (`txndb.storage.raftlog`) runs them in a worker. File names
are relative to one directory. The implementations are in `txndb.server.disk.files` and `txndb.sim.machine.disk`.
"""

from __future__ import annotations

from typing import Protocol


class File(Protocol):
    """An open file. A Raft log segment is written and synced through one descriptor, from its creation until it is full
    (rule P1).
    """

    def pwrite(self, data: bytes, offset: int) -> None:
        """Write all of `data` at `offset` or raise `OSError` (a short write is an error)."""

    def pread(self, size: int, offset: int) -> bytes:
        """Read up to `size` bytes at `offset`; fewer only at the end of the file."""

    def size(self) -> int:
        """The file's length in bytes."""

    def fdatasync(self) -> None:
        """Block until all earlier writes are durable."""

    def close(self) -> None:
        """Release the descriptor."""


class Disk(Protocol):
    """File operations within one directory."""

    def create(self, name: str) -> File:
        """Create a new file; `FileExistsError` if there is one."""

    def open(self, name: str) -> File:
        """Open an existing file for reading and writing."""

    def list(self) -> list[str]:
        """The names in the directory, sorted."""

    def unlink(self, name: str) -> None:
        """Remove a file; durable only after `sync_dir`."""

    def rename(self, old: str, new: str) -> None:
        """Replace `new` by `old` atomically; durable only after `sync_dir`."""

    def sync_dir(self) -> None:
        """Make creations, removals and renames durable."""

    def free_bytes(self) -> int:
        """Return the free disk space in bytes."""
