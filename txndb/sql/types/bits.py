"""The BIT and BIT VARYING types. A value is a `str` of 0s and 1s, so string comparison gives the SQL order."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import check_room, joined, pause

BITS_MAX: Final = 83_886_080
_LENGTH: Final = struct.Struct("!i")


def parse(text: str) -> str:
    """Parse a literal: binary digits with an optional b prefix, or hexadecimal digits with an x prefix."""
    if text[:1] in ("x", "X"):
        if wrong := re.search("[^0-9a-fA-F]", text[1:]):
            raise sql_error(
                SqlState.INVALID_TEXT_REPRESENTATION, f'"{wrong[0]}" is not a valid hexadecimal digit'
            )
        chunks = (text[at : at + 1024] for at in range(1, len(text), 1024))
        return joined("", (f"{int(chunk, 16):0{4 * len(chunk)}b}" for chunk in chunks))
    found = text[1:] if text[:1] in ("b", "B") else text
    if rest := found.lstrip("01"):
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, f'"{rest[0]}" is not a valid binary digit')
    return found


def encode(value: str) -> bytes:
    """Return the binary wire form: the number of bits, then the bits, padded with zeros to whole bytes."""
    size = (len(value) + 7) // 8
    return _LENGTH.pack(len(value)) + (int(value.ljust(8 * size, "0"), 2) if value else 0).to_bytes(
        size, "big"
    )


def decode(data: bytes) -> str:
    """The inverse of `encode`."""
    count = _LENGTH.unpack(data[:4])[0] if len(data) >= 4 else -1
    if count < 0 or len(data) != 4 + (count + 7) // 8:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "invalid length in external bit string")
    return f"{int.from_bytes(data[4:], 'big'):0{8 * (len(data) - 4)}b}"[:count] if count else ""


def fit_bit(length: int, explicit: bool) -> Callable[[str], str]:
    """Return the coercion to BIT(n). An assignment requires that exact length; a cast truncates or pads with zeros."""

    def fit(value: str) -> str:
        if explicit:
            return value[:length].ljust(length, "0")
        if len(value) != length:
            raise sql_error(
                SqlState.STRING_DATA_LENGTH_MISMATCH,
                f"bit string length {len(value)} does not match type bit({length})",
            )
        return value

    return fit


def fit_varbit(length: int, explicit: bool) -> Callable[[str], str]:
    """Return the coercion to BIT VARYING(n)."""

    def fit(value: str) -> str:
        if len(value) > length and not explicit:
            raise sql_error(
                SqlState.STRING_DATA_RIGHT_TRUNCATION, f"bit string too long for type bit varying({length})"
            )
        return value[:length]

    return fit


def of_integer(width: int) -> Callable[[int], str]:
    """Return the cast from an integer to a bit string, which keeps the lowest `width` bits in two's complement."""
    return lambda value: f"{value & ((1 << width) - 1):0{width}b}"


def to_integer(width: int, name: str) -> Callable[[str], int]:
    """Return the cast from a bit string to an integer type."""

    def convert(value: str) -> int:
        if len(value) > width:
            raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f"{name} out of range")
        number = int(value or "0", 2)
        return number - (1 << width) if len(value) == width and number >> (width - 1) else number

    return convert


def _combined(combine: Callable[[int, int], int], word: str) -> Callable[[str, str], str]:
    def apply(a: str, b: str) -> str:
        if len(a) != len(b):
            raise sql_error(
                SqlState.STRING_DATA_LENGTH_MISMATCH, f"cannot {word} bit strings of different sizes"
            )
        check_room(3 * len(a))
        pause(len(a) // 256)
        return f"{combine(int(a, 2), int(b, 2)):0{len(a)}b}" if a else a

    return apply


both: Final = _combined(int.__and__, "AND")
either: Final = _combined(int.__or__, "OR")
unlike: Final = _combined(int.__xor__, "XOR")


def inverted(value: str) -> str:
    return value.translate({48: "1", 49: "0"})


def shifted_left(value: str, count: int) -> str:
    if count < 0:
        return shifted_right(value, -count)
    return value[count:].ljust(len(value), "0")


def shifted_right(value: str, count: int) -> str:
    if count < 0:
        return shifted_left(value, -count)
    return value[: max(len(value) - count, 0)].rjust(len(value), "0")


def _at(value: str, index: int) -> int:
    if not 0 <= index < len(value):
        raise sql_error(
            SqlState.ARRAY_SUBSCRIPT_ERROR, f"bit index {index} out of valid range (0..{len(value) - 1})"
        )
    return index


def get_bit(value: str, index: int) -> int:
    return int(value[_at(value, index)])


def set_bit(value: str, index: int, bit: int) -> str:
    at = _at(value, index)
    if bit not in (0, 1):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "new bit must be 0 or 1")
    return f"{value[:at]}{bit}{value[at + 1 :]}"


def overlay(value: str, new: str, start: int, length: int | None = None) -> str:
    if start <= 0:
        raise sql_error(SqlState.SUBSTRING_ERROR, "negative substring length not allowed")
    end = start + (len(new) if length is None else length) - 1
    return value[: start - 1] + new + value[max(end, 0) :]


def substring(value: str, start: int, count: int | None = None) -> str:
    if count is not None and count < 0:
        raise sql_error(SqlState.SUBSTRING_ERROR, "negative substring length not allowed")
    end = None if count is None else max(start + count - 1, 0)
    return value[max(start - 1, 0) : end]
