"""Functions that few statements use: trigonometry in degrees, single bytes and bits, combinatorics, regular
expressions' rarer forms. The rows join the function table; what they do is PostgreSQL's, errors included.
"""

from __future__ import annotations

import math
import unicodedata
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types.casts import int4_of
from txndb.sql.types.numeric import decimals
from txndb.sql.types.textio import decode_text

FACTORIAL_MAX: Final = 32_177
"""PostgreSQL's NUMERIC holds no larger one."""


def _finite(fn: Callable[..., float]) -> Callable[..., float]:
    """The function, whose domain errors are 22003 "input is out of range"."""

    def checked(*values: float) -> float:
        try:
            return fn(*values)
        except ValueError:
            raise sql_error("22003", "input is out of range") from None

    return checked


def cot(value: float) -> float:
    """The cotangent of radians."""
    if math.isinf(value):
        raise sql_error("22003", "input is out of range")
    tangent = math.tan(value)
    return math.copysign(math.inf, tangent) if tangent == 0 else 1 / tangent


DEGREE: Final = math.pi / 180
"""One degree in radians."""


def _turned(degrees: float) -> float:
    """Degrees between -360 and 360."""
    if math.isinf(degrees):
        raise sql_error("22003", "input is out of range")
    return math.fmod(degrees, 360.0)


# The scaled halves below are float.c's: sin 30°, cos 60°, tan 45° and their inverses come out exact.


def _sine_below_30(x: float) -> float:
    return math.sin(x * DEGREE) / math.sin(30 * DEGREE) / 2


def _cosine_below_60(x: float) -> float:
    return 1 - (1 - math.cos(x * DEGREE)) / (1 - math.cos(60 * DEGREE)) / 2


def _sine(x: float) -> float:
    """The sine of 0 to 90 degrees."""
    return _sine_below_30(x) if x <= 30 else _cosine_below_60(90 - x)


def _cosine(x: float) -> float:
    return _cosine_below_60(x) if x <= 60 else _sine_below_30(90 - x)


def _folded(degrees: float) -> tuple[float, int, int]:
    """The angle from the x axis, 0 to 90 degrees, and the signs of sine and cosine."""
    x, sine_sign, cosine_sign = _turned(degrees), 1, 1
    if x < 0:
        x, sine_sign = -x, -1
    if x > 180:
        x, sine_sign = 360 - x, -sine_sign
    if x > 90:
        x, cosine_sign = 180 - x, -1
    return x, sine_sign, cosine_sign


def sind(degrees: float) -> float:
    """The sine of degrees."""
    x, sign, _ = _folded(degrees)
    return sign * _sine(x)


def cosd(degrees: float) -> float:
    """The cosine of degrees."""
    x, _, sign = _folded(degrees)
    return sign * _cosine(x)


def tand(degrees: float) -> float:
    """The tangent of degrees."""
    x, sine_sign, cosine_sign = _folded(degrees)
    return _quotient(sine_sign * cosine_sign, _sine(x), _cosine(x), _sine(45) / _cosine(45))


def cotd(degrees: float) -> float:
    """The cotangent of degrees."""
    x, sine_sign, cosine_sign = _folded(degrees)
    return _quotient(sine_sign * cosine_sign, _cosine(x), _sine(x), _cosine(45) / _sine(45))


def _quotient(sign: int, above: float, below: float, unit: float) -> float:
    """A signed quotient that has no negative zero."""
    return sign * math.copysign(math.inf, below) if below == 0 else sign * (above / below / unit) or 0.0


def _arcsine(x: float) -> float:
    """The arc sine of 0 to 1, in degrees."""
    return math.asin(x) / math.asin(0.5) * 30 if x <= 0.5 else 90 - math.acos(x) / math.acos(0.5) * 60


def _arccosine(x: float) -> float:
    return 90 - math.asin(x) / math.asin(0.5) * 30 if x <= 0.5 else math.acos(x) / math.acos(0.5) * 60


def asind(value: float) -> float:
    """The arc sine in degrees."""
    return _arcsine(value) if value >= 0 else -_arcsine(-value)


def acosd(value: float) -> float:
    """The arc cosine in degrees."""
    return _arccosine(value) if value >= 0 else 90 + _arcsine(-value)


def atand(value: float) -> float:
    """The arc tangent in degrees."""
    return math.atan(value) / math.atan(1) * 45


def atan2d(y: float, x: float) -> float:
    """The angle of a point in degrees."""
    return math.atan2(y, x) / math.atan(1) * 45


def atanh(value: float) -> float:
    """The inverse hyperbolic tangent; 1 and -1 have infinite ones."""
    return math.copysign(math.inf, value) if abs(value) == 1 else math.atanh(value)


def factorial(value: int) -> Decimal:
    """n!"""
    if value < 0:
        raise sql_error("22003", "factorial of a negative number is undefined")
    if value > FACTORIAL_MAX:
        raise sql_error("22003", "value overflows numeric format")
    return decimals.product(1, value + 1)


def _bucketed(fraction: Callable[[Any, Any, Any, int], int]) -> Callable[[Any, Any, Any, int], int]:
    """width_bucket of a type: `fraction` is how many whole buckets are below a value within the bounds."""

    def width_bucket(operand: Any, low: Any, high: Any, count: int) -> int:
        """The number of the bucket of equal width that `operand` falls into, 0 and count + 1 outside."""
        if count <= 0:
            raise sql_error("2201G", "count must be greater than zero")
        if operand != operand or low != low or high != high:
            raise sql_error("2201G", "operand, lower bound, and upper bound cannot be NaN")
        if math.inf in (abs(low), abs(high)):
            raise sql_error("2201G", "lower and upper bounds must be finite")
        if low == high:
            raise sql_error("2201G", "lower bound cannot equal upper bound")
        if operand < low if low < high else operand > low:
            return 0
        if operand >= high if low < high else operand <= high:
            return int4_of(count + 1)
        return min(fraction(operand, low, high, count), count - 1) + 1

    return width_bucket


