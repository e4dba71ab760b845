"""The normalization of passwords for SCRAM, which clients and servers share."""

from __future__ import annotations

import stringprep
import unicodedata
from typing import Final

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
