"""`to_char` for numbers, and `to_number`: formatting and parsing by a template such as '9,999.00'.

The patterns are 9 0 . , D G S MI PL SG PR FM TH/th EEEE RN L V and quoted text (see "Template Patterns for Numeric
Formatting" in the PostgreSQL manual). One position before the number is reserved for the sign, unless the template puts
the sign elsewhere. A number that is too wide for the template is shown as # characters.
"""

from __future__ import annotations

import re
from decimal import Context, Decimal
from itertools import takewhile
from math import isfinite
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import text_cache
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.numeric import decimals
from txndb.text.deferred_pattern import DeferredPattern

_PIECE: Final = DeferredPattern(
    r'(?P<escaped>\\")|"(?P<quoted>(?>[^"\\]++|\\.)*+)"?'
    r"|(?P<mark>EEEE|eeee|FM|fm|SG|sg|MI|mi|PL|pl|PR|pr|TH|th|RN|rn|[9.,0DdGgSsLlVvBbCc])"
    r'|(?P<other>[^\\"9.,0DdGgSsLlVvBbCcEeFfMmPpTtRr]++|.)',
    re.DOTALL,
)
_ROMAN: Final = (
    (1000, "M"),
    (900, "CM"),
    (500, "D"),
    (400, "CD"),
    (100, "C"),
    (90, "XC"),
    (50, "L"),
    (40, "XL"),
    (10, "X"),
    (9, "IX"),
    (5, "V"),
    (4, "IV"),
    (1, "I"),
)
_ROMAN_WIDTH: Final = 15
_FLOAT_DIGITS: Final = 15
_REAL_DIGITS: Final = 6


class _Template(NamedTuple):
    pieces: tuple[tuple[str, str], ...]
    before: int
    after: int
    after_zero: int
    shift: int
    first_zero: int
    fill: bool
    marks: frozenset[str]


@text_cache(256)
def _parse(template: str) -> _Template:
    """Cut a template into (kind, text) pieces and count its digit places."""
    pieces: list[tuple[str, str]] = []
    before = after = after_zero = shift = 0
    first_zero = -1
    fill = True
    point = False
    shifted = False
    has_brackets = False
    for found in _PIECE.finditer(template):
        if found.lastgroup != "mark":
            text = found["quoted"] if found["quoted"] is not None else found[0]
            text = '"' if found["escaped"] else text
            pieces.append(("text", re.sub(r"\\(.)", r"\1", text)))
            continue
        mark = found[0] if found[0] == "th" else found[0].upper()
        mark = {"D": ".", "G": ","}.get(mark, mark)
        if mark in "BC":
            continue
        if mark == "FM":
            fill = False
        elif mark in "90":
            if has_brackets:
                raise sql_error(SqlState.SYNTAX_ERROR, f'"{mark}" must be ahead of "PR"')
            if mark == "0" and first_zero < 0 and not point:
                first_zero = before
            after = after + point
            before = before + (not point)
            shift = shift + shifted
            after_zero = after if mark == "0" and point else after_zero
            pieces.append(("digit", "after" if point else "before"))
        elif mark == "V":
            shifted = True
        else:
            if mark == ".":
                if point:
                    raise sql_error(SqlState.SYNTAX_ERROR, "multiple decimal points")
                point = True
            has_brackets |= mark == "PR"
            pieces.append((mark, ""))
    marks = frozenset(kind for kind, _ in pieces)
    return _Template(tuple(pieces), before, after, after_zero, shift, first_zero, fill, marks)


def real_to_char(value: float, template: str) -> str:
    """Implement `to_char(real, template)`."""
    return number_to_char(value, template, _REAL_DIGITS)


def number_to_char(value: Decimal | float | int, template: str, digits: int = _FLOAT_DIGITS) -> str:
    """Implement to_char(number, template). A float shows at most `digits` digits."""
    parsed = _parse(template)
    if isinstance(value, float) and isfinite(value) and "EEEE" in parsed.marks:
        return _with_exponent(f"{value:.{parsed.after}e}", parsed)
    number = _rounded(value, parsed, digits) if isinstance(value, float) else Decimal(value)
    if "RN" in parsed.marks:
        return _roman(number, parsed.fill, "rn" in template)
    if "EEEE" in parsed.marks:
        return _scientific(number, parsed)
    if parsed.shift and not isinstance(value, float):
        number = decimals.multiply(number, _power_of_ten(parsed.shift))
    shown = parsed.after
    if isinstance(value, float) and number.is_finite():
        shown = min(shown, decimals.scale_of(number))
        if not shown and number.adjusted() < parsed.before and not UNCORRECTED.get():
            parsed = parsed._replace(after=0)
    return _positional(number, parsed, shown)


def _rounded(value: float, parsed: _Template, digits: int) -> Decimal:
    """Round a float to the template's decimal places, or to fewer if it would then show more than `digits` digits.

    The exact binary value is rounded, with ties to even. So 2.5 becomes 2, and 1.005, which is stored as 1.00499...,
    becomes 1.00.
    """
    if not isfinite(value) or "EEEE" in parsed.marks:
        return decimals.from_float(value)
    shifted = value * float(f"1e{parsed.shift}")  # infinite where 10.0 ** shift would raise
    places = min(parsed.after, max(0, digits - len(f"{abs(shifted):.0f}")))
    return Decimal(f"{shifted:.{places}f}")


