"""POSIX regular expressions in PostgreSQL's "advanced" flavor (manual, section 9.7.3), run by the `regex` module.

A pattern is translated character by character, so the module's own syntax is never exposed. Patterns that PostgreSQL
rejects are rejected with the same message. Compiled patterns are cached by text.

A search finds the longest match at the leftmost position, unless the pattern has a lazy quantifier (`lazy_regexes`).
Its time is limited (`match_time`), because some patterns backtrack exponentially. Simple patterns on short texts run
without a timeout (see `Compiled.quick_characters`).

There are two differences from PostgreSQL. In a pattern with a back reference, each quantifier keeps its own greediness.
A repeated group whose last repetition can match the empty string may be reported as empty.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple, TypeAlias, TypeVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import pause, text_cache
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.text.lazy_regexes import LazyMatch, LazyPattern
from txndb.sql.types.text.match_time import MOMENT_STEPS, all_matches, timed
from txndb.text import regex

T = TypeVar("T")
_IS_FOR_ASCII: Final = ContextVar("is_for_ascii", default=False)
Match: TypeAlias = "regex.Match[str] | LazyMatch"
_CHARACTERS_PER_S: Final = 1_000_000
PATTERN_CHARACTERS_MAX: Final = 16 * 1024
"""The size limit of a pattern with its counted repetitions expanded, as the `regex` module compiles it."""
REPETITIONS_MAX: Final = 255
_QUICK_STEPS: Final = 1_000_000
"""The number of matcher steps that a search may need and still run without a timeout. They take a few milliseconds."""
_TRIVIAL_SHARE: Final = 32
"""A search of a text that is this many times shorter than a quick one does not count as work."""
_FEW_CHARACTERS: Final = 256
_COMPILE_STEPS_PER_CHARACTER: Final = 4
_GROUP_STACK_BYTES: Final = 64
_AUTOMATON_CHARACTERS: Final = 3000
"""What the transitions that a `LazyPattern` remembers count as in the cache of patterns."""

_CLASS_NAMES: Final = "alpha digit alnum upper lower space blank punct xdigit cntrl print graph word"
_CLASSES: Final = frozenset(_CLASS_NAMES.split())
_CONSTRAINTS: Final = {"m": r"\m", "M": r"\M", "y": r"\b", "Y": r"\B", "Z": r"\Z", "A": r"\A"}
_SETS: Final = {"d": "0-9", "s": r"\s", "w": r"\w"}
_NEGATED_SETS: Final = {"D": r"\x00-/:-\U0010ffff", "S": r"\S", "W": r"\W"}
_CHARACTERS: Final = {
    "a": "\a",
    "b": "\b",
    "B": "\\",
    "e": "\x1b",
    "f": "\f",
    "n": "\n",
    "r": "\r",
    "t": "\t",
    "v": "\v",
}
_CODES: Final = {
    "x": re.compile("[0-9A-Fa-f]+"),
    "u": re.compile("[0-9A-Fa-f]{4}"),
    "U": re.compile("[0-9A-Fa-f]{8}"),
}
_NUMBER: Final = re.compile("[0-9]+")
_BOUNDS: Final = re.compile("([0-9]+)(?:(,)([0-9]*))?")
_GROUPS: Final = {"(?:": True, "(?=": False, "(?!": False, "(?<=": False, "(?<!": False}
"""Maps the opening of each non-capturing group or lookaround to whether a quantifier may follow the group."""
_COLLATING: Final = {"hyphen": "-", "period": ".", "space": " ", "tab": "\t", "newline": "\n", "NUL": "\0"}


def _invalid(reason: str) -> SqlError:
    return sql_error(SqlState.INVALID_REGULAR_EXPRESSION, f"invalid regular expression: {reason}")


def _too_complex() -> SqlError:
    return _invalid("regular expression is too complex")


def _no_operand() -> SqlError:
    return _invalid("quantifier operand invalid")


class _Options:
    """The options that the flag letters set."""

    def __init__(self, flags: str) -> None:
        self.ignore_case = self.expanded = self.literal = False
        self.lines = self.dot_stops = False
        for flag in flags:
            if flag in "ic":
                self.ignore_case = flag == "i"
            elif flag in "nmpws":
                self.lines = flag in "nmw"
                self.dot_stops = flag in "nmp"
            elif flag in "xt":
                self.expanded = flag == "x"
            elif flag == "q":
                self.literal = True
            elif flag == "b":
                raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "basic regular expressions are not supported")
            elif flag not in "ge":
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE, f'invalid regular expression option: "{flag}"'
                )


class _Translator:
    """Translates a PostgreSQL regular expression into the syntax of the `regex` module.

    It also estimates how much the pattern can backtrack: `ways` doubles with each `|`, and `repeats` counts the
    quantifiers.
    """

    def __init__(self, text: str, options: _Options) -> None:
        self.text = text
        self.options = options
        self.at = 0
        self.out: list[str] = []
        self.open: list[tuple[bool, int]] = []
        """For each open group, whether it can be repeated, and its number (0 if it does not capture)."""
        self.sizes = [0]
        """A stack of sizes, with counted repetitions expanded: that of the whole pattern so far, then that of each open
        group.
        """
        self.last_size = 0
        self.groups = 0
        self.closed: set[int] = set()
        self.operand = False
        """Whether a quantifier may follow."""
        self.repeats = 0
        self.ways = 1
        self.repeats_group = self.lazy = self.has_back_reference = False
        self.lazy_count = 0
        self.required_characters = 0
        """How many characters have no quantifier, or have `+`."""
        self.has_lookaround = False

    def run(self) -> str:
        while self.at < len(self.text):
            character = self.text[self.at]
            step = _STEPS.get(character)
            if step is not None:
                step(self)
            elif self.options.expanded and character.isspace():
                self.at += 1
            else:
                self._atom(regex.escape(character, literal_spaces=True), 1)
        if self.open:
            raise _invalid("parentheses () not balanced")
        return "".join(self.out)

    @property
    def is_plainly_lazy(self) -> bool:
        """Whether the first match that backtracking finds is the shortest, and is not empty, as for `<.*?>`."""
        has_choices = self.ways > 1 or self.repeats_group or self.has_lookaround
        return self.lazy_count == self.repeats and self.required_characters > 0 and not has_choices

    def _atom(self, text: str, width: int, operand: bool = True) -> None:
        self.out.append(text)
        self.at += width
        self.operand = operand
        self.required_characters += operand and text != ")"
        self._grow(1)

    def _grow(self, size: int) -> None:
        """Add `size` to the expanded size of the innermost open group, and raise if it exceeds the limit."""
        self.last_size = size
        self.sizes[-1] += size
        if self.sizes[-1] > PATTERN_CHARACTERS_MAX:
            raise _too_complex()

    def _dot(self) -> None:
        self._atom(r"[^\n]" if self.options.dot_stops else ".", 1)

    def _begin(self) -> None:
        self._atom("^", 1, operand=False)

    def _end(self) -> None:
        self._atom("$" if self.options.lines else r"\Z", 1, operand=False)

    def _comment(self) -> None:
        if not self.options.expanded:
            self._atom(r"\#", 1)
            return
        end = self.text.find("\n", self.at)
        self.at = len(self.text) if end < 0 else end

    def _alternative(self) -> None:
        self.ways *= 2
        self._atom("|", 1, operand=False)

    def _open(self) -> None:
        if self.text.startswith("(?#", self.at):
            end = self.text.find(")", self.at)
            self.at = len(self.text) if end < 0 else end + 1
            return
        start = "("
        repeatable = True
        number = 0
        if self.text.startswith("(?", self.at):
            start = next((known for known in _GROUPS if self.text.startswith(known, self.at)), "")
            if not start:
                raise _no_operand()
            repeatable = _GROUPS[start]
            self.has_lookaround |= not repeatable
        else:
            self.groups += 1
            number = self.groups
        self.open.append((repeatable, number))
        self.sizes.append(0)
        self._atom(start, len(start), operand=False)

    def _close(self) -> None:
        if not self.open:
            raise _invalid("parentheses () not balanced")
        repeatable, number = self.open.pop()
        self.closed.add(number)
        self._atom(")", 1, repeatable)
        self._grow(self.sizes.pop())

    def _quantifier(self) -> None:
        text = self.text[self.at]
        if text == "{":
            text = self._bounds()
            if not text:
                self._atom(r"\{", 1)
                return
        if not self.operand:
            raise _no_operand()
        self.repeats += 1
        self.required_characters -= text != "+"
        self.repeats_group = self.repeats_group or self.out[-1] == ")"
        self._atom(text, 0 if text[0] == "{" else 1, operand=False)
        if self.text.startswith("?", self.at):
            self.lazy_count += text[0] != "{" or "," in text
            self.lazy = True
            self._atom("?", 1, operand=False)

    def _bounds(self) -> str:
        """Consume and return a repetition count {m}, {m,} or {m,n}. Return '' if the brace here is an ordinary
        character.
        """
        found = _BOUNDS.match(self.text, self.at + 1)
        if found is None:
            return ""
        if found.end() == len(self.text):
            raise _invalid("braces {} not balanced")
        least = _small(found[1])
        most = _small(found[3] or found[1])
        if self.text[found.end()] != "}" or max(least, most) > REPETITIONS_MAX or least > most:
            raise _invalid("invalid repetition count(s)")
        self.at = found.end() + 1
        self._grow(self.last_size * max(most - 1, 0))
        return found[0].join("{}")

    def _escape(self) -> None:
        letter = self.text[self.at + 1 : self.at + 2]
        if letter in _CONSTRAINTS:
            self._atom(_CONSTRAINTS[letter], 2, operand=False)
        elif letter in _SETS or letter in _NEGATED_SETS:
            self._atom(f"[{_SETS.get(letter) or _NEGATED_SETS[letter]}]", 2)
        elif letter in tuple("123456789") and not self._is_octal():
            found = _NUMBER.match(self.text, self.at + 1)
            assert found is not None
            # A lookaround constraint may not contain back references.
            constrained = any(not repeatable for repeatable, _ in self.open)
            if constrained or _small(found[0]) not in self.closed:
                raise _invalid("invalid backreference number")
            self.has_back_reference = True
            self._atom(f"(?:\\{found[0]})", 1 + len(found[0]))
        else:
            self._atom(regex.escape(self._character(), literal_spaces=True), 0)

    def _is_octal(self) -> bool:
        """Whether the digits after a backslash are an octal character code instead of a back reference."""
        found = _NUMBER.match(self.text, self.at + 1)
        return found is not None and len(found[0]) > 1 and _small(found[0]) > self.groups

    def _character(self) -> str:
        """Consume an escape, and return the character that it denotes."""
        letter = self.text[self.at + 1 : self.at + 2]
        self.at += 2
        if letter in _CHARACTERS:
            return _CHARACTERS[letter]
        if letter and not letter.isalnum():
            return letter
        if letter == "c" and self.at < len(self.text):
            self.at += 1
            return chr(ord(self.text[self.at - 1]) & 0x1F)
        if letter in _CODES:
            return self._code(_CODES[letter].match(self.text, self.at), 16)
        if letter and letter in "01234567":
            self.at -= 1
            return self._code(_OCTAL.match(self.text, self.at), 8)
        raise _invalid("invalid escape \\ sequence")

    def _code(self, found: re.Match[str] | None, base: int) -> str:
        digits = "" if found is None else found[0].lstrip("0") or "0"
        if found is None or len(digits) > 8 or int(digits, base) > 0x10FFFF:
            raise _invalid("invalid escape \\ sequence")
        self.at = found.end()
        return chr(int(digits, base))

    def _bracket(self) -> None:
        for word, meaning in (("[[:<:]]", r"\m"), ("[[:>:]]", r"\M")):
            if self.text.startswith(word, self.at):
                self._atom(meaning, len(word), operand=False)
                return
        self.at += 1
        negated = self.text.startswith("^", self.at)
        self.at += negated
        items: list[str] = []
        while not items or not self.text.startswith("]", self.at):
            items.append(self._item())
        if negated and self.options.dot_stops:
            items.append(r"\n")
        self._atom(f"[{'^' if negated else ''}{''.join(items)}]", 1)

    def _item(self) -> str:
        """Consume one item of a bracket expression: a class, a character or a range of characters."""
        if self.text.startswith("[:", self.at):
            name = self._named(":")
            if name not in _CLASSES:
                raise _invalid("invalid character class")
            return self._single("0-9" if name == "digit" else f"[:{name}:]")
        letter = self.text[self.at + 1 : self.at + 2]
        if self.text.startswith("\\", self.at) and letter in _SETS | _NEGATED_SETS:
            self.at += 2
            return self._single(_SETS.get(letter) or _NEGATED_SETS[letter])
        first = last = self._member()
        if self.text.startswith("-", self.at) and not self.text.startswith("-]", self.at):
            self.at += 1
            last = self._member()
            if last < first:
                raise _invalid("invalid character range")
            self._single("")
        low, high = (f"\\U{ord(character):08x}" for character in (first, last))
        return low if first == last else f"{low}-{high}"

    def _single(self, text: str) -> str:
        """Return `text` unchanged after checking that no `-` follows to make it the start of a range, as in
        `[[:alpha:]-z]`.
        """
        if self.text.startswith("-", self.at) and not self.text.startswith("-]", self.at):
            raise _invalid("invalid character range")
        return text

    def _member(self) -> str:
        """Consume and return one character of a bracket expression, which may be written as an escape or as
        `[.name.]`.
        """
        for mark in (".", "="):
            if self.text.startswith("[" + mark, self.at):
                name = self._named(mark)
                if len(name) != 1 and name not in _COLLATING:
                    raise _invalid("invalid collating element")
                return _COLLATING.get(name, name)
        if self.at >= len(self.text):
            raise _invalid("brackets [] not balanced")
        if self.text[self.at] == "\\":
            return self._character()
        self.at += 1
        return self.text[self.at - 1]

    def _named(self, mark: str) -> str:
        """The name in [:name:], [.name.] or [=name=]."""
        end = self.text.find(mark + "]", self.at + 2)
        if end < 0:
            raise _invalid("brackets [] not balanced")
        name = self.text[self.at + 2 : end]
        self.at = end + 2
        return name


_OCTAL: Final = re.compile("[0-7]{1,3}")
_STEPS: Final = {
    ".": _Translator._dot,
    "^": _Translator._begin,
    "$": _Translator._end,
    "#": _Translator._comment,
    "|": _Translator._alternative,
    "(": _Translator._open,
    ")": _Translator._close,
    "[": _Translator._bracket,
    "\\": _Translator._escape,
    **dict.fromkeys("*+?{", _Translator._quantifier),
}


def _small(digits: str) -> int:
    """Parse a number in a pattern, capped at a million."""
    return int(digits) if len(digits) < 7 else 1_000_000


class Compiled(NamedTuple):
    """A compiled pattern. Texts of up to `quick_characters` characters are too short to match slowly, and need no
    timeout.
    """

    pattern: regex.Pattern[str]
    quick_characters: int
    size: int
    """Its length with counted repetitions expanded, plus the weight of `lazy`."""
    stack_bytes: int
    """The memory that backtracking may need for each character of the text."""
    lazy: LazyPattern | None
    """If this is set, `pattern` only finds where a match starts."""


def call_for_ascii(function: Callable[..., T], *values: object) -> T:
    """Call a function whose patterns know only the letters of ASCII, as under the collation "C"."""
    token = _IS_FOR_ASCII.set(True)
    try:
        return function(*values)
    finally:
        _IS_FOR_ASCII.reset(token)


@text_cache(1024, lambda compiled: compiled.size)
def _compiled(text: str, flags: str, longest: bool, is_for_ascii: bool) -> Compiled:
    if max(len(text), len(flags)) > PATTERN_CHARACTERS_MAX:
        raise _too_complex()
    text, flags = _without_prefix(text, flags)
    options = _Options(flags)
    if options.literal:
        text = regex.escape(text)
        options.expanded = False
    pause(MOMENT_STEPS + _COMPILE_STEPS_PER_CHARACTER * len(text))
    translator = _Translator(text, options)
    body = translator.run()
    choice = translator.ways > 1 or translator.repeats_group
    module_flags = regex.VERSION0 | regex.DOTALL
    module_flags |= regex.IGNORECASE if options.ignore_case else 0
    module_flags |= regex.ASCII if is_for_ascii else 0
    module_flags |= regex.MULTILINE if options.lines else 0
    module_flags |= regex.POSIX if longest and choice and not translator.lazy else 0
    size = translator.sizes[0]
    lazy = None
    try:
        pattern = regex.compile(body, module_flags, cache_pattern=False)
        if longest and translator.lazy and not (translator.is_plainly_lazy or translator.has_back_reference):
            lazy = LazyPattern(translator.out, module_flags)
            size += _AUTOMATON_CHARACTERS + 4 * lazy.state_count
    except (regex.error, RecursionError, OverflowError):
        raise _too_complex() from None
    steps = 0.0 if translator.repeats_group else _QUICK_STEPS / min(translator.ways, _QUICK_STEPS)
    stack_bytes = _GROUP_STACK_BYTES * (1 + translator.groups) if translator.repeats_group else 0
    return Compiled(pattern, int(steps ** (1 / (translator.repeats + 1))), size, stack_bytes, lazy)


def _without_prefix(text: str, flags: str) -> tuple[str, str]:
    """Strip the prefix ***= or ***: and embedded options. Return the pattern and the updated flags."""
    if text.startswith("***="):
        return text[4:], flags + "q"
    text = text.removeprefix("***:")
    if "q" in flags or not re.match(r"\(\?[a-zA-Z]", text):
        return text, flags
    found = re.match(r"\(\?([bceimnpqstwx]+)\)", text)
    if found is None:
        raise _invalid("invalid embedded option")
    return text[found.end() :], flags + found[1]


def find(value: str, pattern: str, flags: str = "", longest: bool = True) -> Match | None:
    """Return the leftmost match, or None.

    A caller that only asks whether there is a match can pass `longest=False`, to skip the search for the longest one.
    """
    return _search(_compiled(pattern, flags, longest, _IS_FOR_ASCII.get()), value, 0)


def _search(compiled: Compiled, value: str, start: int) -> Match | None:
    pattern, quick_characters, _, stack_bytes, lazy = compiled
    if len(value) <= quick_characters:
        if _TRIVIAL_SHARE * len(value) > quick_characters:
            pause(MOMENT_STEPS // 4)
        match = pattern.search(value, start)
    else:
        match = timed(partial(pattern.search, value, start), stack_bytes=stack_bytes * len(value))
    if lazy is None or match is None or UNCORRECTED.get():
        return match
    return lazy.match_at(value, match.start())


def find_all(value: str, pattern: str, flags: str = "", start: int = 0) -> Iterator[Match]:
    """Yield all matches from `start` on. The timeout grows with the text's length."""
    if start > len(value):
        return
    compiled = _compiled(pattern, flags, True, _IS_FOR_ASCII.get())
    if compiled.lazy is not None and not UNCORRECTED.get():
        while start <= len(value) and (match := _search(compiled, value, start)) is not None:
            yield match
            start = max(match.end(), match.start() + 1)
    elif len(value) <= min(compiled.quick_characters, _FEW_CHARACTERS):
        pause(len(value) // 8)
        yield from compiled.pattern.finditer(value, start)
    else:
        yield from all_matches(
            compiled.pattern, value, start, len(value) / _CHARACTERS_PER_S, compiled.stack_bytes * len(value)
        )


def regex_match(value: str, pattern: str) -> bool:
    return _search(_compiled(pattern, "", False, _IS_FOR_ASCII.get()), value, 0) is not None


def regex_no_match(value: str, pattern: str) -> bool:
    return _search(_compiled(pattern, "", False, _IS_FOR_ASCII.get()), value, 0) is None


def regex_imatch(value: str, pattern: str) -> bool:
    return _search(_compiled(pattern, "i", False, _IS_FOR_ASCII.get()), value, 0) is not None


def regex_no_imatch(value: str, pattern: str) -> bool:
    return _search(_compiled(pattern, "i", False, _IS_FOR_ASCII.get()), value, 0) is None


def similar_to_regex(pattern: str, escape: str = "\\") -> str:
    """Translate a SIMILAR TO pattern into an anchored regular expression.

    For `substring(... SIMILAR ...)`, the part between two escaped double quotes becomes the only capturing group. The
    part before that group matches as little as possible, and the group as much as possible.
    """
    if len(pattern) > 2 * PATTERN_CHARACTERS_MAX:
        raise _too_complex()
    if len(escape) > 1:
        hint = "Escape string must be empty or one character."
        raise sql_error(SqlState.INVALID_ESCAPE_SEQUENCE, "invalid escape string", hint=hint)
    out = ["^(?:"]
    at = 0
    in_bracket = False
    is_uncorrected = UNCORRECTED.get()
    separators = [")(", ")(?:"] if is_uncorrected else ["){1,1}?(", "){1,1}(?:"]
    quantifiers = list[int]()
    while at < len(pattern):
        character = pattern[at]
        if escape and not in_bracket and pattern.startswith(escape + '"', at):
            if not separators:
                raise sql_error(
                    SqlState.INVALID_USE_OF_ESCAPE_CHARACTER,
                    "SQL regular expression may not contain more than two separators",
                )
            at += 1
            out.append(separators.pop(0))
            for place in quantifiers if separators else ():
                out[place] += "?"
        elif escape and character == escape:
            at += 1
            out.append("\\" + pattern[at] if at < len(pattern) else "")
        elif in_bracket:
            in_bracket = character != "]"
            out.append("\\\\" if character == "\\" else character)
        else:
            in_bracket = character == "["
            if is_uncorrected and character in "%*+":
                quantifiers.append(len(out))
            out.append(_SIMILAR.get(character, character))
        at += 1
    return "".join(out) + ")$"


_SIMILAR: Final = {"%": ".*", "_": ".", "(": "(?:", "\\": "\\\\", ".": "\\.", "^": "\\^", "$": "\\$"}
