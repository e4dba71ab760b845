"""The stored form of a password: a SCRAM-SHA-256 verifier (RFC 5802, section 3), in PostgreSQL's text form."""

from __future__ import annotations

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from typing import Final, NamedTuple

from txndb.text.saslprep import saslprep

ITERATIONS: Final = 4096
SALT_BYTES: Final = 16
_KEY_BYTES: Final = 32
_TEXT: Final = re.compile(r"SCRAM-SHA-256\$([1-9][0-9]{0,8}):([^$:]+)\$([^$:]+):([^$:]+)")


class Verifier(NamedTuple):
    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    @classmethod
    def of(cls, password: str, salt: bytes, iterations: int = ITERATIONS) -> Verifier:
        salted = hashlib.pbkdf2_hmac("sha256", saslprep(password).encode(), salt, iterations)
        client, server = (hmac.digest(salted, word, "sha256") for word in (b"Client Key", b"Server Key"))
        return cls(iterations, salt, hashlib.sha256(client).digest(), server)

    @classmethod
    def parse(cls, text: str) -> Verifier | None:
        """Parse PostgreSQL's text form of a SCRAM-SHA-256 password verifier. Return None if the text is not in that
        form.
        """
        found = _TEXT.fullmatch(text)
        if found is None:
            return None
        try:
            salt, stored, server = (b64decode(part, validate=True) for part in found.groups()[1:])
        except ValueError:
            return None
        return cls(int(found[1]), salt, stored, server) if len(stored) == len(server) == _KEY_BYTES else None

    def matches(self, password: str) -> bool:
        return hmac.compare_digest(self.of(password, self.salt, self.iterations).server_key, self.server_key)

    def __str__(self) -> str:
        salt, stored, server = (b64encode(part).decode() for part in self[1:])
        return f"SCRAM-SHA-256${self.iterations}:{salt}${stored}:{server}"
