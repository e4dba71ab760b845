"""The functions and operators of text, including LIKE. Regular expressions are in `regexp`."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from functools import cache, partial
from typing import Final, Literal

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import (
    Builtin,
    Function,
    Implementation,
    Operator,
    SetFunction,
    Types,
    added,
    with_text_cast,
    with_types,
)
from txndb.sql.large_values import CACHED_LENGTH_MAX, PIECE_LENGTH, joined, paced, pause
from txndb.sql.types import icu
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    ANY,
    ANYELEMENT,
    ANYNONARRAY,
    BOOL,
    BPCHAR,
    INT4,
    INT8,
    NAME,
    TEXT,
    TEXT_ARRAY,
)
from txndb.sql.types.text import identifiers, lettercase, patterns, strings
from txndb.sql.types.textio import text_formatter
from txndb.text import regex

CONCATENATION: Final = (
    f"({{0}} + {{1}} if len({{0}}) + len({{1}}) <= {CACHED_LENGTH_MAX} else concatenate({{0}}, {{1}}))"
)


def _outputs(types: Types, ctx: EvalContext, values: tuple[Datum, ...]) -> list[str | None]:
    return [None if v is None else text_formatter(t, ctx)(v) for t, v in zip(types, values, strict=True)]


def _concat_ws(types: Types, ctx: EvalContext, separator: str | None, *values: Datum) -> str | None:
    if separator is None:
        return None
    return strings.join(separator, [text for text in _outputs(types[1:], ctx, values) if text is not None])


def _concat(types: Types, ctx: EvalContext, *values: Datum) -> str:
    return strings.join("", [text for text in _outputs(types, ctx, values) if text is not None])


def _format(types: Types, ctx: EvalContext, template: str | None, *values: Datum) -> str | None:
    return None if template is None else strings.format_sql(template, _outputs(types[1:], ctx, values))


MARKS_MAX: Final = 1000
"""The most consecutive combining marks that `normalize` accepts.

