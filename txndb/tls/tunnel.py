"""One end of a TLS connection, without a socket: whoever has the socket keeps its waits, bounds and probes."""

from __future__ import annotations

import contextlib
import ssl
from typing import Any, Final

HANDSHAKE: Final = b"\x16"
"""The first byte of TLS. No other protocol of a node begins with it."""
POSTGRESQL: Final = "postgresql"
"""The name of PostgreSQL's protocol in ALPN."""
NODE_NAME: Final = "txndb-node"
"""The DNS name that makes a certificate a node's."""
_RECORD_BYTES: Final = 16384


class Tunnel:
    """Failures are `ssl.SSLError`; `owed` then has the alert for the other end."""

    def __init__(self, context: ssl.SSLContext, server_name: str | None = None) -> None:
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        serves = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self.session = context.wrap_bio(self._in, self._out, serves, server_name)

    def shake(self, received: bytes) -> bool:
        """Go on with the handshake; whether it is complete. Data may have come behind it: `open` gives that."""
        self._in.write(received)
        try:
            self.session.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def owed(self) -> bytes:
        """What TLS itself has to send."""
        return self._out.read()

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        self.session.write(data)
        return self._out.read()

    def open(self, received: bytes) -> bytes:
        """The content of all records that are complete now."""
        waiting = self._in
        waiting.write(received)
        pieces = []
        while waiting.pending:
            try:
                piece = self.session.read(_RECORD_BYTES)
            except ssl.SSLWantReadError:
                break
            if not piece:  # the other end has said goodbye
                waiting.read()
            pieces.append(piece)
        return b"".join(pieces)

    def goodbye(self) -> bytes:
        """Tells the other end that nothing was cut off. Its answer is not waited for."""
        with contextlib.suppress(ssl.SSLError):
            self.session.unwrap()
        return self._out.read()

    def peer_name(self) -> str | None:
        """The common name in the verified certificate: None without one, empty unless it has exactly one name."""
        shown: Any = self.session.getpeercert()
        if not shown:
            return None
        names = [value for part in shown["subject"] for kind, value in part if kind == "commonName"]
        return names[0] if len(names) == 1 else ""

    def peer_is_node(self) -> bool:
        shown: Any = self.session.getpeercert() or {}
        return ("DNS", NODE_NAME) in shown.get("subjectAltName", ())


def reason_of(error: OSError) -> str:
    """OpenSSL's words without its codes and source lines."""
    if said := getattr(error, "verify_message", ""):
        return f"certificate verify failed: {said}"
    if said := getattr(error, "reason", ""):
        return str(said).lower().replace("_", " ")
    return error.strerror or str(error)
