"""Answering a server that asks for a password: in clear, by MD5, or by SCRAM-SHA-256 (RFC 5802, RFC 7677)."""

from __future__ import annotations

import hashlib
import hmac
import secrets
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from typing import Final

from txndb.client.errors import InterfaceError, NotSupportedError, OperationalError

_OK: Final = 0
_CLEAR: Final = 3
_MD5: Final = 5
_SASL: Final = 10
_SASL_CONTINUE: Final = 11
_SASL_FINAL: Final = 12


class Login:
    """One attempt to log in."""

    def __init__(self, user: str, password: str) -> None:
        self._user = user
        self._password = password
        self._nonce = b64encode(secrets.token_bytes(18))
        self._first = b"n=,r=" + self._nonce
        self._owed = b""
        """The signature by which the server has still to show that it knows the password too."""

    def answer(self, code: int, data: bytes) -> bytes | None:
        """The body of the reply to an Authentication message, if it needs one."""
        if code in (_OK, _SASL_FINAL):
            if not hmac.compare_digest(data, self._owed):
                raise OperationalError("the server does not know the password", sqlstate="28000")
            self._owed = b""
            return None
        if code not in (_CLEAR, _MD5, _SASL, _SASL_CONTINUE):
            raise NotSupportedError(f"the server asks for authentication method {code}", sqlstate="0A000")
        if not self._password:
            raise InterfaceError("the server asks for a password and none was given", sqlstate="28P01")
        if code == _CLEAR:
            return self._password.encode() + b"\0"
        if code == _MD5:
            stored = hashlib.md5((self._password + self._user).encode()).hexdigest()
            return f"md5{hashlib.md5(stored.encode() + data).hexdigest()}\0".encode()
        if code == _SASL:
            first = b"n,," + self._first
            return b"SCRAM-SHA-256\0" + len(first).to_bytes(4) + first
        try:
            return self._proof(data)
        except (ValueError, OverflowError):
            raise OperationalError("the server's SCRAM challenge is malformed", sqlstate="08P01") from None

    def _proof(self, challenge: bytes) -> bytes:
        nonce, salt, rounds = (part[2:] for part in challenge.split(b",")[:3])
        if not nonce.startswith(self._nonce):
            raise ValueError(nonce)
        mapped = "".join(char for char in self._password if not stringprep.in_table_b1(char))
        secret = unicodedata.normalize("NFKC", mapped).encode()
        salted = hashlib.pbkdf2_hmac("sha256", secret, b64decode(salt), int(rounds))
        final = b"c=biws,r=" + nonce
        said = b",".join((self._first, challenge, final))
        key = hmac.digest(salted, b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), said, "sha256")
        self._owed = b"v=" + b64encode(
            hmac.digest(hmac.digest(salted, b"Server Key", "sha256"), said, "sha256")
        )
        return final + b",p=" + b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
