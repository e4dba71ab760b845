"""The types of the extension ltree: label paths (`ltree`), path patterns (`lquery`) and searches (`ltxtquery`).

A value of each type is its canonical text. Labels follow PostgreSQL 16, which added hyphens and raised their length.

Reference: PostgreSQL documentation, appendix "ltree".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import paced, pause, text_cache
from txndb.sql.types.representations import Representation, ValueKind, bad_binary, decode_text
from txndb.sql.types.text.lettercase import lower
from txndb.text.deferred_pattern import DeferredPattern

LEVELS_MAX: Final = 65535
LABEL_CHARS_MAX: Final = 1000
NESTING_MAX: Final = 64
_BINARY_VERSION: Final = b"\x01"
_LABEL: Final = re.compile(r"[\w-]++")
_WORD: Final = re.compile(r"([\w-]++)([%@*]*+)")
_QUANTIFIER: Final = DeferredPattern(r"(?=[0-9,])([0-9]{0,9})(,?)([0-9]{0,9})\}")
_TOKEN: Final = re.compile(r"[\w-]++[%@*]*+|\S")


def _syntax_error(type_name: str, part: str) -> SqlError:
    return sql_error(SqlState.SYNTAX_ERROR, f'{type_name} syntax error at "{part[:100]}"')


def _check_count(count: int, what: str) -> None:
    if count > LEVELS_MAX:
        message = f"number of {what} ({count}) exceeds the maximum allowed ({LEVELS_MAX})"
        raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, message)


def _check_length(label: str) -> None:
    if len(label) > LABEL_CHARS_MAX:
        raise sql_error(SqlState.NAME_TOO_LONG, f"a label may have at most {LABEL_CHARS_MAX} characters")


def labels_of(path: str) -> list[str]:
    pause(len(path) // 256)
    return path.split(".") if path else []


def parse_path(text: str) -> str:
    _check_count(text.count(".") + 1, "ltree labels")
    for label in paced(labels_of(text)):
        _check_length(label)
        if not _LABEL.fullmatch(label):
            raise _syntax_error("ltree", label or text)
    return text


def _order_key(path: str) -> str:
    """Make the separator sort before the hyphen, so that paths are ordered label by label."""
    return path.replace(".", "\x01")


class Word(NamedTuple):
    """A pattern for one label. `@` ignores case, `*` matches a prefix, and `%` matches parts between underscores."""

    text: str
    flags: str

    @staticmethod
    def parse(type_name: str, text: str) -> Word:
        match = _WORD.fullmatch(text)
        if match is None:
            raise _syntax_error(type_name, text)
        _check_length(match[1])
        return Word(match[1], "".join(flag for flag in "%@*" if flag in match[2]))

    def __str__(self) -> str:
        return self.text + self.flags

    def matches(self, label: str) -> bool:
        pause()
        text = self.text
        if "@" in self.flags:
            text = lower(text)
            label = lower(label)
        fits: Callable[[str, str], bool] = str.startswith if "*" in self.flags else str.__eq__
        if "%" not in self.flags:
            return fits(label, text)
        parts = label.split("_")
        pause(len(parts) * text.count("_") // 16)
        return all(any(fits(part, wanted) for part in parts) for wanted in text.split("_") if wanted)


class Item(NamedTuple):
    """One item of an lquery, which matches from `low` to `high` labels. Without words, it matches any label."""

    words: tuple[Word, ...]
    is_negated: bool
    low: int
    high: int
    is_counted: bool

    @staticmethod
    def parse(text: str) -> Item:
        body, brace, quantifier = text.partition("{")
        alternatives = [] if body == "*" else body.removeprefix("!").split("|")
        words = tuple(Word.parse("lquery", word) for word in paced(alternatives))
        low, high = _parse_quantifier(quantifier) if brace else (1, 1) if words else (0, LEVELS_MAX)
        is_counted = bool(brace) if words else (low, high) != (0, LEVELS_MAX)
        return Item(words, body.startswith("!"), low, high, is_counted)

    def __str__(self) -> str:
        body = "!" * self.is_negated + "|".join(map(str, self.words)) or "*"
        if not self.is_counted:
            return body
        if self.low == self.high:
            return f"{body}{{{self.low}}}"
        return f"{body}{{{self.low or ''},{'' if self.high == LEVELS_MAX else self.high}}}"

    def advance(self, labels: Sequence[str], starts: Sequence[int]) -> list[int]:
        """Return the positions at which a match can end if it begins at one of `starts`. Both lists are ascending."""
        ends: list[int] = []
        reached = 0
        for start in paced(starts):
            reached = max(reached, start)
            limit = min(len(labels), start + self.high)
            while reached < limit and self._accepts(labels[reached]):
                reached += 1
            ends += range(max(start + self.low, ends[-1] + 1 if ends else 0), reached + 1)
        return ends

    def _accepts(self, label: str) -> bool:
        return not self.words or any(word.matches(label) for word in self.words) != self.is_negated


def _parse_quantifier(text: str) -> tuple[int, int]:
    match = _QUANTIFIER.fullmatch(text)
    if match is None or (match[3] and not match[2]):
        raise _syntax_error("lquery", "{" + text)
    low = int(match[1] or 0)
    high = int(match[3] or LEVELS_MAX) if match[2] else low
    _check_count(max(low, high), "repetitions")
    if low > high:
        raise _syntax_error("lquery", "{" + text)
    return low, high


@text_cache(64)
def parse_pattern(text: str) -> list[Item]:
    _check_count(text.count(".") + text.count("|") + 1, "lquery items")
    return [Item.parse(item) for item in paced(text.split("."))]


def matches_pattern(path: str, pattern: str) -> bool:
    labels = labels_of(path)
    positions = [0]
    for item in parse_pattern(pattern):
        pause(1 + len(positions) // 4)
        positions = item.advance(labels, positions)
    return len(labels) in positions


def fixed_prefix(pattern: str) -> list[str]:
    """Return the labels with which every path that matches an lquery begins."""
    labels = []
    for item in parse_pattern(pattern):
        if not _LABEL.fullmatch(str(item)):
            break
        labels.append(str(item))
    return labels


class Search(NamedTuple):
    """An operator of an ltxtquery, which is `!`, `&` or `|`, with its operands."""

    operator: str
    operands: list[Search | Word]


class _SearchParser:
    def __init__(self, text: str) -> None:
        self._tokens = _TOKEN.finditer(text)
        self._count = 0
        self._next = ""
        self._take()

    def _take(self) -> str:
        pause()
        self._count += 1
        _check_count(self._count, "ltxtquery tokens")
        token = self._next
        match = next(self._tokens, None)
        self._next = match[0] if match else ""
        return token

    def until(self, closing: str, depth: int) -> Search | Word:
        search = self._joined("|", lambda: self._joined("&", lambda: self._operand(depth)))
        if (token := self._take()) != closing:
            raise _syntax_error("ltxtquery", token)
        return search

    def _joined(self, operator: str, operand: Callable[[], Search | Word]) -> Search | Word:
        operands = [operand()]
        while self._next == operator:
            self._take()
            operands.append(operand())
        return Search(operator, operands) if len(operands) > 1 else operands[0]

    def _operand(self, depth: int) -> Search | Word:
        if depth > NESTING_MAX:
            raise sql_error(
                SqlState.STATEMENT_TOO_COMPLEX, f"ltxtquery is nested more than {NESTING_MAX} deep"
            )
        token = self._take()
        if token == "!":
            return Search("!", [self._operand(depth + 1)])
        return self.until(")", depth + 1) if token == "(" else Word.parse("ltxtquery", token)


@text_cache(64)
def _parse_search(text: str) -> Search | Word:
    return _SearchParser(text).until("", 0)


def _format_search(search: Search | Word, parent: str = "") -> str:
    if isinstance(search, Word):
        return str(search)
    operands = [_format_search(operand, search.operator) for operand in paced(search.operands)]
    if search.operator == "!":
        return "!" + operands[0]
    text = f" {search.operator} ".join(operands)
    return f"( {text} )" if parent == "!" or (parent and search.operator == "|") else text


def _satisfies(labels: Sequence[str], search: Search | Word) -> bool:
    if isinstance(search, Word):
        return any(map(search.matches, labels))
    results = (_satisfies(labels, operand) for operand in search.operands)
    return all(results) if search.operator == "&" else any(results) != (search.operator == "!")


def matches_search(path: str, search: str) -> bool:
    return _satisfies(labels_of(path), _parse_search(search))


def _representation(name: str, canonical: Callable[[str], str]) -> Representation:
    def decode(data: bytes) -> str:
        if data[:1] != _BINARY_VERSION:
            bad_binary(name)
        return canonical(decode_text(data[1:]))

    return Representation(
        ValueKind.STR,
        parse=lambda text, ctx: canonical(text),
        encode=lambda value: _BINARY_VERSION + str.encode(value),
        decode=decode,
    )


PATHS: Final = _representation("ltree", parse_path)._replace(order=_order_key, key=("str", _order_key))
PATTERNS: Final = _representation("lquery", lambda text: ".".join(map(str, paced(parse_pattern(text)))))
SEARCHES: Final = _representation("ltxtquery", lambda text: _format_search(_parse_search(text)))
