"""Records, outside SQLite, how far the write-ahead log has been copied into the database file.

SQLite takes a damaged frame for the end of its log, and lays the frames before it over the database file. If later
frames have been copied there already, the result mixes the pages of several commits, each of which is intact. So every
commit stores its number in the database's first page, and a store is refused if it opens at an earlier commit than one
that may have been copied.

The record is overwritten in place, and is far smaller than a sector, so a crash does not tear it.

Invariants:
1. Before a frame is copied, the record durably names its commit or a later one, which is durable in the log.
2. The log is only emptied or reused after the record says that the copy is complete.
"""

from __future__ import annotations

import os
import struct
import zlib
from pathlib import Path
from typing import Final

from txndb.host.platform import sync_data, sync_directory
from txndb.storage.sqlite.schema import copy_record_path, damaged, log_path

COMMIT_NUMBERS = 1 << 31
"""The numbers wrap around here, to fit SQLite's `application_id`. One log holds far fewer than half as many commits."""
_FIELDS: Final = struct.Struct("<I?")
_CHECKSUM: Final = struct.Struct("<I")


def next_commit(commit: int) -> int:
    return (commit + 1) % COMMIT_NUMBERS


def _encode(commit: int, *, is_complete: bool) -> bytes:
    fields = _FIELDS.pack(commit, is_complete)
    return fields + _CHECKSUM.pack(zlib.crc32(fields))


class CopyRecord:
    """The record for the database file `path`. It is empty until the first copy."""

    def __init__(self, path: Path) -> None:
        self._database_path = path
        self._descriptor = os.open(copy_record_path(path), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._commit = 0

    def check(self, commit: int, *, has_log: bool) -> None:
        """Raise `CorruptionError` if a database that has opened at `commit` may hold pages of later commits."""
        path = self._database_path
        content = os.pread(self._descriptor, _FIELDS.size + _CHECKSUM.size, 0)
        if not content:
            sync_directory(path.parent)
            return
        copied, is_complete = _FIELDS.unpack_from(content.ljust(_FIELDS.size))
        if content != _encode(copied, is_complete=is_complete):
            raise damaged(path.parent, f"{copy_record_path(path)} has a wrong checksum")
        is_earlier = (commit - copied) % COMMIT_NUMBERS >= COMMIT_NUMBERS // 2
        # Without a log, the number comes from the database file, whose other pages may not have been copied yet.
        if is_earlier or not (has_log or is_complete):
            raise damaged(path.parent, f"{log_path(path)} has lost commits that were copied into {path.name}")

    def begin(self, commit: int) -> None:
        """Record that the log is about to be copied up to `commit`."""
        self._commit = commit
        self._write(is_complete=False)

    def finish(self) -> None:
        """Record that the whole log is durable in the database file."""
        self._write(is_complete=True)

    def _write(self, *, is_complete: bool) -> None:
        os.pwrite(self._descriptor, _encode(self._commit, is_complete=is_complete), 0)
        sync_data(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)
