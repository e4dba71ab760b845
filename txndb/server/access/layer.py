"""A TLS layer that can be inserted between a transport and its protocol at any moment.

asyncio's `start_tls` cannot be given bytes that were already read, and each port detects TLS by the first byte.
Invariant: the protocol above neither receives nor sends a byte before the handshake is complete.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import Any, cast

from txndb.tls.tunnel import Tunnel, reason_of


class TlsLayer(asyncio.Protocol, asyncio.Transport):
    """Adds TLS to an open asyncio connection. It sits between the socket's transport and the application's protocol,
    encrypting writes and decrypting reads.
    """

    def __init__(
        self,
        below: asyncio.Transport,
        tunnel: Tunnel,
        on_failure: Callable[[str], None],
        check_peer: Callable[[Tunnel], str] = lambda _: "",
    ) -> None:
        self.tunnel = tunnel
        self._below = below
        self._above = cast(asyncio.Protocol, below.get_protocol())
        self._on_failure = on_failure
        self._check_peer = check_peer
        self._open = False
        self._early = b""
        below.set_protocol(self)

    # Calls from the transport below.

    def data_received(self, data: bytes) -> None:
        try:
            data = self.tunnel.decrypt(data) if self._open else self._handshake(data)
        except ssl.SSLError as error:
            self._open = False
            self._send(self.tunnel.take_output())
            self._on_failure(reason_of(error))
            self._below.abort()
            return
        if data:
            self._above.data_received(data)

    def _handshake(self, data: bytes) -> bytes:
        complete = self.tunnel.handshake(data)
        self._send(self.tunnel.take_output())
        if not complete:
            return b""
        if reason := self._check_peer(self.tunnel):
            raise ssl.SSLError(0, reason)
        self._open = True
        self.write(self._early)
        return self.tunnel.decrypt(b"")

    def _send(self, data: bytes) -> None:
        if data and not self._below.is_closing():
            self._below.write(data)

    def eof_received(self) -> None:
        self._above.eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        self._above.connection_lost(error)
        self._above = asyncio.Protocol()  # Break the reference cycle, which holds OpenSSL's buffers.

    def pause_writing(self) -> None:
        self._above.pause_writing()

    def resume_writing(self) -> None:
        self._above.resume_writing()

    # Calls from the protocol above.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not data or self._below.is_closing():
            return
        if not self._open:
            self._early += data
            return
        try:
            self._below.write(self.tunnel.encrypt(data))
        except ssl.SSLError:
            self._below.abort()

    def close(self) -> None:
        if self._open:
            self._send(self.tunnel.close_notify())
        self._below.close()

    def abort(self) -> None:
        self._below.abort()

    def is_closing(self) -> bool:
        return self._below.is_closing()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._above = cast(asyncio.Protocol, protocol)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._below.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._below.set_write_buffer_limits(high, low)

    def pause_reading(self) -> None:
        self._below.pause_reading()

    def resume_reading(self) -> None:
        self._below.resume_reading()


def host_of(transport: asyncio.BaseTransport) -> str:
    """Return the peer's host address."""
    peer = transport.get_extra_info("peername")
    return str(peer[0]) if isinstance(peer, tuple) else ""
