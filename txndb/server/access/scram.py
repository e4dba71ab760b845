"""The server's half of SCRAM-SHA-256 and SCRAM-SHA-256-PLUS (RFC 5802, RFC 7677), without I/O.

The library scramp is unsuitable, because it refuses the empty user name that libpq sends.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from typing import Final

from txndb.exceptions import ProtocolError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.verifiers import Verifier

_PLAIN: Final = b"SCRAM-SHA-256"
_BOUND: Final = b"SCRAM-SHA-256-PLUS"
_FIRST: Final = re.compile(rb"((?:n|y|p=tls-server-end-point),,)(n=[^,]*,r=([!-+\--~]+)(?:,.*)?)")
_FINAL: Final = re.compile(rb"(c=([^,]*),r=([^,]*)(?:,.*)?),p=([A-Za-z0-9+/]{43}=)")


class Exchange:
    """One SCRAM exchange: call `offer`, `challenge` and `confirm` in this order.

    `end_point` is the connection's tls-server-end-point data for channel binding.
    """

    def __init__(self, verifier: Verifier, end_point: bytes | None) -> None:
        self._verifier = verifier
        self._end_point = end_point or b""
        self._offered = (_BOUND, _PLAIN) if end_point else (_PLAIN,)
        self._binding = self._nonce = self._auth_message = b""
        self.mechanism = b""

    def offer(self) -> bytes:
        return b"\0".join(self._offered) + b"\0\0"

    def challenge(self, initial: bytes) -> bytes:
        self.mechanism, _, rest = initial.partition(b"\0")
        if self.mechanism not in self._offered:
            raise ProtocolError("client selected an invalid SASL authentication mechanism")
        first = _FIRST.fullmatch(rest, 4)
        bound = self.mechanism == _BOUND
        if not first or int.from_bytes(rest[:4]) != len(first[0]) or first[1].startswith(b"p") != bound:
            raise ProtocolError("malformed SCRAM message")
        if (
            first[1] == b"y,," and self._end_point
        ):  # The client supports channel binding, so the offer was tampered with.
            raise sql_error(
                SqlState.INVALID_AUTHORIZATION_SPECIFICATION, "SCRAM channel binding negotiation error"
            )
        self._binding = b64encode(first[1] + (self._end_point if bound else b""))
        self._nonce = first[3] + b64encode(secrets.token_bytes(18))
        challenge = b"r=%b,s=%b,i=%d" % (
            self._nonce,
            b64encode(self._verifier.salt),
            self._verifier.iterations,
        )
        self._auth_message = b"%b,%b," % (first[2], challenge)
        return challenge

    def confirm(self, response: bytes) -> bytes | None:
        """Return the server's signature, or None if the client's proof is wrong."""
        final = _FINAL.fullmatch(response)
        if not final or final[3] != self._nonce:
            raise ProtocolError("malformed SCRAM message")
        if final[2] != self._binding:
            raise sql_error(
                SqlState.INVALID_AUTHORIZATION_SPECIFICATION, "SCRAM channel binding check failed"
            )
        auth_message = self._auth_message + final[1]
        stored = self._verifier.stored_key
        key = bytes(
            a ^ b
            for a, b in zip(b64decode(final[4]), hmac.digest(stored, auth_message, "sha256"), strict=True)
        )
        if not hmac.compare_digest(hashlib.sha256(key).digest(), stored):
            return None
        return b"v=" + b64encode(hmac.digest(self._verifier.server_key, auth_message, "sha256"))
