"""TSVECTOR: a document's lexemes with their positions. A value is held as its text, as in `'cat':3A 'fat':2,11`."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

from txndb.encoding.keys import encode_int
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import (
    CACHED_LENGTH_MAX,
    PART_BYTES,
    Progress,
    check_length,
    check_room,
    paced,
    paced_sort,
    pause,
    substituted,
    text_cache,
)
from txndb.text.deferred_pattern import DeferredPattern

Places = dict[int, int]
"""Maps a lexeme's positions, in ascending order, to their weights: from 0 for D to 3 for A."""
Vector = dict[str, Places]

WEIGHTS: Final = "DCBA"
_WEIGHT_SUFFIXES: Final = ("", *WEIGHTS[1:])
POSITION_MAX: Final = 16383
LEXEME_BYTES_MAX: Final = 2046
_PLACES_MAX: Final = 256
_BYTES_MAX: Final = 1048575
INPUT_CHARACTERS_MAX: Final = 8 * 1024 * 1024
"""The limit on the text of a tsvector or a tsquery."""
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_QUOTED_ESCAPE: Final = re.compile(r"[\\'](.)", re.DOTALL)
QUOTED: Final = r"'(?>[^'\\]++|\\.|'')++'"
_PLACE: Final = r"0*[1-9][0-9]{0,8}[A-Da-d*]?"
_ENTRY: Final = DeferredPattern(
    rf"\s*+({QUOTED}|(?!'):?(?>[^\s:\\]++|\\.)*+)(?::({_PLACE}(?>,{_PLACE})*+)(?=\s|\Z)|(?![:\\]))\s*+",
    re.DOTALL,
)
_STORED_ENTRY: Final = DeferredPattern(rf"({QUOTED}):?([^ ]*+) ?")
"""An entry as `make` writes it."""


def quoted(lexeme: str) -> str:
    if len(lexeme.encode()) > LEXEME_BYTES_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f"word is too long ({len(lexeme.encode())} bytes, max {LEXEME_BYTES_MAX} bytes)",
        )
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def unquoted(text: str) -> str:
    if text[0] != "'":
        return substituted(_ESCAPE, itemgetter(1), text)
    return (
        substituted(_QUOTED_ESCAPE, itemgetter(1), text[1:-1]) if "\\" in text or "''" in text else text[1:-1]
    )


