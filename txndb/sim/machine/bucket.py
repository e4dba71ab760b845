"""A backup location that all machines can reach and that loses nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

T = TypeVar("T")
_CALL_S: Final = 0.01


class Bucket:
    """An in-memory `Location`."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._files: dict[str, bytes] = {}

    async def names(self) -> list[str]:
        return await self.run_blocking(lambda: [name for name in self._files if "/" not in name])

    async def read(self, name: str) -> bytes:
        return await self.run_blocking(lambda: self._files[name])

    async def write(self, name: str, data: bytes) -> None:
        await self.run_blocking(lambda: self._files.setdefault(name, data))

    async def run_blocking(self, work: Callable[[], T]) -> T:
        await asyncio.sleep(_CALL_S)
        return work()
