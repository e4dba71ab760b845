"""Parsing and printing of JSON and JSONB, and the order of JSONB.

A value of either type is a str. JSON is the user's text. JSONB is PostgreSQL's canonical form: keys sorted by length,
then by bytes, the last duplicate winning; numbers without exponents; one blank after commas and colons. Equal numbers
may be written differently (1.0 and 1.00), so JSONB compares by `order_key`.

`load` returns dicts, lists, strs, ints, Decimals, bools and None. They are cached, so callers must not change them.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial
from json.encoder import encode_basestring
from sys import getsizeof
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from txndb.encoding.keys import encode_bool, encode_decimal, encode_int, encode_str
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import (
    FEW_PARTS,
    PART_BYTES,
    PAUSING,
    PIECE_LENGTH,
    Pausing,
    Progress,
    check_length,
    check_room,
    converted,
    counted,
    joined,
    paced,
    paced_sort,
    pause,
    tracked,
)
from txndb.sql.types.json.scanning import WINDOW_LENGTH, Container, decoder, scan_whole, skip, validate
from txndb.sql.types.numeric.decimals import format_numeric, parse_numeric

CACHED_CHARACTERS_MAX: Final = 10_000
"""`load` and `split` cache their results for texts that are shorter than this."""
_ZERO_ESCAPE: Final = re.compile(r"(?<!\\)(?:\\\\)*\\u0000")
STRING_CHARACTERS_MAX: Final = 64 * 1024 * 1024
"""The limit on the length of a string with its escapes, which is parsed in one step."""
LOADED_AT_ONCE_MAX: Final = 1024 * 1024
"""`load` parses a text of up to this length in one call."""
SMALL_DEPTH: Final = 128
"""A text with at most this many arrays and objects cannot exhaust the stack."""
KEY_ORDERS_CACHED: Final = 256
KEYS_LENGTH_CACHED: Final = 1024
_MARK_BYTES: Final = {",": 40, "{": 200, "[": 80, '"': 25}
"""The memory that `load` needs for each of these characters."""


def _integer(digits: str) -> int | Decimal:
    return int(digits) if len(digits) < 19 else parse_numeric(digits)


_read: Final = decoder(parse_numeric, _integer).raw_decode
_decode: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_split: Final[Callable[[str], dict[str, msgspec.Raw] | list[msgspec.Raw]]] = msgspec.json.Decoder(
    dict[str, msgspec.Raw] | list[msgspec.Raw]
).decode


def _load(text: str) -> Any:
    try:
        return _decode(text)
    except msgspec.ValidationError:  # msgspec refuses an integer of more than 4,300 digits.
        return _read(text)[0]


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
        pause(len(text) // 256)
        scan_whole(text, validate, skip)
    except ValueError:
        _invalid(text)
    except RecursionError:
        raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded") from None
    return text


def canonical(text: str) -> str:
    """Validate a JSON text and convert it to a JSONB value, which is the same data in canonical form."""
    return canonical_if_small(text) or _canonical_of_any_size(text)


def _canonical_of_any_size(text: str) -> str:
    try:
        pause(len(text) // 32)
        if len(text) > LOADED_AT_ONCE_MAX:
            check_room(2 * getsizeof(text))
        made = dump(scan_whole(text, _read, _canonical_container))
        if "\\" in text:
            _check_escapes(text, made)
    except ValueError:
        _invalid(text)
    except RecursionError:
        raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "stack depth limit exceeded") from None
    return made


def canonical_if_small(text: str) -> str | None:
    """Convert a text in C, which is twice as fast. The result is at most a few times as long.

    Return None if the text is long, deep or invalid, or has a number that takes far more digits without its exponent.
    """
    if len(text) > WINDOW_LENGTH or (len(text) > 2 * SMALL_DEPTH and _count_containers(text) > SMALL_DEPTH):
        return None
    if "\\" in text and "\\u0000" in text:
        return None
    pause(len(text) // 64)
    try:
        compact = msgspec.json.encode(scan_whole(text, _read_ordered, _read_ordered))
    except (OverflowError, ValueError, RecursionError):
        return None
    return msgspec.json.format(compact, indent=0).decode()


def _count_containers(text: str) -> int:
    return (text.count("[") if "[" in text else 0) + text.count("{")


def _in_key_order(members: dict[str, Any]) -> dict[str, Any]:
    keys = tuple(members)
    ordered = _key_orders.get(keys)
    if ordered is None:
        ordered = sorted(keys, key=_key_order)
        if len(_key_orders) >= KEY_ORDERS_CACHED:
            _key_orders.clear()
        if len(keys) <= FEW_PARTS and sum(map(len, keys)) <= KEYS_LENGTH_CACHED:
            _key_orders[keys] = ordered
    return {key: members[key] for key in ordered}


def _printed_number(digits: str) -> msgspec.Raw:
    printed = format_numeric(parse_numeric(digits))
    if len(printed) > 8 * len(digits):
        raise OverflowError("exponents may make a short text very long")
    return msgspec.Raw(printed)


_key_orders: Final[dict[tuple[str, ...], list[str]]] = {}
_read_ordered: Final = decoder(
    _printed_number,
    lambda digits: int(digits) if len(digits) < 19 else _printed_number(digits),
    _in_key_order,
).raw_decode


class _Canonical(NamedTuple):
    """An array or object that is already in canonical form."""

    text: str


def _canonical_container(text: str, start: int) -> tuple[_Canonical, int]:
    """Convert a large array or object member by member, so that it is never held as Python objects."""
    container = Container(text, start, _read, _canonical_container)
    if not container.is_object:
        items = joined(", ", (dump(value) for _, value, _, _ in container))
        return _Canonical(f"[{items}]"), container.end
    members = {}
    progress = Progress()
    for key, value, _, _ in container:
        members[key] = dump(value)
        progress.add(2 * PART_BYTES + len(key) + len(members[key]))
    pairs = joined(", ", (f"{quote(key)}: {members[key]}" for key in paced_sort(members, _key_order)))
    return _Canonical(f"{{{pairs}}}"), container.end


def _check_escapes(text: str, made: str) -> None:
    if "\\u0000" in text and _ZERO_ESCAPE.search(text):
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
    if len(text) < CACHED_CHARACTERS_MAX:
        return _kept(text)
    pause(len(text) // 256)
    if _is_parsed_at_once(text):
        size = _check_room_to_parse(text)
        return tracked(_load(text), size)
    progress = Progress()
    return progress.finish(scan_whole(text, _read, partial(_load_container, progress)))


def split(text: str) -> dict[str, msgspec.Raw] | list[msgspec.Raw] | None:
    """Return the text of each member of a JSON array or object, as it was written.

    Return None if the text cannot be split in one call, because it is too long or deep, or has a lone surrogate.
    """
    try:
        if len(text) < CACHED_CHARACTERS_MAX:
            return _kept_split(text)
        if not _is_parsed_at_once(text):
            return None
        pause(len(text) // 256)
        _check_room_to_parse(text)
        return _split(text)
    except (msgspec.DecodeError, RecursionError):
        return None


def _is_parsed_at_once(text: str) -> bool:
    return len(text) <= LOADED_AT_ONCE_MAX or PAUSING.get() is Pausing.SKIPPED


def _check_room_to_parse(text: str) -> int:
    """Raise 53200 unless the parts of a text fit into memory. Return their size, or 0 if it is negligible."""
    size = _loaded_bytes(text, 0, len(text)) if len(text) > LOADED_AT_ONCE_MAX // 8 else 0
    check_room(size)
    return size


def _loaded_bytes(text: str, start: int, end: int) -> int:
    return end - start + sum([text.count(mark, start, end) * size for mark, size in _MARK_BYTES.items()])


def _load_container(progress: Progress, text: str, start: int) -> tuple[Any, int]:
    container = Container(text, start, _read, partial(_load_container, progress))
    members = {}
    items = []
    for key, value, first, end in container:
        if container.is_object:
            members[key] = value
            progress.add(2 * PART_BYTES + len(key))
        else:
            items.append(value)
        if type(value) not in (dict, list):
            progress.add(getsizeof(value) + 8)
        elif end - first <= WINDOW_LENGTH:  # A longer one has counted its own members.
            progress.add(_loaded_bytes(text, first, end))
    return members if container.is_object else items, container.end


_kept: Final = lru_cache(maxsize=512)(_load)
_kept_split: Final = lru_cache(maxsize=64)(_split)


def quote(text: str) -> str:
    """Return a text as a JSON string, which may be six times as long."""
    if len(text) <= PIECE_LENGTH:
        return encode_basestring(text)
    escaped = converted(lambda piece: encode_basestring(piece)[1:-1], text)
    check_length(escaped, STRING_CHARACTERS_MAX, "JSON string")
    quoted: str = counted(f'"{escaped}"')
    check_room(getsizeof(quoted))  # The caller copies it into an array or an object.
    return quoted


def dump(value: Any) -> str:
    """Serialize Python objects, such as those from `load`, as canonical JSONB text."""
    if type(value) is str:
        return encode_basestring(value) if len(value) <= PIECE_LENGTH else quote(value)
    if value is None:
        return "null"
    if value is True or value is False:
        return "true" if value else "false"
    if type(value) is dict:
        if len(value) <= FEW_PARTS:
            keys = sorted(value, key=_key_order)
            text = "{" + ", ".join([f"{quote(key)}: {dump(value[key])}" for key in keys]) + "}"
        else:
            keys = paced_sort(value, _key_order)
            text = "{" + joined(", ", (f"{quote(key)}: {dump(value[key])}" for key in keys)) + "}"
    elif type(value) is list:
        items = map(dump, value)
        text = "[" + (", ".join(items) if len(value) <= FEW_PARTS else joined(", ", items)) + "]"
    elif type(value) is _Canonical:
        return value.text
    else:
        return format_numeric(value) if type(value) is Decimal else str(value)
    if len(text) > CACHED_CHARACTERS_MAX:
        pause(len(text) // 64)
        tracked(text, len(text))
    return text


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
        items = (f"{quote(key)}: {_indented(value[key], inner)}" for key in paced_sort(value, _key_order))
    else:
        items = (_indented(item, inner) for item in value)
    opening, closing = "{}" if type(value) is dict else "[]"
    if not value:
        return opening + line + closing
    return opening + inner + joined("," + inner, items) + line + closing


# --- order: null < string < number < boolean < array < object; of arrays and objects the shorter is less


def order_key(text: str, string_key: Callable[[str], Any] = str) -> tuple[Any, ...]:
    """Return the key by which JSONB values are ordered, grouped and hashed. `string_key` orders their strings."""
    value = load(text)
    if type(value) in (dict, list):
        if len(text) < CACHED_CHARACTERS_MAX:
            return _order(value, string_key)
        size = 2 * PART_BYTES * text.count(", ")
        check_room(size)
        return tracked(_order(value, string_key), size)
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
        return 4, len(value), True, tuple([_order(item, string_key) for item in paced(value)])
    if type(value) is dict:
        pairs = [
            (string_key(key), _order(value[key], string_key)) for key in paced(paced_sort(value, _key_order))
        ]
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
        for item in paced(key, PART_BYTES):
            _write_key(item, parts)
    elif type(key) is str:
        parts.append(encode_str(key))
    else:
        parts.append(encode_bool(key) if type(key) is bool else encode_int(key))
