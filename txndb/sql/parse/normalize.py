"""Statement normalization, which computes the plan cache key by replacing constants with parameters.

A constant that is replaced is said to be *lifted*. `normalize("SELECT a FROM t WHERE b = 7")` returns `SELECT a FROM t
WHERE b = $1` and the constant 7. Statements that differ only in such constants share a plan, so a frequent statement is
parsed only once.

The text is scanned with one regular expression, without parsing. The scan tracks only which clause it is in, and skips
any constant that it is unsure about. Leaving a constant in place is always correct, only slower. The scan's result is
cached too (`_Template`).

Invariants
 1. With the lifted values bound to its parameters, the normalized statement means the same as the original. A constant
    is lifted only where the grammar takes any expression and the binder does not require a constant. These are never
    lifted:
    - constants in ORDER BY and GROUP BY, which may be column positions;
    - constants in the select list or HAVING, if the statement has GROUP BY, DISTINCT or an ORDER BY expression with a
      constant in it, because the binder matches the expressions of those clauses against each other;
    - type modifiers, and strings after a type name (`date '…'`);
    - NULL, TRUE and FALSE;
    - constants in statements other than SELECT, INSERT, UPDATE, DELETE and VALUES, which may begin with WITH.
 2. Lifted constants continue the numbering of the statement's own parameters.
 3. `kind` is the constant's type: int4, int8 or numeric for a number, depending on its size, and unknown for a string.
    It is part of the cache key, because the same text may be planned differently for another type.
 4. If a parameter cannot replace a lifted string, the binder raises `LiteralNeededError`, and the statement is planned
    with its constants in place.
 5. A statement that cannot be tokenized is returned unchanged, and the parser reports the error.

The position of an error found during planning refers to the normalized text. `original_position` maps it back.
"""

from __future__ import annotations

import re
from decimal import Decimal, InvalidOperation
from typing import Final, NamedTuple

import msgspec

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


class Lifted(msgspec.Struct, frozen=True, gc=False):
    """A constant that normalization replaces with a parameter.

    `kind` is its type: int4, int8, numeric, or unknown for a string. `pos` is its 1-based position in the original
    text.
    """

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
        return tuple([literal.kind for literal in self.literals])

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


