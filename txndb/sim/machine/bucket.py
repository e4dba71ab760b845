"""Simulated storage for backups, which never loses data.

All machines see the same files at an address, unless the address begins with /local/.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState

T = TypeVar("T")
_CALL_S: Final = 0.01


class Bucket:
    """A backup `Location` that keeps its files in memory. Each call takes 10 ms of virtual time."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.files: dict[str, bytes] = {}
        self.last_event = ""
        """The latest activity: "writing" once a write starts, "read" once a read ends, and empty after any other
        call.
        """

    async def names(self, directory: str = "") -> list[str]:
        prefix = f"{directory}/" if directory else ""
        inside = await self.run_blocking(lambda: [name for name in self.files if name.startswith(prefix)])
        return sorted({name.removeprefix(prefix).partition("/")[0] for name in inside})

    async def names_after(self, start: str) -> list[str]:
        return await self.run_blocking(
            lambda: sorted(name for name in self.files if name > start and "/" not in name)
        )

    async def read(self, name: str) -> bytes:
        data = await self.run_blocking(lambda: self.files.get(name))
        if data is None:
            raise sql_error(
                SqlState.UNDEFINED_FILE, f"could not read {self.address}/{name}: No such file or directory"
            )
        self.last_event = "read"
        return data

    async def write(self, name: str, data: bytes) -> None:
        self.last_event = "writing"
        await self.run_blocking(lambda: self.files.update({name: data}))

    async def delete(self, name: str) -> None:
        await self.run_blocking(lambda: self.files.pop(name, None))

    async def remove_directory(self, name: str) -> None:
        """Do nothing, because a directory exists only through its files."""

    async def run_blocking(self, work: Callable[[], T]) -> T:
        await asyncio.sleep(_CALL_S)
        self.last_event = ""
        return work()
