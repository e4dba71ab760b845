"""Parsing and printing of JSON and JSONB, and the order of JSONB.

A value of either type is a str. JSON is the user's text. JSONB is PostgreSQL's canonical form: keys sorted by length,
then by bytes, the last duplicate winning; numbers without exponents; one blank after commas and colons. Equal numbers
may be written differently (1.0 and 1.00), so JSONB compares by `order_key`.

`load` returns dicts, lists, strs, ints, Decimals, bools and None. They are cached, so callers must not change them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from json.encoder import encode_basestring
from typing import Any, Final, NoReturn

import msgspec

from txndb.encoding.keys import encode_bool, encode_decimal, encode_int, encode_str
from txndb.errors import sql_error
from txndb.sql.types.numeric.decimals import format_numeric, parse_numeric
from txndb.sqlstate import SqlState

CACHED_CHARACTERS_MAX: Final = 10_000
"""`load` caches its result for JSONB texts that are shorter than this."""
_ZERO_ESCAPE: Final = re.compile(r"(?<!\\)(?:\\\\)*\\u0000")


def _constant(word: str) -> NoReturn:
    raise ValueError(word)


_check: Final = json.JSONDecoder(parse_constant=_constant, parse_float=str, parse_int=str, strict=True).decode
_read: Final = json.JSONDecoder(
    parse_constant=_constant, parse_float=parse_numeric, parse_int=parse_numeric, strict=True
).decode
_load: Final = msgspec.json.Decoder(float_hook=Decimal).decode


def _invalid(text: str) -> NoReturn:
    shown = text if len(text) <= 100 else text[:100] + "..."
    raise sql_error(
        SqlState.INVALID_TEXT_REPRESENTATION,
        "invalid input syntax for type json",
        detail=f"It is not JSON: {shown}",
    )


def check(text: str) -> str:
    """Validate a JSON text, and return it unchanged."""
    try:
        _check(text)
    except ValueError:
        _invalid(text)
    except RecursionError:
        raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded") from None
    return text


def canonical(text: str) -> str:
    """Validate a JSON text and convert it to a JSONB value, which is the same data in canonical form."""
    try:
        value = _read(text)
        made = dump(value)
        if "\\" in text:
            _check_escapes(text, made)
    except ValueError:
        _invalid(text)
    except RecursionError:
        raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded") from None
    return made


def _check_escapes(text: str, made: str) -> None:
    if _ZERO_ESCAPE.search(text):
        raise sql_error(
            SqlState.UNTRANSLATABLE_CHARACTER,
            "unsupported Unicode escape sequence",
            detail="\\u0000 cannot be converted to text.",
        )
    try:
        made.encode()
    except UnicodeEncodeError:
        _invalid(text)


def load(text: str) -> Any:
    """Parse a JSONB text into Python objects."""
    return _kept(text) if len(text) < CACHED_CHARACTERS_MAX else _load(text)


_kept: Final = lru_cache(maxsize=512)(_load)


def dump(value: Any) -> str:
    """Serialize Python objects, such as those from `load`, as canonical JSONB text."""
    if type(value) is str:
        return encode_basestring(value)
    if value is None:
        return "null"
    if value is True or value is False:
        return "true" if value else "false"
    if type(value) is dict:
        keys = sorted(value, key=_key_order)
        return "{" + ", ".join([f"{encode_basestring(key)}: {dump(value[key])}" for key in keys]) + "}"
    if type(value) is list:
        return "[" + ", ".join([dump(item) for item in value]) + "]"
    return format_numeric(value) if type(value) is Decimal else str(value)


def _key_order(key: str) -> tuple[int, str]:
    return len(key) if key.isascii() else len(key.encode(errors="surrogatepass")), key


def pretty(text: str) -> str:
    """Implement jsonb_pretty, which prints one item per line and indents each level by four spaces."""
    return _indented(load(text), "\n")


def _indented(value: Any, line: str) -> str:
    if type(value) not in (dict, list):
        return dump(value)
    inner = line + "    "
    if type(value) is dict:
        items = [
            f"{encode_basestring(key)}: {_indented(value[key], inner)}"
            for key in sorted(value, key=_key_order)
        ]
    else:
        items = [_indented(item, inner) for item in value]
    opening, closing = "{}" if type(value) is dict else "[]"
    if not items:
        return opening + line + closing
    return opening + inner + ("," + inner).join(items) + line + closing


# --- order: null < string < number < boolean < array < object; of arrays and objects the shorter is less


def order_key(text: str, string_key: Callable[[str], Any] = str) -> tuple[Any, ...]:
    """Return the key by which JSONB values are ordered, grouped and hashed. `string_key` orders their strings."""
    value = load(text)
    if type(value) in (dict, list):
        return _order(value, string_key)
    # A scalar counts as an array of one element, so it sorts after an empty array.
    return 4, 1, False, (_order(value, string_key),)


def _order(value: Any, string_key: Callable[[str], Any]) -> tuple[Any, ...]:
    if value is None:
        return (0,)
    if type(value) is str:
        return (1, string_key(value))
    if value is True or value is False:
        return (3, value)
    if type(value) is list:
        return 4, len(value), True, tuple([_order(item, string_key) for item in value])
    if type(value) is dict:
        pairs = [(string_key(key), _order(value[key], string_key)) for key in sorted(value, key=_key_order)]
        return 5, len(value), tuple(pairs)
    return (2, value)


def key_form(text: str) -> bytes:
    """Return the form of a JSONB value in an index key: bytes that sort like `order_key`, made of self-delimiting
    parts.
    """
    parts: list[bytes] = []
    _write_key(order_key(text), parts)
    return b"".join(parts)


def _write_key(key: Any, parts: list[bytes]) -> None:
    if type(key) is tuple:
        if len(key) == 2 and key[0] == 2 and type(key[0]) is int:
            parts += (encode_int(2), encode_decimal(Decimal(key[1])))
            return
        for item in key:
            _write_key(item, parts)
    elif type(key) is str:
        parts.append(encode_str(key))
    else:
        parts.append(encode_bool(key) if type(key) is bool else encode_int(key))
