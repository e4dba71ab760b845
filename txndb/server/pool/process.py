"""One worker process, as its node sees it."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from txndb.server.pool.protocol import LENGTH, pickled

BUFFER_BYTES: Final = 1024 * 1024
"""A message that does not fit the socket's buffer waits for a turn of the busy event loop after each part."""


class WorkerProcess:
    """A fresh interpreter that runs one task at a time. Its methods raise `OSError` if it cannot start or has died."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._channel, theirs = socket.socketpair()
        self._channel.setblocking(False)
        for end in (self._channel, theirs):
            with suppress(OSError):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        with theirs:
            try:
                self._process = subprocess.Popen(
                    [sys.executable, "-P", "-m", "txndb.server.pool"],
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
                    process_group=0,  # Ctrl-C is for the node.
                )
            except OSError:
                self._channel.close()
                raise

    @property
    def pid(self) -> int:
        return self._process.pid

    async def send(self, task: Callable[[], object]) -> None:
        for piece in pickled(task):
            await self._loop.sock_sendall(self._channel, piece)

    async def receive(self) -> bytearray:
        """Return the worker's next message."""
        (length,) = LENGTH.unpack(await self._read(LENGTH.size))
        return await self._read(length)

    async def _read(self, size: int) -> bytearray:
        data = bytearray(size)
        unfilled = memoryview(data)
        while unfilled:
            count = await self._loop.sock_recv_into(self._channel, unfilled)
            if not count:
                raise ConnectionResetError(f"the worker process {self.pid} has ended")
            unfilled = unfilled[count:]
        return data

    async def end(self) -> None:
        """Kill the process, and wait until it is gone."""
        self._process.kill()
        self._channel.close()
        await asyncio.to_thread(self._process.wait)
