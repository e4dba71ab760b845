"""The plan cache's key: a statement's text with its constants lifted out as parameters.

`normalize("SELECT a FROM t WHERE b = 7")` is `SELECT a FROM t WHERE b = $1` and the constant 7: statements that differ
only in such constants share a plan, and a hot one is never parsed twice. The scan is one regular expression over the
text; it knows clauses, not grammar, and skips any constant that it is unsure about. Leaving a constant in place is
always correct, only slower. Statements that differ only in lifted constants are scanned once (`_Template`).

Invariants
 1. The normalised statement means what the statement means, with the values bound: a constant is lifted only where
    the grammar takes any expression and the binder asks for no constant. Never lifted: constants in ORDER BY and
    GROUP BY (positions); in the select list or HAVING of a statement with GROUP BY, DISTINCT or a constant within an
    expression of ORDER BY (expressions are compared); modifiers of types; after a type's name (`date '…'`); NULL, TRUE,
    FALSE; anything outside SELECT, INSERT, UPDATE, DELETE, VALUES.
 2. Lifted constants continue the numbering of the statement's own parameters.
 3. `kind` says what the constant's type is: integer constants are int4, int8 or numeric by their size, strings are
    unknown. It belongs to the key: the same text may plan differently for another type.
 4. The binder refuses a lifted string that one parameter cannot stand for (`LiteralNeededError`), and the statement is
    then planned with its constants in place.
 5. A statement that does not tokenise is returned as it is; the parser reports the error.

Errors found while planning the normalised text have positions in it; `original_position` maps them back.
"""

from __future__ import annotations

import re
from decimal import Decimal, InvalidOperation
from typing import Final, NamedTuple

from txndb import limits
from txndb.lexical import (
    CONTINUATION,
    IN_WORD,
    NUMBER,
    QUOTED_IDENTIFIER,
    SPACES_AND_LINE_COMMENTS,
    STRING_PART,
    WORD,
    block_comment_end,
)
from txndb.sql.bridge import yield_point
from txndb.sql.parse.keywords import words
from txndb.sql.parse.precedence import number
from txndb.sql.parse.tokens import check_length
from txndb.sql.types.numeric.decimals import normalize as normalize_numeric


class Lifted(NamedTuple):
    """A lifted constant. `kind` is int4, int8, numeric or unknown (a string), and `pos` is its 1-based position."""

    kind: str
    value: int | Decimal | str
    pos: int
    end: int
    """The offset after the constant's last character."""


class Normalized(NamedTuple):
    """A normalized statement: parameter `$(first + i)` of `text` stands for `literals[i]`."""

    text: str
    first: int
    literals: tuple[Lifted, ...]

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(literal.kind for literal in self.literals)

    @property
    def values(self) -> tuple[int | Decimal | str, ...]:
        return tuple(literal.value for literal in self.literals)

    def original_position(self, position: int) -> int:
        """Map a position in `text` to the position in the original statement. 0 stays 0."""
        shift = 0
        for index, literal in enumerate(self.literals):
            at = literal.pos + shift
            if position < at or position == 0:
                break
            width = len(str(self.first + index)) + 1
            if position < at + width:
                return literal.pos
            shift += width - (literal.end - literal.pos + 1)
        return position - shift if position else 0


_TOKEN: Final = re.compile(
    rf"""{SPACES_AND_LINE_COMMENTS}(?:
      ({WORD})(?!'|&['"]|\.[0-9])                           # 1 word that would not merge with a parameter
    | ({STRING_PART})                                       # 2 string
    | ({NUMBER})(?!{IN_WORD})                               # 3 number
    | ([(),;\[])                                            # 4 punctuation
    | \$([0-9]+)                                            # 5 parameter
    | ({QUOTED_IDENTIFIER})                                 # 6 quoted identifier
    | (\Z|/\*)                                              # 7 the end, or a block comment
    | (::)                                                  # 8 cast
    | (['"]|{IN_WORD})                                      # 9 what this scan does not follow
    | (.)                                                   # 10 an operator's character, a dot
    )""",
    re.VERBOSE | re.DOTALL,
)
_STARTS: Final = words("select insert update delete values")
_SECTIONS: Final = words(
    """select from where group having order limit offset values set on returning union except intersect for fetch
    window system do conflict"""
)
_CLOSED: Final = {
    "group": words("having order limit offset fetch for union except intersect window"),
    "order": words("limit offset fetch for union except intersect"),
    "window": words("order limit offset fetch for union except intersect"),
    "system": words("where group having order limit offset fetch for union except intersect window"),
    "fetch": words("offset for union except intersect"),
    "for": words("limit offset fetch"),
    "conflict": words("do"),
    "closed": frozenset[str](),
}
"""Clauses in which nothing is lifted, not even inside parentheses, and the words that end each."""
_BEFORE_CONSTANT: Final = words(
    """operator where and or not like ilike between then else when case in select having limit offset by returning
    all values on"""
) | {"(", ",", "["}
_COMPARED: Final = words("group distinct")
_OPEN_WHEN_COMPARED: Final = words("where limit offset values set")
_SELECT_LIST: Final = words("select having returning on")
_TYPE_WORDS: Final = words(
    """time timestamp interval second current_time current_timestamp localtime localtimestamp extract char character
    varying varchar bit numeric decimal dec float"""
)
"""A parenthesis after one of these words holds type modifiers or the field of EXTRACT."""
_KNOWN: Final = _STARTS | _SECTIONS | _BEFORE_CONSTANT | _COMPARED | _TYPE_WORDS | {"as", "into"}
_JOINED_TO_STRING: Final = re.compile(f"{CONTINUATION}|{IN_WORD}")


