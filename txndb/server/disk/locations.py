"""Backup locations: a directory, or a bucket of an S3-compatible store. All calls run in threads.

The store's address and credentials come from the node's environment, never from a statement: statements are shown to
other sessions and logged.
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import unquote

from txndb.errors import sql_error
from txndb.platform import sync_directory, sync_file

T = TypeVar("T")
_CREDENTIALS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")


class _Directory:
    """A backup location in the file system. Only the owner may read the files and directories that it creates."""

    errors: tuple[type[Exception], ...] = (OSError,)

    def __init__(self, path: Path) -> None:
        self._path = path

    def names(self) -> list[str]:
        return [one.name for one in self._path.iterdir()] if self._path.exists() else []

    def read(self, name: str) -> bytes:
        return (self._path / name).read_bytes()

    def write(self, name: str, data: bytes) -> None:
        path = self._path / name
        for missing in reversed([parent for parent in path.parents if not parent.exists()]):
            missing.mkdir(0o700, exist_ok=True)
            sync_directory(missing.parent)
        partial = path.with_suffix(".partial")
        try:
            with partial.open("xb") as file:
                os.fchmod(file.fileno(), 0o600)
                file.write(data)
                file.flush()
                sync_file(file.fileno())
            partial.rename(path)
        finally:
            partial.unlink(missing_ok=True)
        sync_directory(path.parent)


class _Bucket:
    def __init__(self, bucket: str, prefix: str) -> None:
        try:
            from obstore.exceptions import BaseError
            from obstore.store import S3Store
        except ImportError:
            raise sql_error("0A000", "this node cannot use S3", hint="pip install 'txndb[s3]'") from None
        if not all(map(os.environ.get, _CREDENTIALS)):
            hint = "Start it with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in its environment."
            raise sql_error("28000", "this node has no credentials for S3", hint=hint)
        self.errors = (OSError, BaseError)
        try:
            self._store = S3Store(
                bucket,
                prefix=prefix or None,
                client_options={"allow_http": os.environ.get("AWS_ENDPOINT_URL", "").startswith("http:")},
                retry_config={"retry_timeout": timedelta(seconds=30)},
            )
        except (BaseError, ValueError) as error:
            raise sql_error("22023", f"invalid location in S3: {str(error).splitlines()[0]}") from None

    def names(self) -> list[str]:
        top = self._store.list_with_delimiter()
        return [*(one["path"] for one in top["objects"]), *top["common_prefixes"]]

    def read(self, name: str) -> bytes:
        return bytes(self._store.get(name).bytes())

    def write(self, name: str, data: bytes) -> None:
        self._store.put(name, data, use_multipart=False)


class RealLocation:
    """The real `Location`, which runs file operations in threads and turns their errors into SQL errors."""

    def __init__(self, address: str, files: _Directory | _Bucket) -> None:
        self.address = address
        self._files = files

    async def names(self) -> list[str]:
        return await self._call("list", "", self._files.names)

    async def read(self, name: str) -> bytes:
        return await self._call("read", name, lambda: self._files.read(name))

    async def write(self, name: str, data: bytes) -> None:
        await self._call("write", name, lambda: self._files.write(name, data))

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return await asyncio.to_thread(work)

    async def _call(self, verb: str, name: str, work: Callable[[], T]) -> T:
        try:
            return await self.run_blocking(work)
        except self._files.errors as error:
            if isinstance(error, FileNotFoundError):  # The message from S3 would be a whole HTTP response.
                code, reason = "58P01", os.strerror(errno.ENOENT)
            else:
                code = "53100" if getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT) else "58030"
                reason = getattr(error, "strerror", None) or " ".join(str(error).partition("\n\n")[0].split())
            raise sql_error(code, f"could not {verb} {self.address}/{name}: {reason}") from None


def open_location(address: str) -> RealLocation:
    """Open /a/directory, file:///a/directory or s3://bucket/prefix."""
    if (found := re.fullmatch(r"s3://([A-Za-z0-9][A-Za-z0-9._-]*)(/[^?]*)?", address)) is not None:
        return RealLocation(address.rstrip("/"), _Bucket(found[1], (found[2] or "").strip("/")))
    path = Path(os.path.normpath(unquote(address[7:]) if address.startswith("file://") else address))
    if not path.is_absolute() or "\0" in str(path):
        raise sql_error(
            "22023", "the location of a backup is an absolute path on the node, or s3://bucket/prefix"
        )
    return RealLocation(str(path), _Directory(path))
