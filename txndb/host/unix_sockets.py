"""Unix sockets that are named as libpq names them, in directories whose paths may be of any length."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

PREFIX: Final = ".s.PGSQL."
"""The start of a socket's name, which ends with the server's port."""
ADDRESS_BYTES_MAX: Final = 103
"""The longest address that macOS accepts. Linux takes four more bytes."""


@contextmanager
def socket_address(directory: str, port: int) -> Iterator[str]:
    """Yield the address with which to bind or connect to a socket. A long path is replaced by a temporary link."""
    name = f"{PREFIX}{port}"
    path = os.path.join(directory, name)
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield path
        return
    import tempfile  # Few clients need it, and it is slow to import.

    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # TMPDIR may be too long itself.
        link = os.path.join(short, "link")
        os.symlink(os.path.abspath(directory), link)
        yield os.path.join(link, name)


def socket_ports(directory: str) -> list[int]:
    """Return the ports in the names of a directory's sockets, including those that a killed server has left."""
    suffixes = (name.removeprefix(PREFIX) for name in os.listdir(directory) if name.startswith(PREFIX))
    return sorted(int(suffix) for suffix in suffixes if suffix.isdecimal())


def is_listening(directory: str, port: int) -> bool:
    """Return whether a process listens on a socket. Raise `OSError` if this user may not connect to it."""
    with socket.socket(socket.AF_UNIX) as probe, socket_address(directory, port) as address:
        probe.setblocking(False)
        try:
            probe.connect(address)
        except BlockingIOError:  # Its queue of new connections is full.
            return True
        except (ConnectionRefusedError, FileNotFoundError):
            return False
    return True
