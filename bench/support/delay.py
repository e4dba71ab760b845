"""A TCP proxy that delays all bytes by a fixed time, to imitate the network between hosts.

It runs in a process of its own. It waits with `select`, because the timers of asyncio are rounded to milliseconds.
A receiver that stops reading holds up all connections of the proxy.
"""

from __future__ import annotations

import multiprocessing
import select
import socket
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from txndb.testing.cluster import HOST


def _forward(listener: socket.socket, port: int, delay_s: float) -> None:
    other_end: dict[socket.socket, socket.socket] = {}
    in_flight: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        timeout_s = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for readable in select.select([listener, *other_end], [], [], timeout_s)[0]:
            if readable is listener:
                other_end.update(_accept(listener, port))
                continue
            try:
                data = readable.recv(1 << 16)
            except OSError:
                data = b""
            in_flight.append((time.monotonic() + delay_s, other_end[readable], data))
            if not data:
                del other_end[readable]
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, receiver, data = in_flight.popleft()
            with suppress(OSError):
                if data:
                    receiver.sendall(data)
                else:
                    receiver.shutdown(socket.SHUT_RDWR)


def _accept(listener: socket.socket, port: int) -> dict[socket.socket, socket.socket]:
    client, _ = listener.accept()
    try:
        server = socket.create_connection((HOST, port))
    except OSError:
        client.close()
        return {}
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {client: server, server: client}


@contextmanager
def delayed(port: int, round_trip_s: float) -> Iterator[int]:
    """Yield a loopback port that leads to `port`, with this round-trip time."""
    with socket.create_server((HOST, 0)) as listener:
        process = multiprocessing.Process(
            target=_forward, args=(listener, port, round_trip_s / 2), daemon=True
        )
        process.start()
        try:
            yield listener.getsockname()[1]
        finally:
            process.kill()
            process.join()
