"""Regular expression functions: regexp_replace, regexp_match, regexp_split_to_array and others."""

from __future__ import annotations

import itertools
import re
from collections.abc import Sized
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import (
    CACHED_LENGTH_MAX,
    CHUNK_PARTS,
    PART_BYTES,
    character_bytes,
    check_length,
    check_room,
    joined,
    paced,
    text_cache,
)
from txndb.sql.types.text.regexes import Match, find, find_all, similar_to_regex
from txndb.sql.types.text.strings import TEXT_CHARACTERS_MAX, join, too_long

_WHOLE: Final = 0
_TEMPLATE_CHARACTERS_MAX: Final = 4 * 1024 * 1024


def _not_global(function: str, flags: str, hint: str = "") -> None:
    if "g" in flags:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'{function}() does not support the "global" option', hint=hint
        )


def substring(value: str, pattern: str) -> str | None:
    """Implement `substring(value FROM pattern)`: return the first match's first group, or the whole match if it has no
    groups.
    """
    found = find(value, pattern)
    if found is None:
        return None
    return found[1] if found.re.groups else found[0]


def substring_similar(value: str, pattern: str, escape: str) -> str | None:
    """Implement `substring(value SIMILAR pattern ESCAPE escape)`."""
    return substring(value, similar_to_regex(pattern, escape))


@text_cache(256)
def _replacement(template: str) -> tuple[str | int, ...]:
    r"""Parse the replacement string of `regexp_replace` into a sequence of literal texts and group numbers.

    \1 to \9 refer to groups, \& refers to the whole match (group 0), and \\ is a literal backslash.
    """
    parts: list[str | int] = []
    if "\\" not in template:
        return (template,)
    check_length(template, _TEMPLATE_CHARACTERS_MAX, "replacement with backslashes")
    check_room(2 * PART_BYTES * template.count("\\"))
    for piece in paced(re.split(r"(\\[1-9&\\])", template)):
        if re.fullmatch(r"\\[1-9&]", piece):
            parts.append(_WHOLE if piece == r"\&" else int(piece[1]))
        elif piece:
            parts.append("\\" if piece == "\\\\" else piece)
    return tuple(parts)


def _expand_template(template: tuple[str | int, ...], found: Match) -> str:
    """Return the replacement text for one match. A reference to an unmatched or nonexistent group becomes empty."""
    if len(template) == 1 and isinstance(template[0], str):
        return template[0]
    groups = found.re.groups
    parts = (
        part if isinstance(part, str) else found[part] or "" if part <= groups else ""
        for part in paced(template)
    )
    return "".join(parts) if len(template) * len(found.string) <= CACHED_LENGTH_MAX else joined("", parts)


def regexp_replace(value: str, pattern: str, replacement: str, flags: str = "") -> str:
    """The text with its first match replaced, or with all under the flag g."""
    return regexp_replace_from(value, pattern, replacement, 1, 0 if "g" in flags else 1, flags)


def regexp_match(value: str, pattern: str, flags: str = "") -> list[str | None] | None:
    """Implement `regexp_match`: return the first match's groups, or just the whole match if the pattern has
    no groups.
    """
    _not_global("regexp_match", flags, "Use the regexp_matches function instead.")
    found = find(value, pattern, flags)
    return None if found is None else _groups(found)


def regexp_matches(value: str, pattern: str, flags: str = "") -> list[list[str | None]]:
    """Implement regexp_matches, which is like `regexp_match` but returns every match under the flag g."""
    matches = []
    for found in itertools.islice(find_all(value, pattern, flags), None if "g" in flags else 1):
        matches.append(_groups(found))
        _check_room_for(matches, 2 + found.re.groups)
    return matches


def _check_room_for(parts: Sized, objects_each: int = 1) -> None:
    """Check now and then that a growing list fits in memory."""
    if len(parts) % 4096 == 0:
        check_room(len(parts) * objects_each * PART_BYTES)


def _groups(found: Match) -> list[str | None]:
    if len(found.string) > CHUNK_PARTS:  # Nested groups each copy the text.
        length = sum(found.end(group) - found.start(group) for group in range(1, found.re.groups + 1))
        check_room(length * character_bytes(found.string))
    return list(found.groups()) if found.re.groups else [found[0]]


def _positive(name: str, value: int, least: int = 1) -> None:
    if value < least:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid value for parameter "{name}": {value}')


def _nth(function: str, value: str, pattern: str, start: int, count: int, flags: str) -> Match | None:
    """Return match number `count`, searching from the position `start`. Both count from 1."""
    _positive("start", start)
    _positive("n", count)
    _not_global(function, flags)
    return next(itertools.islice(find_all(value, pattern, flags, start - 1), count - 1, None), None)


def regexp_instr(
    value: str, pattern: str, start: int = 1, count: int = 1, end: int = 0, flags: str = "", group: int = 0
) -> int:
    """Return the position at which a match begins, or the position after it if `end` is 1. Return 0 without a match."""
    if end not in (0, 1):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid value for parameter "endoption": {end}')
    _positive("subexpr", group, 0)
    found = _nth("regexp_instr", value, pattern, start, count, flags)
    if found is None or group > found.re.groups or found.start(group) < 0:
        return 0
    return (found.end(group) if end else found.start(group)) + 1


def regexp_replace_from(
    value: str, pattern: str, replacement: str, start: int, count: int = 1, flags: str = ""
) -> str:
    """Replace match number `count` after a start position, or all such matches if `count` is 0."""
    _positive("start", start)
    _positive("n", count, 0)
    template = _replacement(replacement)
    out: list[str] = []
    at = length = 0
    for number, found in enumerate(find_all(value, pattern, flags.replace("g", ""), start - 1), 1):
        if count in (0, number):
            out += (value[at : found.start()], _expand_template(template, found))
            _check_room_for(out)
            at = found.end()
            length = length + len(out[-1])
            if length > TEXT_CHARACTERS_MAX:
                too_long()
        if number == count:
            break
    out.append(value[at:])
    return "".join(out) if len(value) + length <= CACHED_LENGTH_MAX else join("", out)


def regexp_like(value: str, pattern: str, flags: str = "") -> bool:
    _not_global("regexp_like", flags)
    return find(value, pattern, flags, longest=False) is not None


def regexp_count(value: str, pattern: str, start: int = 1, flags: str = "") -> int:
    _positive("start", start)
    _not_global("regexp_count", flags)
    return sum(1 for _ in find_all(value, pattern, flags, start - 1))


def regexp_substr(
    value: str, pattern: str, start: int = 1, count: int = 1, flags: str = "", group: int = 0
) -> str | None:
    """The text of a match or of one of its groups."""
    _positive("subexpr", group, 0)
    found = _nth("regexp_substr", value, pattern, start, count, flags)
    return None if found is None or group > found.re.groups else found[group]


def regexp_split_to_array(value: str, pattern: str, flags: str = "") -> list[str]:
    """Split at the matches. Empty matches at either end or right after another match do not split."""
    _not_global("regexp_split_to_array", flags)
    parts = []
    last = 0
    for found in find_all(value, pattern, flags):
        if found.end() == found.start() and found.start() in (last, len(value)):
            continue
        parts.append(value[last : found.start()])
        _check_room_for(parts)
        last = found.end()
    return [*parts, value[last:]]