_ESCAPED_STRING: Final = rf"[eE]'(?>[^'\\]++|\\\\|'')*+'(?!{CONTINUATION})"
"""An escape string as libpq writes it, in which only quotes and backslashes are escaped."""
_TOKEN: Final = re.compile(
    rf"""{SPACES_AND_LINE_COMMENTS}(?:
      ({WORD})(?!'|&['"]|\.[0-9])                           # 1 word that would not merge with a parameter
    | ({STRING_PART}|{_ESCAPED_STRING})                     # 2 string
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
_STARTS: Final = words("select insert update delete values with")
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
"""The clauses in which no constant becomes a parameter, even inside parentheses, and the words that end each."""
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
_NEXT_ITEM: Final = re.compile(r", ?([0-9]{1,9}|'[^']*+')(?=[,)])")
_JOINED_TO_STRING: Final = re.compile(f"{CONTINUATION}|{IN_WORD}")


class _Scan:
    """One pass over a statement's text that collects the constants which can be replaced with parameters.

    `section` is the current clause, and `stack` holds the clause in which each open parenthesis began.
    """

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.command = ""
        self.section = ""
        self.stack: list[str] = []
        self.before = ""
        """The previous token: a keyword, a punctuation mark, or a category such as "operator" or "name".

        It is empty at the start.
        """
        self.compared = False
        self.in_type = False
        self.parameter_max = 0
        self.lifted: list[tuple[bool, Lifted]] = []
        """The constants found so far, each with a flag that says whether replacing it is always safe.

        Those without the flag stay in place if `compared` ends up true. That happens in a statement such as `SELECT a +
        1 … GROUP BY a + 1`, whose expressions must still match each other after normalization.
        """

    def run(self) -> bool:
        """Scan the text, and return whether all of it was understood."""
        at = 0
        count = 0
        while at < len(self.sql) and (found := _TOKEN.match(self.sql, at)):
            at = found.end()
            count += 1
            if not count % limits.STATEMENT_TURN_STEPS:
                if count > limits.STATEMENT_TOKENS_MAX:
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
                at = self._constant(found, group)
                if len(self.lifted) > limits.PARAMETERS_MAX:
                    return False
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
        elif word == "into" and self.command != "insert" and (before != "insert" or self.section):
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

    def _constant(self, found: re.Match[str], group: int) -> int:
        """Lift a constant if that is safe. Return the offset at which the scan continues."""
        start, end = found.span(group)
        before = self.before
        self.before = "constant"
        self.in_type = False
        if self.section in _CLOSED or before not in _BEFORE_CONSTANT:
            position = self.section == "order" and before in ("by", ",")
            if not position and "order" in (self.section, *self.stack):
                self.compared = True
            return end
        if group == 2:
            if _JOINED_TO_STRING.match(self.sql, end):
                return end  # the string continues, or the next word would merge with the parameter: 'a'1, $11
            text = found[2][1:-1] if found[2][0] == "'" else found[2][2:-1].replace("\\\\", "\\")
            literal = Lifted("unknown", text.replace("''", "'") if "''" in text else text, start + 1, end)
        else:
            kind, numeric = _number(found[3])
            if not kind or (before == "limit" and found[3] == "1"):
                return end  # rewrite rules rely on knowing that a subquery has at most one row
            literal = Lifted(kind, numeric, start + 1, end)
        always_safe = self.section in _OPEN_WHEN_COMPARED and _SELECT_LIST.isdisjoint(self.stack)
        self.lifted.append((always_safe, literal))
        # The following items of a list are in the same context, so they need none of these checks.
        while len(self.lifted) % limits.STATEMENT_TURN_STEPS and (item := _NEXT_ITEM.match(self.sql, end)):
            start, end = item.span(1)
            text = item[1]
            if text[0] == "'":
                self.lifted.append((always_safe, Lifted("unknown", text[1:-1], start + 1, end)))
            else:
                self.lifted.append((always_safe, Lifted("int4", int(text), start + 1, end)))
        if not len(self.lifted) % limits.STATEMENT_TURN_STEPS:
            yield_point(limits.STATEMENT_TURN_STEPS)
        return end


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
    """Replace the constants of `sql` with parameters where that is safe, and return the new text with the constants.

    The text is unchanged if it has no such constants, or is not a single SELECT, INSERT, UPDATE, DELETE or VALUES
    statement.
    """
    if len(sql) > TEMPLATE_CHARS_MAX:
        return _normalize(sql)
    pieces = _CONSTANT.split(sql)
    if len(pieces) > 2 * TEMPLATE_CONSTANTS_MAX:
        return _normalize(sql)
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
TEMPLATE_CONSTANTS_MAX: Final = 32
"""A statement with more constants probably has a list, whose length differs the next time."""
TEMPLATES_MAX: Final = 512


def _constants(pieces: list[str]) -> list[Lifted]:
    """Return the type, value and position of each string and number in a statement.

    `pieces` is the result of `_CONSTANT.split`, in which other text and constants alternate.
    """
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
    """The cached normalization of one statement, which lets similar statements skip the scan.

    It applies to a statement that differs only in the values of the constants that were replaced with parameters.
    """

    def __init__(self, example: Normalized, pieces: list[str], constants: list[Lifted]) -> None:
        self._example = example
        self._expected = [
            (one.kind, "") if one in example.literals else ("", text)
            for one, text in zip(constants, pieces[1::2], strict=True)
        ]
        """For each constant, (type, "") if it becomes a parameter, or ("", text) if it stays in place."""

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
    return with_parameters(sql, first, literals)


def with_parameters(sql: str, first: int, literals: list[Lifted]) -> Normalized:
    """Replace these constants of `sql` with parameters, which are numbered from `first`."""
    pieces: list[str] = []
    at = 0
    for index, literal in enumerate(literals, first):
        pieces.append(sql[at : literal.pos - 1])
        pieces.append(f"${index}")
        at = literal.end
    pieces.append(sql[at:])
    return Normalized("".join(pieces), first, tuple(literals))
