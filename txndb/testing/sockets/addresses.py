"""Keeps loopback ports for the life of the process, so that one cluster after the other has the same URL.

An application reads its URL once, when it is imported, but each test has a cluster of its own.
"""

from __future__ import annotations

import atexit
import socket
from collections import defaultdict
from typing import Final

HOST: Final = "127.0.0.1"
_reserved: Final[defaultdict[int, list[socket.socket]]] = defaultdict(list)
"""By the node that they lead to, sockets that are bound but refuse connections."""


def listen_for(node: int) -> socket.socket:
    """Return a listening socket, on the port that an earlier cluster had for this node if that one is free."""
    sock = _reserved[node].pop() if _reserved[node] else _bind(0)
    sock.listen(socket.SOMAXCONN)
    sock.setblocking(False)
    return sock


def stop_listening(node: int, sock: socket.socket) -> None:
    """Close a result of `listen_for`, and keep its port."""
    port = sock.getsockname()[1]
    sock.close()
    try:
        _reserved[node].append(_bind(port))
    except OSError:
        return  # Another program has taken the port, so the next cluster gets a new one.


def _bind(port: int) -> socket.socket:
    sock = socket.socket()
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((HOST, port))
    except OSError:
        sock.close()
        raise
    return sock


@atexit.register
def _give_up_ports() -> None:
    for sockets in _reserved.values():
        for sock in sockets:
            sock.close()