def _entries(text: str) -> Iterator[tuple[str, Places]]:
    at = 0 if text.strip() else len(text)
    while at < len(text):
        found = _ENTRY.match(text, at)
        if found is None or not found[1]:
            raise sql_error(SqlState.SYNTAX_ERROR, f'syntax error in tsvector: "{text}"')
        places: Places = {}
        pause()
        check_room(len(found[2] or "") * PART_BYTES // 2)
        for place in paced(found[2].upper().replace("*", "A").split(",")) if found[2] else ():
            position = int(place.rstrip(WEIGHTS).lstrip("0") or "0")
            places[position] = max(places.get(position, 0), WEIGHTS.find(place[-1]))
        yield unquoted(found[1]), places
        at = found.end()


@text_cache(16)
def load(value: str) -> Vector:
    """Parse a TSVECTOR value. Callers must not change the result."""
    if len(value) > CACHED_LENGTH_MAX:
        check_room(PART_BYTES * (5 * value.count("' ") + 5 * value.count("':") + value.count(",")))
    return dict(_entries(value))


def lexemes_of(value: str) -> list[str]:
    """Return the lexemes of a value, without parsing their positions."""
    if len(value) > CACHED_LENGTH_MAX:
        return list(load(value))
    pause(len(value) // 32)
    return [unquoted(lexeme) for lexeme, _ in _STORED_ENTRY.findall(value)]


def load_part(value: str, beginnings: Iterable[str]) -> Vector:
    """Parse only those entries of a value that begin in one of these ways.

    Each beginning is a quote and a letter or digit, and possibly more. After a space, such a quote can only open a
    lexeme: an inner quote is doubled, and a closing one is followed by a colon or a space.
    """
    spaced = f" {value}"
    vector: Vector = {}
    for beginning in beginnings:
        at = spaced.find(f" {beginning}")
        while at >= 0 and value.startswith(beginning, at) and (entry := _STORED_ENTRY.match(value, at)):
            pause()
            places = vector[unquoted(entry[1])] = {}
            for place in entry[2].split(",") if entry[2] else ():
                if place.isdigit():
                    places[int(place)] = 0
                else:
                    places[int(place[:-1])] = WEIGHTS.index(place[-1])
            at = entry.end()
    return vector


def make(entries: Iterable[tuple[str, Places]], places_max: int = _PLACES_MAX) -> str:
    """Build a TSVECTOR from lexemes in any order. The positions of repeated lexemes are merged."""
    merged: Vector = {}
    progress = Progress()
    for lexeme, places in entries:
        pause()
        progress.add(PART_BYTES * (len(places) + (0 if lexeme in merged else 4)))
        known = merged.setdefault(lexeme, {})
        for given, weight in places.items():
            position = min(given, POSITION_MAX)
            known[position] = max(weight, known.get(position, 0))
    if sum(map(len, merged)) > _BYTES_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"string is too long for tsvector (max {_BYTES_MAX} bytes)"
        )
    ordered = paced(paced_sort(merged))
    return " ".join([quoted(lexeme) + _places_text(merged[lexeme], places_max) for lexeme in ordered])


def _places_text(places: Places, places_max: int) -> str:
    texts = [f"{at}{_WEIGHT_SUFFIXES[places[at]]}" for at in sorted(places)[:places_max]]
    return ":" + ",".join(texts) if texts else ""


def canonical(text: str) -> str:
    check_length(text, INPUT_CHARACTERS_MAX, "input for tsvector")
    return make(_entries(text))


def order_key(value: str) -> bytes:
    """Return the sort key. As in PostgreSQL, smaller vectors come first, and the order has no other meaning."""
    vector = load(value)
    size = 0
    for lexeme, places in vector.items():
        size += 4 + len(lexeme.encode())
        size += size % 2 + 2 + 2 * len(places) if places else 0
    return encode_int(size) + encode_int(len(vector)) + value.encode()


def encode(value: str) -> bytes:
    """Encode the count, then each zero-terminated lexeme, its position count, and its positions with weights."""
    vector = load(value)
    return len(vector).to_bytes(4) + b"".join(
        lexeme.encode()
        + struct.pack(f"!x{len(places) + 1}H", len(places), *(w << 14 | at for at, w in places.items()))
        for lexeme, places in vector.items()
    )


def decode(data: bytes) -> str:
    entries = []
    progress = Progress()
    at = 4
    data = bytes(data)
    try:
        for _ in range(*struct.unpack_from("!I", data)):
            progress.add(4 * PART_BYTES)
            end = data.index(0, at + 1)
            numbers = struct.unpack_from(f"!{int.from_bytes(data[end + 1 : end + 3])}H", data, end + 3)
            entries.append((data[at:end].decode(), {n & POSITION_MAX: n >> 14 for n in numbers}))
            at = end + 3 + 2 * len(numbers)
    except (ValueError, struct.error):
        at = -1
    if at != len(data) or any(0 in places or "\0" in lexeme for lexeme, places in entries):
        raise sql_error(
            SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format for type tsvector"
        )
    return make(entries)


def concatenate(a: str, b: str) -> str:
    last = max((at for places in load(a).values() for at in places), default=0)
    moved = ((lexeme, {at + last: w for at, w in places.items()}) for lexeme, places in load(b).items())
    return make((*load(a).items(), *moved))


def _weight(letter: Datum) -> int:
    if letter is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "weight array may not contain nulls")
    if str(letter).upper() not in tuple(WEIGHTS):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized weight: "{letter}"')
    return WEIGHTS.index(letter.upper())


def set_weight(value: str, letter: str, only: list[str] | None = None) -> str:
    weight = _weight(letter)
    chosen = set(paced(only or (), PART_BYTES))
    return make(
        (x, dict.fromkeys(p, weight) if only is None or x in chosen else p) for x, p in load(value).items()
    )


def of_weights(value: str, letters: list[str]) -> str:
    """Implement `ts_filter`."""
    weights = set(map(_weight, letters))
    kept = ((x, {at: w for at, w in places.items() if w in weights}) for x, places in load(value).items())
    return make(entry for entry in kept if entry[1])


def delete_lexemes(value: str, lexemes: list[str]) -> str:
    """Implement `ts_delete`."""
    deleted = set(paced(lexemes, PART_BYTES))
    return make(entry for entry in paced(load(value).items()) if entry[0] not in deleted)


def of_lexemes(lexemes: list[str]) -> str:
    """Implement `array_to_tsvector`."""
    if not all(lexemes):
        code, what = (
            (SqlState.ZERO_LENGTH_CHARACTER_STRING, "empty strings")
            if "" in lexemes
            else (SqlState.NULL_VALUE_NOT_ALLOWED, "nulls")
        )
        raise sql_error(code, f"lexeme array may not contain {what}")
    return make((lexeme, {}) for lexeme in lexemes)