def _power_of_ten(exponent: int) -> Decimal:
    return decimals.normalize(Decimal((0, (1,), exponent)))


def _roman(number: Decimal, fill: bool, lower: bool) -> str:
    # Check the size first, because building an integer of 131,072 digits takes seconds.
    value = int(decimals.round_sql(number)) if number.is_finite() and 0 <= number < 4000 else 0
    if not 1 <= value <= 3999:
        return "#" * _ROMAN_WIDTH
    text = ""
    for size, letters in _ROMAN:
        text = text + letters * (value // size)
        value = value % size
    text = text.lower() if lower else text
    return text.rjust(_ROMAN_WIDTH) if fill else text


def _scientific(number: Decimal, parsed: _Template) -> str:
    if not number.is_finite():
        return " #" + "#" * (parsed.before + parsed.after)
    exponent = number.adjusted() if number else 0
    exact = Context(prec=len(number.as_tuple().digits))
    # 9.99 becomes 10.0, as in PostgreSQL.
    mantissa = decimals.round_to(number.scaleb(-exponent, exact), parsed.after)
    return _with_exponent(f"{mantissa:f}e{exponent:+d}", parsed)


def _with_exponent(text: str, parsed: _Template) -> str:
    mantissa, exponent = text.split("e")
    sign = "" if mantissa.startswith("-") or not parsed.fill else " "
    return f"{sign}{mantissa}e{exponent[0]}{int(exponent[1:]):02d}"


def _digits(number: Decimal, parsed: _Template) -> tuple[str, str]:
    """Return the padded digits before the point, and the digits after it. If they do not fit, all are `#`."""
    if not number.is_finite():
        return "", ""
    rounded = decimals.round_to(number.copy_abs(), parsed.after)
    whole, _, fraction = decimals.format_numeric(rounded).partition(".")
    whole = "" if whole == "0" else whole
    if len(whole) > parsed.before:
        return "#" * parsed.before, "#" * parsed.after
    return whole.rjust(parsed.before), fraction


def _positional(number: Decimal, parsed: _Template, shown: int) -> str:
    """Format a number by a template, with at most `shown` digits after the point."""
    if number.is_finite():
        before, after = _digits(number, parsed)
        after = after[:shown]
    else:
        before = "#" * parsed.before
        after = "#" * parsed.after
        word = "NaN" if number.is_nan() else "Infinity"
        if parsed.before >= len(word):
            before = word.rjust(parsed.before)
            after = ""
    negative = number.is_signed() and any(character not in "0 " for character in before + after)
    if parsed.first_zero >= 0:
        before = before[: parsed.first_zero] + before[parsed.first_zero :].replace(" ", "0")
    elif (
        before
        and not before.strip()
        and (not parsed.after or not (parsed.fill or parsed.after_zero or after.strip("0")))
    ):
        # zero in a template of 9s: one 0 shows in the last place
        before = before[:-1] + "0"
    if not parsed.fill:
        after = after[: parsed.after_zero] + after[parsed.after_zero :].rstrip("0")
    return _Writer(parsed, before, after, negative).write()


class _Writer:
    """Builds the output of `to_char` for a number, by walking the template and filling in digits, separators and the
    sign.
    """

    def __init__(self, parsed: _Template, before: str, after: str, negative: bool) -> None:
        self.parsed = parsed
        self.digits = {"before": iter(before), "after": iter(after)}
        self.all_digits = (before + after).strip()
        self.is_word = self.all_digits.isalpha()
        self.negative = negative
        self.blank = " " if parsed.fill else ""
        self.started = False
        self.out: list[str] = []
        self.trailing_s = "S" in parsed.marks and parsed.pieces[0][0] != "S"

    def write(self) -> str:
        for kind, text in self.parsed.pieces:
            if kind == "digit":
                self._digit(next(self.digits[text], ""))
            elif kind == ".":
                if not self.is_word and self.parsed.after:
                    self._start()
                    self.out.append(".")
            elif kind == ",":
                self.out.append("," if self.started else self.blank)
            else:
                self.out.append(self._decoration(kind, text))
        if "PR" in self.parsed.marks:
            self.out.append(">" if self.negative else self.blank)
        return "".join(self.out)

    def _digit(self, character: str) -> None:
        if character and character != " ":
            self._start()
            self.out.append(character)
        elif character:
            self.out.append(self.blank)

    def _start(self) -> None:
        """Write the sign before the first visible digit or point, unless the template puts it elsewhere. Later calls do
        nothing.
        """
        if self.started:
            return
        self.started = True
        marks = self.parsed.marks
        if "PR" in marks:
            self.out.append("<" if self.negative else self.blank)
        elif "S" in marks:
            if not self.trailing_s:
                self.out.append("-" if self.negative else "+")
        elif not marks & {"MI", "SG"}:
            self.out.append("-" if self.negative else self.blank)

    def _decoration(self, kind: str, text: str) -> str:
        if kind == "text":
            return text
        if kind == "MI":
            return "-" if self.negative else self.blank
        if kind == "PL":
            return self.blank if self.negative else "+"
        if kind == "SG" or (kind == "S" and self.trailing_s):
            return "-" if self.negative else "+"
        if kind in ("TH", "th") and not self.negative and "." not in self.parsed.marks:
            digits = self.all_digits[-2:]
            return "" if "#" in digits else ordinal(int(digits) if digits.isdigit() else 0, kind)
        return self.blank if kind == "L" else ""


def ordinal(number: int, suffix: str) -> str:
    """Return a number's ordinal ending, such as "nd" for 2, in the case of `suffix` ("TH" or "th"), or ""
    without one.
    """
    last = abs(number) % 100
    ending = "th" if 10 < last < 20 else {1: "st", 2: "nd", 3: "rd"}.get(last % 10, "th")
    return {"TH": ending.upper(), "th": ending}.get(suffix, "")


def _from_roman(text: str, parsed: _Template) -> Decimal:
    """Read a Roman numeral in its standard form, which is the one that `to_char` writes."""
    if parsed.marks - {"RN", "text", "digit"}:
        raise sql_error(SqlState.SYNTAX_ERROR, '"RN" is incompatible with other formats')
    before = takewhile(lambda piece: piece[0] == "text", parsed.pieces)
    start = sum(len(literal) for _, literal in before)
    numeral = "".join(takewhile("MDCLXVI".__contains__, text[start:].lstrip()[:_ROMAN_WIDTH].upper()))
    rest = numeral
    value = 0
    for size, letters in _ROMAN:
        while rest.startswith(letters):
            rest = rest.removeprefix(letters)
            value += size
    if _roman(Decimal(value), fill=False, lower=False) != numeral:
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, "invalid Roman numeral")
    return Decimal(value)


