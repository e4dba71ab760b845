"""The stored form of a password: a SCRAM-SHA-256 verifier (RFC 5802, section 3), in PostgreSQL's text form."""

from __future__ import annotations

import hashlib
import hmac
import re
import stringprep
import unicodedata
from base64 import b64decode, b64encode
from typing import Final, NamedTuple

ITERATIONS: Final = 4096
SALT_BYTES: Final = 16
_KEY_BYTES: Final = 32
_TEXT: Final = re.compile(r"SCRAM-SHA-256\$([1-9][0-9]{0,8}):([^$:]+)\$([^$:]+):([^$:]+)")
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


def saslprep(password: str) -> str:
    """Normalize a password by RFC 4013. One that cannot be normalized is used as it is, as in libpq."""
    if password.isascii():
        return password
    spaced = (" " if stringprep.in_table_c12(char) else char for char in password)
    mapped = "".join(char for char in spaced if not stringprep.in_table_b1(char))
    if not mapped or any(test(char) for char in set(mapped) for test in _PROHIBITED):
        return password
    leftwards = [stringprep.in_table_d1(char) for char in mapped]
    if any(leftwards) and (not (leftwards[0] and leftwards[-1]) or any(map(stringprep.in_table_d2, mapped))):
        return password
    return unicodedata.normalize("NFKC", mapped)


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
