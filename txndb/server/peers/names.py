"""Opens connections to host names without letting slow lookups pile up.

A lookup runs in a worker thread and cannot be cancelled. One that is abandoned after a timeout and then repeated would
fill the thread pool, and a name that takes longer than the timeout would never be resolved. So a caller waits for its
lookup as long as the system's resolver takes, and only connecting has a timeout.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")


async def connect_by_name(
    host: str, port: int, connect: Callable[[str], Awaitable[T]], timeout_s: float
) -> T:
    """Call `connect` with each IP address of `host` until one succeeds, and give each `timeout_s`.

    Raises the last `OSError`, which may be a `TimeoutError`.
    """
    addresses = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    failure = OSError(f"{host} has no address")
    for *_, address in addresses:
        zone = f"%{address[3]}" if len(address) == 4 and address[3] and "%" not in address[0] else ""
        try:
            async with asyncio.timeout(timeout_s):
                return await connect(f"{address[0]}{zone}")
        except OSError as error:
            failure = error
    raise failure
