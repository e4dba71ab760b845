"""The SQL functions `parse_ident`, which splits a qualified name, and `unistr`, which decodes Unicode escapes."""

from __future__ import annotations

import re
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import substituted
from txndb.sql.types.whitespace import BLANKS
from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.lexical import QUOTED_IDENTIFIER, WORD

_QUOTED: Final = re.compile(QUOTED_IDENTIFIER)
_PLAIN: Final = DeferredPattern(WORD)
_ESCAPE: Final = re.compile(
    r"\\(?:(\\)|([0-9A-Fa-f]{4})|\+([0-9A-Fa-f]{6})|u([0-9A-Fa-f]{4})|U([0-9A-Fa-f]{8})|)"
)


def parse_ident(text: str, strict: bool = True) -> list[str]:
    """Split a qualified name into its parts. Text after the name is an error only if `strict`."""
    parts: list[str] = []
    at = _after_blanks(text, 0)
    while True:
        quoted = _QUOTED.match(text, at)
        plain = _PLAIN.match(text, at)
        if quoted is not None:
            if quoted[0] == '""':
                detail = "Quoted identifier must not be empty."
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE,
                    f'string is not a valid identifier: "{text}"',
                    detail=detail,
                )
            parts.append(quoted[0][1:-1].replace('""', '"'))
            at = quoted.end()
        elif plain is not None:
            parts.append(plain[0].encode().lower().decode())  # only ASCII is folded
            at = plain.end()
        else:
            detail = "String has unclosed double quotes." if text[at : at + 1] == '"' else ""
            if parts and not detail:
                detail = 'No valid identifier after ".".'
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'string is not a valid identifier: "{text}"', detail=detail
            )
        at = _after_blanks(text, at)
        if text[at : at + 1] != ".":
            break
        at = _after_blanks(text, at + 1)
    if strict and at < len(text):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'string is not a valid identifier: "{text}"')
    return parts


def _after_blanks(text: str, at: int) -> int:
    while at < len(text) and text[at] in BLANKS:
        at += 1
    return at


def unistr(text: str) -> str:
    r"""The text with its escapes \XXXX, \+XXXXXX, \uXXXX and \UXXXXXXXX decoded."""

    def character(found: re.Match[str]) -> str:
        if found[1]:
            return "\\"
        digits = found[2] or found[3] or found[4] or found[5]
        if digits is None:
            hint = r"Unicode escapes must be \XXXX, \+XXXXXX, \uXXXX, or \UXXXXXXXX."
            raise sql_error(SqlState.SYNTAX_ERROR, "invalid Unicode escape", hint=hint)
        code = int(digits, 16)
        if not 0 < code <= 0x10FFFF:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid Unicode code point: {code:04X}")
        return chr(code)

    made = substituted(_ESCAPE, character, text)
    try:  # pairs of surrogates are one character
        return made.encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeDecodeError:
        raise sql_error(SqlState.SYNTAX_ERROR, "invalid Unicode surrogate pair") from None
