"""The string and byte-string functions. Positions and lengths count characters, from 1, as PostgreSQL does."""

from __future__ import annotations

import re
from itertools import filterfalse
from operator import methodcaller
from typing import AnyStr, Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import (
    CACHED_LENGTH_MAX,
    CHUNK_PARTS,
    PART_BYTES,
    Progress,
    character_bytes,
    check_room,
    converted,
    counted,
    paced,
    pause,
)
from txndb.text.deferred_pattern import DeferredPattern

TEXT_CHARACTERS_MAX: Final = 64 * 1024 * 1024
_SPLIT_AT_ONCE_MAX: Final = 1024 * 1024
INT4_MAX: Final = 2**31 - 1
PIECE_LENGTH: Final = 256 * 1024
"""A long value is trimmed in pieces of at most this length, with pauses between them."""


def too_long() -> NoReturn:
    """Raise the error for a text or byte string that would use too much of a node's memory."""
    raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "requested length too large")


def _bounded(length: int, *parts: str | bytes) -> None:
    """Check that a string of this length may be built from the characters of `parts`."""
    if length > CACHED_LENGTH_MAX:
        if length > TEXT_CHARACTERS_MAX:
            too_long()
        check_room(length * max(map(character_bytes, parts), default=1))


def concatenate(a: Datum, b: Datum) -> Datum:
    """text || text and bytea || bytea."""
    if len(a) + len(b) <= CACHED_LENGTH_MAX:
        return a + b
    _bounded(len(a) + len(b), a, b)
    return counted(a + b)


def join(separator: AnyStr, texts: list[AnyStr]) -> AnyStr:
    """The texts with the separator between them."""
    length = len(separator) * len(texts) + sum(map(len, texts))
    if length > CACHED_LENGTH_MAX:
        _bounded(len(separator) * len(texts))
        wide: list[str | bytes] = [separator, *filterfalse(methodcaller("isascii"), paced(texts))]
        check_room(length * max(map(character_bytes, paced(wide))))
    return separator.join(texts)


def btrim(value: Datum, characters: Datum = " ") -> Datum:
    if len(value) * len(characters) <= PIECE_LENGTH:
        return value.strip(characters)
    return rtrim(ltrim(value, characters), characters)


def ltrim(value: Datum, characters: Datum = " ") -> Datum:
    if len(value) * len(characters) <= PIECE_LENGTH:
        return value.lstrip(characters)
    length = _trimmed_at_once(characters)
    for start in range(0, len(value), length):
        if kept := value[start : start + length].lstrip(characters):
            return value[min(start + length, len(value)) - len(kept) :]
        pause(CHUNK_PARTS)
    return value[:0]


def rtrim(value: Datum, characters: Datum = " ") -> Datum:
    if len(value) * len(characters) <= PIECE_LENGTH:
        return value.rstrip(characters)
    length = _trimmed_at_once(characters)
    for end in range(len(value), 0, -length):
        start = max(0, end - length)
        if kept := value[start:end].rstrip(characters):
            return value[: start + len(kept)]
        pause(CHUNK_PARTS)
    return value[:0]


