"""Backup locations: a directory of the node's file system, or a bucket (`txndb.server.backup_locations.buckets`)."""

from __future__ import annotations

import asyncio
import errno
import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import unquote

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.host.platform import sync_directory, sync_file
from txndb.resources.limits import NodeLimits
from txndb.server.backup_locations.bucket_clients import STORE_KINDS
from txndb.server.backup_locations.buckets import BucketLocation
from txndb.server.backup_locations.cloud_access import CloudAccess
from txndb.sql.backup.archive import Location, RefusedFileError

T = TypeVar("T")


class DirectoryLocation:
    """A backup `Location` in a local directory. Only the owner may read the files and directories that it creates."""

    def __init__(self, path: Path) -> None:
        self.address = str(path)
        self._path = path

    async def names(self, directory: str = "") -> list[str]:
        path = self._path / directory
        return await self._call("list", directory, lambda: os.listdir(path) if path.exists() else [])

    async def names_after(self, start: str) -> list[str]:
        path = self._path
        return await self._call(
            "list", "", lambda: [name for name in os.listdir(path) if name > start] if path.exists() else []
        )

    async def read(self, name: str) -> bytes:
        return await self._call("read", name, (self._path / name).read_bytes)

    async def write(self, name: str, data: bytes) -> None:
        await self._call("write", name, lambda: _write(self._path / name, data))

    async def delete(self, name: str) -> None:
        await self._call("delete", name, lambda: (self._path / name).unlink(missing_ok=True))

    async def remove_directory(self, name: str) -> None:
        with suppress(OSError):  # It still has files, or is gone.
            await self.run_blocking((self._path / name).rmdir)

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def _call(self, verb: str, name: str, work: Callable[[], T]) -> T:
        try:
            return await self.run_blocking(work)
        except OSError as error:
            codes = {
                errno.ENOENT: SqlState.UNDEFINED_FILE,
                errno.ENOSPC: SqlState.DISK_FULL,
                errno.EDQUOT: SqlState.DISK_FULL,
            }
            message = f"could not {verb} {self.address}/{name}: {error.strerror}"
            if verb == "read" and error.errno in (errno.EACCES, errno.EPERM, errno.EIO, errno.EISDIR):
                raise RefusedFileError(SqlState.IO_ERROR, message) from None
            raise sql_error(codes.get(error.errno or 0, SqlState.IO_ERROR), message) from None


def _write(path: Path, data: bytes) -> None:
    """Write a file under a unique temporary name and rename it, so that two writers do not disturb each other."""
    for missing in reversed([parent for parent in path.parents if not parent.exists()]):
        missing.mkdir(0o700, exist_ok=True)
        sync_directory(missing.parent)
    descriptor, partial = tempfile.mkstemp(".partial", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        os.replace(partial, path)
    finally:
        Path(partial).unlink(missing_ok=True)
    sync_directory(path.parent)


def open_location(
    address: str, limits: NodeLimits = NodeLimits(), access: CloudAccess = CloudAccess()
) -> Location:
    """Open /a/directory, file:///a/directory, or a bucket such as s3://bucket/prefix."""
    for kind in STORE_KINDS:
        if address.partition(":")[0] in kind.schemes:
            return BucketLocation(kind, address, limits, access)
    path = Path(os.path.normpath(unquote(address[7:]) if address.startswith("file://") else address))
    if not path.is_absolute() or "\0" in str(path):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "the location of a backup must be an absolute path on the node, or begin with s3://, gs:// or azure://",
        )
    return DirectoryLocation(path)
