"""Negotiates TLS on a newly connected socket, before the startup message is sent. The negotiation uses blocking I/O.

`Transport` pairs the socket with its TLS state, if the connection is encrypted.
"""

from __future__ import annotations

import socket
import ssl
from typing import Final, NamedTuple

from txndb.client.tls_options import TlsOptions
from txndb.host.platform import READABLE, poll
from txndb.pgwire import frontend
from txndb.tls.tunnel import POSTGRESQL, Tunnel

_HANDSHAKE_BYTES: Final = 16384


def negotiate(sock: socket.socket, tls: TlsOptions, host: str, node: int = 0) -> Tunnel | None:
    """Request TLS and run the handshake. Return None if the server declines TLS and `sslmode` does not require it.
    Raise `OSError` if the negotiation fails. `node` is the node that the client wants, or 0.
    """
    direct = tls.sslnegotiation == "direct"
    if not direct:
        sock.sendall(frontend.ssl_request())
        answer = _receive(sock, 1)  # Read only one byte: anything after it must come through TLS.
        if answer == b"N" and not tls.required:
            return None
        if answer == b"N":
            raise ConnectionError(f"the server has no TLS, and sslmode={tls.sslmode} demands it")
        if answer != b"S":
            raise ssl.SSLError(0, "the server answered the request for TLS with an error")
    tunnel = tls.tunnel(host, node)
    received = b""
    while not tunnel.handshake(received):
        sock.sendall(tunnel.take_output())
        received = _receive(sock, _HANDSHAKE_BYTES)
    if direct and tunnel.session.selected_alpn_protocol() != POSTGRESQL:
        raise ConnectionError(
            "the server accepted direct TLS but did not negotiate the PostgreSQL ALPN protocol"
        )
    return tunnel  # The end of the handshake is sent with the first message.


def _receive(sock: socket.socket, count: int) -> bytes:
    if not poll(sock, READABLE, sock.gettimeout()):
        raise TimeoutError("timed out")
    if data := sock.recv(count):
        return data
    raise ConnectionError("the server closed the connection")


class Transport(NamedTuple):
    sock: socket.socket
    tunnel: Tunnel | None = None

    def sealed(self, data: bytes) -> bytes:
        return data if self.tunnel is None else self.tunnel.encrypt(data)

    def receive(self, count: int) -> bytes:
        """Wait for input and decrypt it. Raise `OSError` at the socket's timeout and at the end of the input."""
        data = _receive(self.sock, count)
        return data if self.tunnel is None else self.tunnel.decrypt(data)

    def end_point(self) -> bytes | None:
        """Return the tls-server-end-point data for channel binding, or None without TLS."""
        if self.tunnel is None:
            return None
        from txndb.tls.files import end_point

        return end_point(self.tunnel.session.getpeercert(binary_form=True) or b"")

    def close(self) -> None:
        self.sock.close()