def _trimmed_at_once(characters: Datum) -> int:
    """Return the length of a piece. Each of its characters is searched for in the set, so a long set shortens it."""
    return max(1, PIECE_LENGTH // (1 + len(characters) // 64))


def octet_length(value: str) -> int:
    return len(value) if value.isascii() else len(value.encode())


def substring_from(value: AnyStr, start: int) -> AnyStr:
    return value[start - 1 :] if start > 1 else value


def substring(value: AnyStr, start: int, count: int) -> AnyStr:
    """Return `count` characters from the 1-based position `start`.

    Positions before 1 count toward the length but hold nothing, so `substring('abc', 0, 2)` is 'a'.
    """
    if count < 0:
        raise sql_error(SqlState.SUBSTRING_ERROR, "negative substring length not allowed")
    return value[max(start - 1, 0) : max(start - 1 + count, 0)]


def strpos(value: AnyStr, part: AnyStr) -> int:
    return value.find(part) + 1


def replace(value: str, old: str, new: str) -> str:
    if not old:
        return value
    if len(value) * len(new) > PIECE_LENGTH:
        count = value.count(old)
        _bounded(count * len(new))
        check_room((len(value) + count * (len(new) - len(old))) * max(map(character_bytes, (value, new))))
        pause(len(value) // CHUNK_PARTS)
    return value.replace(old, new)


def left(value: str, count: int) -> str:
    return value[:count]


def right(value: str, count: int) -> str:
    if count >= 0:
        return value[len(value) - count :] if count < len(value) else value
    return value[-count:]


def lpad(value: str, length: int, fill: str = " ") -> str:
    missing = _padding(value, length, fill)
    return missing + value if missing else value[: max(length, 0)]


def rpad(value: str, length: int, fill: str = " ") -> str:
    missing = _padding(value, length, fill)
    return value + missing if missing else value[: max(length, 0)]


def _padding(value: str, length: int, fill: str) -> str:
    missing = length - len(value)
    if missing <= 0 or not fill:
        return ""
    _bounded(length)
    if length > CACHED_LENGTH_MAX:  # The padding is copied into the result.
        check_room(2 * length * max(map(character_bytes, (value, fill))))
    return (fill * (missing // len(fill) + 1))[:missing]


def repeat(value: str, count: int) -> str:
    _bounded(len(value) * count, value)
    return value * max(count, 0)


def reverse(value: str) -> str:
    return value[::-1]


def _split(value: str, delimiter: str, most: int = -1) -> list[str]:
    """Split at the first `most` delimiters, or at all for -1."""
    if not delimiter:
        return [value]
    if len(value) <= CACHED_LENGTH_MAX:
        return value.split(delimiter, most)
    count = value.count(delimiter)
    count = count if most < 0 else min(most, count)
    check_room(len(value) + PART_BYTES * count)
    parts = [value]
    while len(parts) <= count:
        pause(len(parts[-1]) // CHUNK_PARTS)
        parts += parts.pop().split(delimiter, min(_SPLIT_AT_ONCE_MAX, count - len(parts)))
    return parts


def split_part(value: str, delimiter: str, field: int) -> str:
    if field == 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "field position must not be zero")
    parts = _split(value, delimiter, max(field, -1))
    if field > 0:
        return parts[field - 1] if field <= len(parts) else ""
    return parts[field] if -field <= len(parts) else ""


def ascii_code(value: str) -> int:
    return ord(value[0]) if value else 0


def character(code: int) -> str:
    if code == 0:
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "null character not permitted")
    if code < 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "character number must be positive")
    if code > 0x10FFFF:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"requested character too large for encoding: {code}"
        )
    if 0xD800 <= code <= 0xDFFF:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"requested character not valid for encoding: {code}"
        )
    return chr(code)


def to_hex4(value: int) -> str:
    return f"{value & 0xFFFFFFFF:x}"


def to_hex8(value: int) -> str:
    return f"{value & 0xFFFFFFFFFFFFFFFF:x}"


_KEY_WORDS: Final = """
all analyse analyze and any array as asc asymmetric authorization between bigint binary bit boolean
both case cast char character check coalesce collate collation column concurrently constraint
create cross current_catalog current_date current_role current_schema current_time
current_timestamp current_user dec decimal default deferrable desc distinct do else end except
exists extract false fetch float for foreign freeze from full grant greatest group grouping having
ilike in initially inner inout int integer intersect interval into is isnull join lateral leading
least left like limit localtime localtimestamp national natural nchar none normalize not notnull
null nullif numeric offset on only or order out outer overlaps overlay placing position precision
primary real references returning right row select session_user setof similar smallint some
substring symmetric table tablesample then time timestamp to trailing treat trim true union unique
user using values varchar variadic verbose when where window with xmlattributes xmlconcat
xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable
"""
"""The key words that cannot be used as a name everywhere, and that quote_ident therefore quotes."""
_QUOTED_WORDS: Final = frozenset(_KEY_WORDS.split())
_PLAIN_IDENTIFIER: Final = re.compile(r"[a-z_][a-z0-9_]*\Z", re.ASCII)


def quote_ident(name: str) -> str:
    """Return a name as an SQL identifier, in double quotes if it is a keyword or is not made of a-z, 0-9 and `_`.

    A name that starts with a digit is quoted too.
    """
    if _PLAIN_IDENTIFIER.match(name) and name not in _QUOTED_WORDS:
        return name
    escaped = converted(lambda piece: piece.replace('"', '""'), name)
    return f'"{escaped}"'