Unicode normalization sorts them in quadratic time, so a longer run could block the event loop.
"""
_MARK: Final = r"[\p{M}\p{Grapheme_Extend}]"
_COMPOSING_LETTERS: Final = re.compile("[\u1160-\u11ff\U00016d40-\U00016d7f]")
"""The letters that may combine with the character before them, although they are no marks."""


@cache
def _many_marks() -> regex.Pattern[str]:
    return regex.compile(rf"(?<!{_MARK}){_MARK}{{{MARKS_MAX + 1}}}")


def _may_combine(character: str) -> bool:
    first = unicodedata.normalize("NFKD", character)[0]
    return unicodedata.category(first)[0] == "M" or _COMPOSING_LETTERS.match(first) is not None


def _normalized_pieces(value: str, form: Literal["NFC", "NFD", "NFKC", "NFKD"]) -> Iterator[str]:
    """Normalize a text in pieces, each of which ends before a character that does not combine with it."""
    start = 0
    while start < len(value):
        ends = range(start + PIECE_LENGTH, start + PIECE_LENGTH + MARKS_MAX + 1)
        end = next((at for at in ends if at >= len(value) or not _may_combine(value[at])), None)
        if end is None or _many_marks().search(value, start, end):
            raise sql_error(
                SqlState.PROGRAM_LIMIT_EXCEEDED,
                f"cannot normalize text with more than {MARKS_MAX} combining marks in a row",
            )
        piece = unicodedata.normalize(form, value[start:end])
        pause(len(piece) // 32)
        yield piece
        start = end


def _normalize(value: str, form: str = "NFC") -> str:
    for known in ("NFC", "NFD", "NFKC", "NFKD"):
        if form.upper() == known:
            if len(value) <= MARKS_MAX or value.isascii():
                return unicodedata.normalize(known, value)
            return joined("", _normalized_pieces(value, known))
    raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid normalization form: {form}")


def _is_assigned(value: str) -> bool:
    return value.isascii() or all(unicodedata.category(character) != "Cn" for character in paced(value))


def _unsigned_digits(form: str, bits: int, value: int) -> str:
    return format(value % (1 << bits), form)


def as_rows(fn: Implementation) -> Implementation:
    """Turn a function that returns a list, or NULL, into one that returns a row for each item."""
    return lambda *values: zip(fn(*values) or ())


def match_operators(*tests: tuple[str, Implementation]) -> Iterator[Operator]:
    """Yield pattern-matching operators, such as `~~` for LIKE, from (symbol, implementation) pairs.

    Compiled expressions call an implementation by its `__name__`, so `types.RUNTIME` must contain it under that name.
    """
    for symbol, test in tests:
        for left in (TEXT, BPCHAR, NAME):
            yield Operator(symbol, (left, TEXT), BOOL, test, source=test.__name__ + "({0}, {1})")


_LENGTH_ALIASES: Final = ("char_length", "character_length")
_formatting = partial(Function, variadic=ANY, strict=False, needs="session")

BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("||", (TEXT, TEXT), TEXT, strings.concatenate, source=CONCATENATION),
    Operator("||", (TEXT, ANYNONARRAY), TEXT, with_text_cast(1, strings.concatenate)),
    Operator("||", (ANYNONARRAY, TEXT), TEXT, with_text_cast(0, strings.concatenate)),
    Operator("^@", (TEXT, TEXT), BOOL, str.startswith, source="{0}.startswith({1})"),
    *match_operators(("~~", patterns.like), ("!~~", patterns.not_like)),
    *match_operators(("~~*", patterns.ilike), ("!~~*", patterns.not_ilike)),
    Function("like", (TEXT, TEXT), BOOL, patterns.like),
    Function("notlike", (TEXT, TEXT), BOOL, patterns.not_like),
    Function("like_escape", (TEXT, TEXT), TEXT, patterns.like_escape),
    Function("textcat", (TEXT, TEXT), TEXT, strings.concatenate),
    Function("texteq", (TEXT, TEXT), BOOL, str.__eq__),
    Function("length", (TEXT,), INT4, len, source="len({0})", aliases=_LENGTH_ALIASES),
    Function("length", (BPCHAR,), INT4, lambda value: len(value.rstrip(" ")), aliases=_LENGTH_ALIASES),
    Function("octet_length", (TEXT,), INT4, strings.octet_length),
    Function("octet_length", (BPCHAR,), INT4, strings.octet_length),
    Function("bit_length", (TEXT,), INT4, lambda value: strings.octet_length(value) * 8),
    Function("lower", (TEXT,), TEXT, lettercase.lower),
    Function("upper", (TEXT,), TEXT, lettercase.upper),
    Function("initcap", (TEXT,), TEXT, lettercase.initcap),
    Function("btrim", (TEXT, TEXT), TEXT, strings.btrim, optional=1),
    Function("ltrim", (TEXT, TEXT), TEXT, strings.ltrim, optional=1),
    Function("rtrim", (TEXT, TEXT), TEXT, strings.rtrim, optional=1),
    Function("lpad", (TEXT, INT4, TEXT), TEXT, strings.lpad, optional=1),
    Function("rpad", (TEXT, INT4, TEXT), TEXT, strings.rpad, optional=1),
    Function("substring", (TEXT, INT4), TEXT, strings.substring_from, aliases=("substr",)),
    Function("substring", (TEXT, INT4, INT4), TEXT, strings.substring, aliases=("substr",)),
    Function("position", (TEXT, TEXT), INT4, strings.strpos, aliases=("strpos",)),
    Function("overlay", (TEXT, TEXT, INT4, INT4), TEXT, strings.overlay, optional=1),
    Function("replace", (TEXT, TEXT, TEXT), TEXT, strings.replace),
    Function("translate", (TEXT, TEXT, TEXT), TEXT, strings.translate),
    Function("left", (TEXT, INT4), TEXT, strings.left),
    Function("right", (TEXT, INT4), TEXT, strings.right),
    Function("repeat", (TEXT, INT4), TEXT, strings.repeat),
    Function("reverse", (TEXT,), TEXT, strings.reverse),
    Function("starts_with", (TEXT, TEXT), BOOL, str.startswith),
    Function("split_part", (TEXT, TEXT, INT4), TEXT, strings.split_part),
    Function("string_to_array", (TEXT,) * 3, TEXT_ARRAY, strings.string_to_array, optional=1, strict=False),
    SetFunction(
        "string_to_table", (TEXT,) * 3, TEXT, as_rows(strings.string_to_array), optional=1, strict=False
    ),
    Function("ascii", (TEXT,), INT4, strings.ascii_code),
    Function("chr", (INT4,), TEXT, strings.character),
    Function("to_hex", (INT4,), TEXT, strings.to_hex4),
    Function("to_hex", (INT8,), TEXT, strings.to_hex8),
    *added(
        17,
        *(Function("to_bin", (t,), TEXT, partial(_unsigned_digits, "b", 8 * t.length)) for t in (INT4, INT8)),
        *(Function("to_oct", (t,), TEXT, partial(_unsigned_digits, "o", 8 * t.length)) for t in (INT4, INT8)),
        Function("unicode_assigned", (TEXT,), BOOL, _is_assigned),
        Function("icu_unicode_version", (), TEXT, icu.unicode_version, volatility="s"),
        Function("unicode_version", (), TEXT, lambda: unicodedata.unidata_version.rpartition(".")[0]),
    ),
    *added(18, Function("casefold", (TEXT,), TEXT, lettercase.casefold)),
    Function("is_normalized", (TEXT, TEXT), BOOL, lambda v, *form: _normalize(v, *form) == v, optional=1),
    Function("normalize", (TEXT, TEXT), TEXT, _normalize, optional=1),
    Function("unistr", (TEXT,), TEXT, identifiers.unistr),
    Function(
        "parse_ident", (TEXT, BOOL), TEXT_ARRAY, identifiers.parse_ident, optional=1, parameters="str strict"
    ),
    Function("quote_ident", (TEXT,), TEXT, strings.quote_ident),
    Function("quote_literal", (TEXT,), TEXT, strings.quote_literal),
    Function("quote_literal", (ANYELEMENT,), TEXT, with_text_cast(0, strings.quote_literal)),
    Function("quote_nullable", (TEXT,), TEXT, strings.quote_nullable, strict=False),
    Function("quote_nullable", (ANYELEMENT,), TEXT, with_text_cast(0, strings.quote_nullable), strict=False),
    _formatting("concat", (), TEXT, with_types(_concat)),
    _formatting("concat_ws", (TEXT,), TEXT, with_types(_concat_ws)),
    _formatting("format", (TEXT,), TEXT, with_types(_format), min_variadic=0),
)
