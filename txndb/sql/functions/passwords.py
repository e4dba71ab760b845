"""The password hashes of pgcrypto's `crypt` and `gen_salt`: bcrypt, and Kamp's MD5-crypt."""

from __future__ import annotations

import re
from base64 import b64encode
from hashlib import md5
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.resources.limits import STATEMENT_TURN_STEPS
from txndb.sql.bridge import yield_point
from txndb.sql.types.context import EvalContext

COST_MAX: Final = 12
"""The highest bcrypt cost allowed. At this cost a hash blocks the event loop for 0.25 s, and each increment doubles
that.
"""
MD5_BYTES_MAX: Final = 4096
_UPPER = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
_LOWER = "abcdefghijklmnopqrstuvwxyz"
_DIGITS = "0123456789"
_MD5_ALPHABET: Final = f"./{_DIGITS}{_UPPER}{_LOWER}"
_BCRYPT_ALPHABET: Final = f"./{_UPPER}{_LOWER}{_DIGITS}"
_TO_BCRYPT: Final = str.maketrans(f"{_UPPER}{_LOWER}{_DIGITS}+/", _BCRYPT_ALPHABET, "=")
_BCRYPT_SALT: Final = re.compile(r"\$2[aby]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{21}([./A-Za-z0-9])")
_MD5_ORDER: Final = ((0, 6, 12), (1, 7, 13), (2, 8, 14), (3, 9, 15), (4, 10, 5), (11,))
_NO_DES: Final = "password hashes with DES are not supported"


def make_salt(ctx: EvalContext, kind: str, cost: int = 0) -> str:
    if kind.lower() in ("des", "xdes"):
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, _NO_DES, hint="Use gen_salt('bf').")
    if kind.lower() == "md5":
        return "$1$" + "".join(_MD5_ALPHABET[byte % 64] for byte in ctx.random.next_bytes(8))
    if kind.lower() != "bf":
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "gen_salt: Unknown salt algorithm")
    if cost and not 4 <= cost <= 31:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "gen_salt: Incorrect number of rounds")
    return f"$2a${cost or 6:02}$" + b64encode(ctx.random.next_bytes(16)).decode().translate(_TO_BCRYPT)


def crypt(password: str, salt: str) -> str:
    """Hash a password. `salt` comes from `make_salt`, or is an earlier hash."""
    yield_point(STATEMENT_TURN_STEPS)
    if salt.startswith("$1$"):
        return _md5_crypt(password.encode(), salt[3:].partition("$")[0].encode()[:8])
    if found := _BCRYPT_SALT.match(salt):
        return _bcrypt(password.encode(), found)
    if salt.startswith("$2") or len(salt) < 2:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid salt")
    raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, _NO_DES, hint="The salt must begin with $2a$ or $1$.")


def _bcrypt(password: bytes, salt: re.Match[str]) -> str:
    """Hash with bcrypt, which uses only the password's first 72 bytes and two bits of the salt's last character."""
    import bcrypt

    if int(salt[1]) > COST_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"the cost of a bcrypt hash cannot exceed {COST_MAX}"
        )
    last = _BCRYPT_ALPHABET[_BCRYPT_ALPHABET.index(salt[2]) & 0x30]
    return bcrypt.hashpw(password[:72], (salt[0][:-1] + last).encode()).decode()


def _md5_crypt(password: bytes, salt: bytes) -> str:
    size = len(password)
    if size > MD5_BYTES_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"a password for an MD5 hash cannot exceed {MD5_BYTES_MAX} bytes"
        )
    mixed = (md5(password + salt + password).digest() * size)[:size]
    bits = b"".join(b"\0" if size >> at & 1 else password[:1] for at in range(size.bit_length()))
    digest = md5(password + b"$1$" + salt + mixed + bits).digest()
    for n in range(1000):
        first, last = (password, digest) if n % 2 else (digest, password)
        digest = md5(first + salt * bool(n % 3) + password * bool(n % 7) + last).digest()
    groups = ((int.from_bytes(digest[at] for at in places), len(places) + 1) for places in _MD5_ORDER)
    text = "".join(_MD5_ALPHABET[number >> 6 * at & 63] for number, count in groups for at in range(count))
    return f"$1${salt.decode(errors='ignore')}${text}"