def quote_literal(value: str) -> str:
    if "'" not in value and "\\" not in value:
        return f"'{value}'"
    escaped = converted(lambda piece: piece.replace("'", "''").replace("\\", "\\\\"), value)
    return f"E'{escaped}'" if "\\" in value else f"'{escaped}'"


def quote_nullable(value: str | None) -> str:
    return "NULL" if value is None else quote_literal(value)


def translate(value: str, old: str, new: str) -> str:
    table: dict[int, str | None] = {}
    for at, have in enumerate(paced(old)):
        table.setdefault(ord(have), new[at] if at < len(new) else None)
    return converted(lambda piece: piece.translate(table), value)


def overlay(value: AnyStr, part: AnyStr, start: int, count: int | None = None) -> AnyStr:
    count = len(part) if count is None else count
    if start <= 0:
        raise sql_error(SqlState.SUBSTRING_ERROR, "negative substring length not allowed")
    if not -(2**31) <= start + count < 2**31:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "integer out of range")
    if len(value) + len(part) > CACHED_LENGTH_MAX:
        check_room(2 * (len(value) + len(part)) * max(character_bytes(value), character_bytes(part)))
    return value[: start - 1] + part + value[max(start - 1 + count, 0) :]


def string_to_array(
    value: str | None, delimiter: str | None, null: str | None = None
) -> list[str | None] | None:
    if value is None:
        return None
    if not value:
        return []
    if delimiter is None:
        parts = list(paced(value, 16 if value.isascii() else 2 * PART_BYTES))
    else:
        parts = _split(value, delimiter)
    return [None if null is not None and part == null else part for part in paced(parts)]


_FORMAT_SPECIFIER: Final = DeferredPattern(
    r"%(?:(?P<position>[0-9]+)\$)?(?P<flag>-?)(?P<width>\*(?:[0-9]+\$)?|[0-9]*)(?P<kind>.?)", re.DOTALL
)


def format_sql(template: str, arguments: list[str | None]) -> str:
    """format(template, …): %s text, %I identifier, %L literal, with positions and widths."""
    out = []
    at = 0
    taken = 0
    length = 0

    def take(position: str | None) -> str | None:
        nonlocal taken
        taken = _format_number(position) if position else taken + 1
        if taken < 1:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE,
                "format specifies argument 0, but arguments are numbered from 1",
            )
        if taken > len(arguments):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "too few arguments for format()")
        return arguments[taken - 1]

    progress = Progress()
    for found in _FORMAT_SPECIFIER.finditer(template):
        progress.add(PART_BYTES)
        out.append(template[at : found.start()])
        at = found.end()
        position, flag, given, kind = found.groups()
        if kind == "%":
            out.append("%")
            continue
        if kind not in ("s", "I", "L"):
            raise _bad_specifier(kind)
        if "*" in given:
            given = take(given[1:-1]) or "0"
            if not re.fullmatch("-?[0-9]+", given):
                raise sql_error(
                    SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type integer: "{given}"'
                )
        text = _formatted(kind, take(position))
        width = _format_number(given.lstrip("-")) if given else 0
        length += max(width, len(text))
        if length > CACHED_LENGTH_MAX:
            _bounded(length)
            progress.add(max(width, len(text)) * character_bytes(text))
        out.append(text.ljust(width) if flag or given[:1] == "-" else text.rjust(width))
    return join("", [*out, template[at:]])


def _format_number(digits: str) -> int:
    """Parse a position or width in a `format()` specifier. Raise 22003 if it does not fit an INT."""
    # An integer has at most ten digits. Check the length first, because int() rejects very long texts.
    number = int(digits) if len(digits) <= 10 else INT4_MAX + 1
    if number > INT4_MAX:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "number is out of range")
    return number


def _bad_specifier(kind: str) -> Exception:
    message = (
        f'unrecognized format() type specifier "{kind}"' if kind else "unterminated format() type specifier"
    )
    return sql_error(SqlState.INVALID_PARAMETER_VALUE, message, hint='For a single "%" use "%%".')


def _formatted(kind: str, argument: str | None) -> str:
    if kind == "L":
        return quote_nullable(argument)
    if argument is None:
        if kind == "I":
            raise sql_error(
                SqlState.NULL_VALUE_NOT_ALLOWED, "null values cannot be formatted as an SQL identifier"
            )
        return ""
    return quote_ident(argument) if kind == "I" else argument