def _float_fraction(operand: float, low: float, high: float, count: int) -> int:
    if math.isinf(high - low):
        operand, low, high = operand / 2, low / 2, high / 2
    return int(count * ((operand - low) / (high - low)))


def _numeric_fraction(operand: Decimal, low: Decimal, high: Decimal, count: int) -> int:
    above = decimals.multiply(decimals.subtract(operand, low), Decimal(count))
    return int(decimals.integer_quotient(above, decimals.subtract(high, low)))


def _byte_index(size: int, index: int) -> int:
    if not 0 <= index < size:
        raise sql_error("2202E", f"index {index} out of valid range, 0..{size - 1}")
    return index


def get_byte(value: bytes, index: int) -> int:
    """The byte at an index from 0."""
    return value[_byte_index(len(value), index)]


def set_byte(value: bytes, index: int, byte: int) -> bytes:
    """The string with another byte at an index."""
    at = _byte_index(len(value), index)
    return value[:at] + bytes((byte & 0xFF,)) + value[at + 1 :]


def get_bit(value: bytes, index: int) -> int:
    """The bit at an index from 0, each byte's lowest first."""
    at = _byte_index(len(value) * 8, index)
    return value[at // 8] >> at % 8 & 1


def set_bit(value: bytes, index: int, bit: int) -> bytes:
    """The string with another bit at an index."""
    at = _byte_index(len(value) * 8, index)
    if bit not in (0, 1):
        raise sql_error("22023", "new bit must be 0 or 1")
    old = value[at // 8]
    return set_byte(value, at // 8, old | 1 << at % 8 if bit else old & ~(1 << at % 8))


def bit_count(value: bytes) -> int:
    """How many bits are set."""
    return int.from_bytes(value).bit_count()


def overlay_bytes(value: bytes, new: bytes, start: int, length: int | None = None) -> bytes:
    """The string with a part of it replaced."""
    if start <= 0:
        raise sql_error("22011", "negative substring length not allowed")
    end = int4_of(start + (len(new) if length is None else length)) - 1
    return value[: start - 1] + new + value[max(end, 0) :]


def _must_be_utf8(encoding: str) -> None:
    if encoding.upper().replace("-", "").replace("_", "") not in ("UTF8", "UNICODE"):
        raise sql_error("0A000", f'encoding "{encoding}" is not supported')


def convert_from(value: bytes, encoding: str) -> str:
    """Bytes as text."""
    _must_be_utf8(encoding)
    return decode_text(value)


def convert_to(value: str, encoding: str) -> bytes:
    """Text as bytes."""
    _must_be_utf8(encoding)
    return value.encode()


_FORMS: Final = ("NFC", "NFD", "NFKC", "NFKD")


def normalize_text(value: str, form: str = "NFC") -> str:
    """Unicode normalisation."""
    for known in _FORMS:
        if form.upper() == known:
            return unicodedata.normalize(known, value)
    raise sql_error("22023", f"invalid normalization form: {form}")


_FLOAT: Final = 701
_ROWS: Final[tuple[tuple[str, tuple[int, ...], int, Callable[..., Any]], ...]] = (
    ("cot", (_FLOAT,), _FLOAT, cot),
    ("asinh", (_FLOAT,), _FLOAT, math.asinh),
    ("acosh", (_FLOAT,), _FLOAT, _finite(math.acosh)),
    ("atanh", (_FLOAT,), _FLOAT, _finite(atanh)),
    ("sind", (_FLOAT,), _FLOAT, sind),
    ("cosd", (_FLOAT,), _FLOAT, cosd),
    ("tand", (_FLOAT,), _FLOAT, tand),
    ("cotd", (_FLOAT,), _FLOAT, cotd),
    ("asind", (_FLOAT,), _FLOAT, _finite(asind)),
    ("acosd", (_FLOAT,), _FLOAT, _finite(acosd)),
    ("atand", (_FLOAT,), _FLOAT, atand),
    ("atan2d", (_FLOAT, _FLOAT), _FLOAT, atan2d),
    ("factorial", (20,), 1700, factorial),
    ("width_bucket", (_FLOAT, _FLOAT, _FLOAT, 23), 23, _bucketed(_float_fraction)),
    ("width_bucket", (1700, 1700, 1700, 23), 23, _bucketed(_numeric_fraction)),
    ("get_byte", (17, 23), 23, get_byte),
    ("set_byte", (17, 23, 23), 17, set_byte),
    ("get_bit", (17, 20), 23, get_bit),
    ("set_bit", (17, 20, 23), 17, set_bit),
    ("bit_count", (17,), 20, bit_count),
    ("overlay", (17, 17, 23), 17, overlay_bytes),
    ("overlay", (17, 17, 23, 23), 17, overlay_bytes),
    ("convert_from", (17, 19), 25, convert_from),
    ("convert_to", (25, 19), 17, convert_to),
    ("normalize", (25,), 25, normalize_text),
    ("normalize", (25, 25), 25, normalize_text),
)


def rows() -> Iterator[tuple[str, tuple[int, ...], int, Callable[..., Any]]]:
    """Name, argument types, result type and function of each."""
    yield from _ROWS