class _Scan:
    """One pass over a statement. `section` is the current clause; `stack` has the clauses of enclosing parentheses."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.command = ""
        self.section = ""
        self.stack: list[str] = []
        self.before = ""
        """The last token: a word, a mark, "operator", "constant", "name", or "" at the start."""
        self.compared = False
        self.in_type = False
        self.parameter_max = 0
        self.lifted: list[tuple[bool, Lifted]] = []
        """Each constant has a flag that says whether it may be lifted even if the statement compares expressions."""

    def run(self) -> bool:
        """Scan the text, and return whether all of it was understood."""
        at = 0
        count = 0
        while at < len(self.sql) and (found := _TOKEN.match(self.sql, at)):
            at = found.end()
            count += 1
            if not count % limits.STATEMENT_TURN_STEPS:
                if len(self.lifted) > limits.PARAMETERS_MAX or count > limits.STATEMENT_TOKENS_MAX:
                    return False
                yield_point(limits.STATEMENT_TURN_STEPS)
            group = found.lastindex
            if group == 7:
                end = block_comment_end(self.sql, found.start(7)) if found[7] else at
                if end is None:
                    return False
                at = end
                continue
            if self.before == ";" or group == 9:
                return False
            if group == 1:
                word = found[1].lower()
                if word not in _KNOWN and self.before:
                    self.before = "name"
                elif not self._word(word):
                    return False
            elif group == 2 or group == 3:
                self._constant(found, group)
            elif group == 4:
                if not self._punctuation(found[4]):
                    return False
            elif group == 8:
                self.in_type = True
                self.before = "::"
            elif group == 6:
                self.before = "name"
            elif group == 5:
                self.parameter_max = max(self.parameter_max, int(found[5][:6]))
                self.in_type = False
                self.before = "constant"
            elif found[10] == ".":
                self.before = "."
            else:
                self.in_type = False
                self.before = "operator"
        return not self.stack

    def _word(self, word: str) -> bool:
        before = self.before
        if not before:
            if word not in _STARTS:
                return False
            self.command = word
        elif word == "into" and self.command != "insert":
            return False  # SELECT INTO keeps its constants, because it is DDL.
        elif before == ".":
            # a part of a dotted name never starts a clause
            self.before = "name"
            return True
        if word in _SECTIONS and before != "as":
            # the same words inside EXTRACT, TRIM or IS DISTINCT FROM can only prevent lifting, which is safe
            ends = _CLOSED.get(self.section)
            if ends is None or word in ends:
                self.section = word
                self.in_type = False
        if word in _COMPARED and before != "as":
            self.compared = True
        if word == "as":
            self.in_type = True
        self.before = word
        return True

    def _punctuation(self, mark: str) -> bool:
        before = self.before
        self.before = mark
        if mark == "(":
            if len(self.stack) > limits.STATEMENT_DEPTH_MAX:
                return False  # Deeper nesting would be slow, because each constant searches the stack.
            self.stack.append(self.section)
            if (
                self.section in _CLOSED
                or before in _TYPE_WORDS
                or (self.in_type and before not in ("as", "::"))
            ):
                self.section = "closed"
            self.in_type = False
        elif mark == ")":
            if not self.stack:
                return False
            was_closed = self.section == "closed"
            self.section = self.stack.pop()
            # in `numeric(10,2)[3]` the array bounds belong to the type too
            self.in_type = was_closed
        elif mark == "[":
            if self.in_type:
                self.before = "bounds"
        else:
            self.in_type = False
        return True

    def _constant(self, found: re.Match[str], group: int) -> None:
        before = self.before
        self.before = "constant"
        self.in_type = False
        if self.section in _CLOSED or before not in _BEFORE_CONSTANT:
            position = self.section == "order" and before in ("by", ",")
            if not position and "order" in (self.section, *self.stack):
                self.compared = True
            return
        start, end = found.span(group)
        if group == 2:
            if _JOINED_TO_STRING.match(self.sql, end):
                return  # the string continues, or the next word would merge with the parameter: 'a'1, $11
            text = found[2][1:-1]
            literal = Lifted("unknown", text.replace("''", "'") if "''" in text else text, start + 1, end)
        else:
            kind, numeric = _number(found[3])
            if not kind or (before == "limit" and found[3] == "1"):
                return  # rewrite rules rely on knowing that a subquery has at most one row
            literal = Lifted(kind, numeric, start + 1, end)
        always_safe = self.section in _OPEN_WHEN_COMPARED and _SELECT_LIST.isdisjoint(self.stack)
        self.lifted.append((always_safe, literal))


def _number(text: str) -> tuple[str, int | Decimal]:
    if len(text) < 10 and text.isdigit():
        return "int4", int(text)
    try:
        value = Decimal(text)
    except InvalidOperation:  # The parser reports the overflow.
        return "", 0
    if value.adjusted() > 1000 or len(text) > 1000:
        return "", 0
    if not text.isdigit():
        return ("numeric", normalize_numeric(value)) if value.adjusted() > -1000 else ("", 0)
    constant = number(value, 0).value
    if constant in (2**31, 2**63):
        # These numbers are not lifted, because a preceding minus sign gives them a smaller type.
        return "", 0
    if not isinstance(constant, int):
        return "numeric", value
    return ("int4" if constant < 2**31 else "int8"), constant


def normalize(sql: str) -> Normalized:
    """`sql` with its constants lifted; unchanged if there are none or the text is not one plain statement."""
    if len(sql) > TEMPLATE_CHARS_MAX:
        return _normalize(sql)
    pieces = _CONSTANT.split(sql)
    form = tuple(pieces[::2])
    literals = _constants(pieces)
    known = _TEMPLATES.get(form)
    if known is not None and (found := known.filled(pieces, literals)) is not None:
        return found
    found = _normalize(sql)
    if found.literals and set(found.literals) <= set(literals):
        if len(_TEMPLATES) >= TEMPLATES_MAX:
            _TEMPLATES.clear()
        _TEMPLATES[form] = _Template(found, pieces, literals)
    return found


_CONSTANT: Final = re.compile(rf"(?=['0-9])({STRING_PART}|(?<![\w$.])[0-9]+(?:\.[0-9]+)?(?![\w$.]))")
TEMPLATE_CHARS_MAX: Final = 2048
TEMPLATES_MAX: Final = 512


def _constants(pieces: list[str]) -> list[Lifted]:
    """Return the candidate constants of a text that `_CONSTANT` has split into pieces."""
    found = []
    end = 0
    for at in range(1, len(pieces), 2):
        text = pieces[at]
        start = end + len(pieces[at - 1])
        end = start + len(text)
        kind, value = ("unknown", text[1:-1].replace("''", "'")) if text[0] == "'" else _number(text)
        found.append(Lifted(kind, value, start + 1, end))
    return found


class _Template:
    """A statement's scan, which is reused for statements that differ only in the values of their lifted constants."""

    def __init__(self, example: Normalized, pieces: list[str], constants: list[Lifted]) -> None:
        self._example = example
        self._expected = [
            (one.kind, "") if one in example.literals else ("", text)
            for one, text in zip(constants, pieces[1::2], strict=True)
        ]
        """For each constant, its kind if it is lifted, and otherwise its text."""

    def filled(self, pieces: list[str], constants: list[Lifted]) -> Normalized | None:
        lifted = []
        for at, (kind, text) in enumerate(self._expected):
            if not kind:
                if text != pieces[2 * at + 1]:
                    return None
            elif kind == constants[at].kind and not (
                pieces[2 * at + 1] == "1" and "limit" in pieces[2 * at].lower()
            ):
                lifted.append(constants[at])
            else:
                return None
        return Normalized(self._example.text, self._example.first, tuple(lifted))


_TEMPLATES: Final[dict[tuple[str, ...], _Template]] = {}


def _normalize(sql: str) -> Normalized:
    check_length(sql)
    scan = _Scan(sql)
    if not scan.run() or not scan.lifted:
        return Normalized(sql, 1, ())
    if scan.compared:
        literals = [literal for always_safe, literal in scan.lifted if always_safe]
    else:
        literals = [literal for _always_safe, literal in scan.lifted]
    first = scan.parameter_max + 1
    if not literals or first + len(literals) > limits.PARAMETERS_MAX:
        return Normalized(sql, 1, ())
    pieces: list[str] = []
    at = 0
    for index, literal in enumerate(literals, first):
        pieces.append(sql[at : literal.pos - 1])
        pieces.append(f"${index}")
        at = literal.end
    pieces.append(sql[at:])
    return Normalized("".join(pieces), first, tuple(literals))
