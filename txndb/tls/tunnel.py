"""TLS encryption for one end of a connection, on in-memory buffers. The caller does all socket I/O and handles
timeouts.
"""

from __future__ import annotations

import contextlib
import ssl
from typing import Any, Final

HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS handshake. No plain-text protocol that a node serves starts with this byte, so it identifies
a TLS connection.
"""
POSTGRESQL: Final = "postgresql"
"""The name of PostgreSQL's protocol in ALPN."""
NODE_NAME: Final = "txndb-node"
"""The DNS name that marks a certificate as belonging to a cluster node, rather than to a client."""
_SHORT_NAMES: Final = {
    "commonName": "CN",
    "countryName": "C",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
}
_RECORD_BYTES: Final = 16384


class Tunnel:
    """The TLS state of one connection. Failures raise `ssl.SSLError`; `take_output` then returns the alert to send."""

    def __init__(self, context: ssl.SSLContext, server_name: str | None = None) -> None:
        self._in = ssl.MemoryBIO()
        self._out = ssl.MemoryBIO()
        serves = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self.session = context.wrap_bio(self._in, self._out, serves, server_name)

    def handshake(self, received: bytes) -> bool:
        """Continue the handshake with bytes `received` from the peer, and return whether it is complete. Application
        data that arrived after the handshake is returned by the next `decrypt`.
        """
        self._in.write(received)
        try:
            self.session.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def take_output(self) -> bytes:
        """Return the handshake and alert bytes that must be sent."""
        return self._out.read()

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        self.session.write(data)
        return self._out.read()

    def decrypt(self, received: bytes) -> bytes:
        """Return the plain text of all records that are now complete."""
        waiting = self._in
        waiting.write(received)
        pieces = []
        while waiting.pending:
            try:
                piece = self.session.read(_RECORD_BYTES)
            except ssl.SSLWantReadError:
                break
            if not piece:  # the peer has sent close_notify
                waiting.read()
            pieces.append(piece)
        return b"".join(pieces)

    def close_notify(self) -> bytes:
        """Return the close_notify alert to send, which tells the peer that the stream was not truncated. The peer's own
        close_notify is not awaited.
        """
        with contextlib.suppress(ssl.SSLError):
            self.session.unwrap()
        return self._out.read()

    def peer_name(self) -> str | None:
        """The common name in the peer's verified certificate. It is None if there is no certificate, and empty if the
        certificate does not have exactly one common name.
        """
        shown: Any = self.session.getpeercert()
        if not shown:
            return None
        names = [value for part in shown["subject"] for kind, value in part if kind == "commonName"]
        return names[0] if len(names) == 1 else ""

    def describe(self) -> dict[str, str | int | bool | None]:
        """Return the protocol version, the cipher and the peer's certificate, as the columns of pg_stat_ssl."""
        cipher, _, bits = self.session.cipher() or (None, None, None)
        found = {"ssl": True, "version": self.session.version(), "cipher": cipher, "bits": bits}
        shown: Any = self.session.getpeercert()
        if not shown:
            return found
        client, issuer = (
            "".join(
                f"/{_SHORT_NAMES.get(kind, kind)}={value}" for part in shown[name] for kind, value in part
            )
            for name in ("subject", "issuer")
        )
        return found | {
            "client_dn": client,
            "issuer_dn": issuer,
            "client_serial": str(int(shown["serialNumber"], 16)),
        }

    def peer_is_node(self) -> bool:
        shown: Any = self.session.getpeercert() or {}
        return ("DNS", NODE_NAME) in shown.get("subjectAltName", ())


def reason_of(error: OSError) -> str:
    """Return a short description of a socket or TLS error, without OpenSSL's error codes and source locations."""
    if said := getattr(error, "verify_message", ""):
        return f"certificate verify failed: {said}"
    if said := getattr(error, "reason", ""):
        return str(said).lower().replace("_", " ")
    return error.strerror or str(error)
