"""The files of the console's history (`txndb.console.rings`). A thread does the I/O, off the event loop."""

from __future__ import annotations

import asyncio
from pathlib import Path

from txndb.exceptions import StoreError
from txndb.server.disk.datadir import write_atomically


class HistoryFiles:
    """A directory that is created with its first file."""

    def __init__(self, path: Path) -> None:
        self._path = path

    async def read(self, name: str, bytes_max: int) -> bytes:
        return await asyncio.to_thread(self._read, self._path / name, bytes_max)

    async def write(self, name: str, data: bytes) -> None:
        await asyncio.to_thread(self._write, name, data)

    @staticmethod
    def _read(path: Path, bytes_max: int) -> bytes:
        try:
            with path.open("rb") as file:
                return file.read(bytes_max)
        except (FileNotFoundError, NotADirectoryError):
            return b""
        except OSError as error:
            raise StoreError(f"cannot read {path}: {error.strerror}") from None

    def _write(self, name: str, data: bytes) -> None:
        try:
            self._path.mkdir(0o700, exist_ok=True)
        except OSError as error:
            raise StoreError(f"cannot create {self._path}: {error.strerror}") from None
        write_atomically(self._path / name, data)