def to_number(text: str, template: str) -> Decimal | None:
    """Implement to_number. The template says which characters may be digits, and reading stops where the text ends."""
    if not template:
        return None
    parsed = _parse(template)
    if "RN" in parsed.marks:
        return _from_roman(text, parsed)
    reader = _Reader(text, parsed)
    for kind, literal in parsed.pieces:
        if reader.at >= len(text):
            break
        reader.take(kind, literal)
    digits = "".join(reader.digits)
    if not digits.strip("."):
        raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, 'invalid input syntax for type numeric: " "')
    number = decimals.parse_numeric(digits.removesuffix("."))
    if parsed.shift:
        number = decimals.divide(number, _power_of_ten(parsed.shift))
    return decimals.negate(number) if reader.sign == "-" else number


class _Reader:
    """The state of to_number while it reads a text by a template."""

    def __init__(self, text: str, parsed: _Template) -> None:
        self.text = text
        self.parsed = parsed
        self.at = 0
        self.sign = ""
        self.digits: list[str] = []
        self.point_at: int | None = None
        self.anchored = "S" in parsed.marks
        """Whether the template has the pattern S, which means that a sign may come directly before or after
        the digits.
        """

    def take(self, kind: str, literal: str) -> None:
        """Consume the input for one piece of the template."""
        if kind in ("digit", "."):
            self._digit()
        elif kind == ",":
            self.at += self.text[self.at] == ","
        elif kind in ("SG", "MI", "PL"):
            self._sign({"SG": "+-", "MI": "-", "PL": "+"}[kind])
        elif kind == "text":
            self.at += len(literal)
        elif kind in ("L", "TH", "th"):
            self._skip(2 if kind in ("TH", "th") else 1)

    def _sign(self, signs: str) -> None:
        if self.text[self.at] in signs:
            self.sign = self.text[self.at]
            self.at += 1
        else:
            self._skip(1)

    def _skip(self, count: int) -> None:
        """Skip characters that are not part of the number."""
        while count and self.at < len(self.text) and self.text[self.at] not in "0123456789.,+-":
            self.at = self.at + 1
            count = count - 1

    def _digit(self) -> None:
        """Consume the input for one digit position: a digit, the decimal point, or a character that is ignored."""
        text = self.text
        self.at += text[self.at] == " "
        if self.at < len(text) and not self.digits and not self.sign and text[self.at] in "+-<":
            if text[self.at] != "<" or "PR" in self.parsed.marks:
                self.sign = "+" if text[self.at] == "+" else "-"
                self.at += 1
        if self.at >= len(text):
            return
        character = text[self.at]
        if "0" <= character <= "9":
            if self.point_at is None or len(self.digits) - self.point_at <= self.parsed.after:
                self.digits.append(character)
        elif character == "." and self.point_at is None and "." in self.parsed.marks:
            self.point_at = len(self.digits)
            self.digits.append(".")
        elif character in "+-" and any(mark in self.parsed.marks for mark in ("MI", "PL", "SG")):
            self.sign = self.sign or character
        self.at += 1
        follows = text[self.at : self.at + 1]
        if self.anchored and not self.sign and follows and follows in "+-":
            self.sign = follows
            self.at += 1
