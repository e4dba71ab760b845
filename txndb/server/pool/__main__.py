"""The entry point of a worker process. Its standard input is a socket to the node, and it ends when that is closed."""

from __future__ import annotations

import gc
import os
import pickle
import socket
from contextlib import suppress
from typing import BinaryIO, Final

from txndb.server.pool.protocol import LENGTH, code_identity, pickled

NICENESS: Final = 5


def _send(channel: socket.socket, pieces: list[bytes]) -> None:
    for piece in (LENGTH.pack(sum(map(len, pieces))), *pieces):
        channel.sendall(piece)


def _answer_next_task(tasks: BinaryIO) -> list[bytes]:
    task = pickle.load(tasks)
    try:
        return pickled(task())
    except Exception:  # noqa: BLE001 - the node repeats the task in place, and so gets the error itself
        return []


def main() -> None:
    os.nice(NICENESS)
    gc.disable()  # Tasks make millions of tuples, and no cycles.
    channel = socket.socket(fileno=0)
    tasks = channel.makefile("rb")
    with suppress(EOFError, ConnectionError, pickle.UnpicklingError):  # The node has closed the socket.
        _send(channel, [code_identity()])
        while True:
            _send(channel, _answer_next_task(tasks))
            gc.collect(0)


if __name__ == "__main__":
    main()
