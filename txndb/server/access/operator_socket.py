"""The Unix socket in the data directory, through which a node's operator logs in without a password.

Invariant: only the node's own user and the system's root can connect, and both could read the data files anyway. The
socket's own mode ensures that, because the directory may be a volume that others can enter.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from txndb.host.unix_sockets import PREFIX, is_listening, socket_address, socket_ports


class OperatorSocket:
    """Listens in a data directory. Without a `directory`, as for a node in memory, it does nothing."""

    def __init__(self, directory: Path | None, event: Callable[[str], None]) -> None:
        self._directory = directory
        self._event = event
        self._cleanup = ExitStack()

    async def listen(self, port: int, new_protocol: Callable[[], asyncio.Protocol]) -> None:
        """Listen under the name of the SQL `port`. A failure is logged, since some file systems have no sockets."""
        if self._directory is None:
            return
        try:
            listener = self._bind(self._directory, port)
            server = await asyncio.get_running_loop().create_unix_server(new_protocol, sock=listener)
        except OSError as error:
            self.close()
            self._event(
                f"cannot create a socket in {self._directory}: {error.strerror or error}. Clients must use --sql"
            )
        else:
            self._cleanup.callback(server.close)

    def _bind(self, directory: Path, port: int) -> socket.socket:
        for old_port in socket_ports(str(directory)):
            if not is_listening(str(directory), old_port):
                _remove(directory / f"{PREFIX}{old_port}")
        listener = self._cleanup.enter_context(socket.socket(socket.AF_UNIX))
        with socket_address(str(directory), port) as address:
            listener.bind(address)
        path = directory / f"{PREFIX}{port}"
        self._cleanup.callback(_remove, path)
        os.chmod(path, 0o600)  # Nobody can connect before it listens.
        return listener

    def close(self) -> None:
        """Stop listening and remove the socket. Open connections go on."""
        self._cleanup.close()


def _remove(path: Path) -> None:
    with suppress(OSError):
        path.unlink()
