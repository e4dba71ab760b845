"""The tokenizer: SQL text to tokens by PostgreSQL's lexical rules (manual 4.1 "Lexical Structure").

One regular expression finds the ordinary tokens; nested comments, dollar quotes and escapes are scanned by hand.
`tokenize` serves the parser: it drops white space and comments, and raises errors. `scan` serves the editor: every
character belongs to exactly one token, and nothing is an error (an unfinished string is a token `INCOMPLETE`).

Invariants
 1. `sql[token.start:token.end]` is the token's text; tokens are in order and do not overlap.
 2. `"".join(sql[t.start:t.end] for t in scan(sql)) == sql`.
 3. Unquoted identifiers are folded to lower case in ASCII only and cut at 63 bytes, as PostgreSQL does.

Kinds: a key word's name in upper case · IDENT · STRING · BITSTRING · INTEGER · NUMERIC · PARAM · the operator kinds
EQ CMP PLUS MINUS STAR SLASH PERCENT CARET OP · LPAR RPAR LSQB RSQB COMMA SEMICOLON DOT COLON TYPECAST ARROW ASSIGN ·
EOF; `scan` adds SPACE COMMENT INCOMPLETE INVALID.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from string import hexdigits
from typing import Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.resources import limits
from txndb.sql.bridge import yield_point
from txndb.sql.parse import runs
from txndb.sql.parse.keywords import KEYWORDS
from txndb.sql.types.numeric import decimals, notation
from txndb.text.lexical import (
    CONTINUATION,
    DOLLAR_QUOTE,
    LETTER,
    LETTER_OR_DIGIT,
    LINE_COMMENT,
    NUMBER,
    QUOTED_IDENTIFIER,
    SPACE,
    STRING_PART,
    WORD,
    block_comment_end,
)

IDENTIFIER_BYTES_MAX: Final = 63


class Token(NamedTuple):
    """A token. `value` is the folded word, decoded string, digits or operator. Offsets count characters from 0."""

    kind: str
    value: str
    start: int
    end: int


_MASTER: Final = re.compile(
    rf"""{runs.SOME_SPACES}(?:
      ((?!(?:[eEbBxXnN]|[uU]&)'|[uU]&")  {WORD})       # 1 word
    | ([(),;\[\]])                                     # 2 punctuation
    | ({NUMBER})                                       # 3 number
    | ({runs.SIMPLE_STRING})                           # 4 plain string in one part
    | ({runs.SIMPLE_IDENTIFIER})                       # 5 quoted identifier
    | \$([0-9]++)                                      # 6 parameter
    | (::|:=|:|\.\.|\.)                                # 7 dots and colons
    | ((?:[+*<>=~!@\#%^&|`?]|-(?!-)|/(?!\*)){{1,64}})  # 8 operator, bounded because each sign of a run rescans it
    | (\Z)                                             # 9 end
    | (.)                                              # 10 scanned by hand: other strings, $tag$, comments, errors
    )""",
    re.VERBOSE | re.DOTALL,
)
_LETTER_RE: Final = re.compile(LETTER)
_JUNK_RE: Final = re.compile(LETTER_OR_DIGIT)
_SPACE_RE: Final = re.compile(f"{SPACE}+")
_LINE_COMMENT_RE: Final = re.compile(LINE_COMMENT)
_DOLLAR_RE: Final = re.compile(DOLLAR_QUOTE)
_PUNCTUATION: Final = {
    "(": "LPAR",
    ")": "RPAR",
    ",": "COMMA",
    ";": "SEMICOLON",
    "[": "LSQB",
    "]": "RSQB",
    ".": "DOT",
    ":": "COLON",
    "::": "TYPECAST",
    ":=": "ASSIGN",
    "=>": "ARROW",
}
_OPERATORS: Final = {
    "=": ("EQ", "="),
    "<": ("CMP", "<"),
    ">": ("CMP", ">"),
    "<=": ("CMP", "<="),
    ">=": ("CMP", ">="),
    "<>": ("CMP", "<>"),
    "!=": ("CMP", "<>"),
    "+": ("PLUS", "+"),
    "-": ("MINUS", "-"),
    "*": ("STAR", "*"),
    "/": ("SLASH", "/"),
    "%": ("PERCENT", "%"),
    "^": ("CARET", "^"),
    "=>": ("ARROW", "=>"),
}
_WORDS: Final = {spelling: (word, word.lower()) for word in KEYWORDS for spelling in (word, word.lower())}
_SPECIAL_OPERATOR_CHARS: Final = frozenset("~!@#%^&|`?")
_new = tuple.__new__


def fold(word: str) -> str:
    """Return the name that an unquoted identifier stands for: ASCII letters in lower case, cut to 63 bytes."""
    if word.isascii():
        word = word.lower()
    else:
        word = "".join(c.lower() if c < "\x80" else c for c in word[: IDENTIFIER_BYTES_MAX + 1])
    return truncate_identifier(word)


def truncate_identifier(name: str) -> str:
    """Cut a name at 63 bytes of UTF-8, never inside a character."""
    if len(name) <= 15:  # cannot exceed the limit whatever the characters are
        return name
    encoded = name[: IDENTIFIER_BYTES_MAX + 1].encode("utf-8", "surrogatepass")
    if len(encoded) <= IDENTIFIER_BYTES_MAX:
        return name
    return encoded[:IDENTIFIER_BYTES_MAX].decode("utf-8", "ignore")


def syntax_error(sql: str, token: Token) -> SqlError:
    """PostgreSQL's message for a token the grammar does not allow."""
    if token.kind == "EOF":
        return sql_error(SqlState.SYNTAX_ERROR, "syntax error at end of input", position=token.start + 1)
    return near_error("syntax error", sql, token.start, token.end)


def near_error(what: str, sql: str, start: int, end: int, state: str = SqlState.SYNTAX_ERROR) -> SqlError:
    return sql_error(state, f'{what} at or near "{sql[start:end]}"', position=start + 1)


_PLAIN_TOKENS: Final = re.compile(
    r"""(?:\s*+(?>[\d.]+[eE][+-]\d+|[\w.]++(?![$'&])|\$\d+|[(),;\[\]]|(?:[+*<>=~!@#%^|?:]|-(?!-)|/(?!\*))+"""
    rf"|{STRING_PART}(?!{CONTINUATION})|{QUOTED_IDENTIFIER})){{1000}}"
)
"""A pattern that skips at least 1,000 common tokens in one match, so that `check_length` can count quickly.

It may count adjacent tokens as one, but never one token as two, so the count is a lower bound.
"""
_NO_NEXT_TOKEN: Final = re.compile(r"\s*+(?:-?\Z|--)")


def _too_many_tokens() -> SqlError:
    return sql_error(
        SqlState.PROGRAM_LIMIT_EXCEEDED,
        f"a statement has more than {limits.STATEMENT_TOKENS_MAX} tokens",
        hint="Use COPY, or several statements.",
    )


def check_length(sql: str) -> None:
    """Raise 54000 if `sql` is too long, or if a quick count shows that it has too many tokens.

    This takes a fraction of the time of tokenizing. The count may be too low, so `tokenize` checks the limit again.
    """
    if len(sql) > limits.STATEMENT_BYTES_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"statement is longer than {limits.STATEMENT_BYTES_MAX} bytes"
        )
    if len(sql) < limits.STATEMENT_TOKENS_MAX:
        return
    at = 0
    for _ in range(0, limits.STATEMENT_TOKENS_MAX, 1000):
        piece_end = at + 2 * runs.TURN_CHARS
        found = _PLAIN_TOKENS.match(sql, at, piece_end)
        if found is None:
            return
        if piece_end < len(sql) and _NO_NEXT_TOKEN.match(sql, found.end(), piece_end):
            return  # The last token may go on in the next piece, where it would count again.
        yield_point((found.end() - at) // runs.CHARS_PER_STEP)
        at = found.end()
    raise _too_many_tokens()


def tokenize(sql: str) -> list[Token]:
    """Return the tokens of `sql`, without white space and comments, followed by an EOF token.

    Malformed text raises the same error as in PostgreSQL, usually 42601.
    """
    tokens: list[Token] = []
    add = tokens.append
    turn = limits.STATEMENT_TURN_STEPS
    turn_end = runs.TURN_CHARS
    match = _MASTER.match
    words = _WORDS
    at = 0
    if "\0" in sql:
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE,
            'invalid byte sequence for encoding "UTF8": 0x00',
            position=sql.index("\0") + 1,
        )
    while True:
        if len(tokens) >= turn:
            turn += limits.STATEMENT_TURN_STEPS
            if turn > limits.STATEMENT_TOKENS_MAX:
                raise _too_many_tokens()
            yield_point(limits.STATEMENT_TURN_STEPS)
        found = match(sql, at)
        assert found is not None, "the last alternatives match anything"
        group = found.lastindex
        assert group is not None
        start, end = found.span(group)
        if end >= turn_end:
            turn_end = end + runs.TURN_CHARS
            yield_point(limits.STATEMENT_TURN_STEPS)
        if group == 1:
            text = found[1]
            known = words.get(text)
            if known is None:
                lowered = fold(text)
                known = words.get(lowered) or ("IDENT", lowered)
            add(_new(Token, (known[0], known[1], start, end)))
        elif group == 2:
            text = found[2]
            add(_new(Token, (_PUNCTUATION[text], text, start, end)))
        elif group == 9:
            # PostgreSQL reports the end of the text, white space and all.
            add(Token("EOF", "", len(sql), len(sql)))
            return tokens
        elif group == 4:
            add(_string(sql, start, end))
        elif group == 10 and sql.startswith(("/*", "--"), start):
            end = _skip_comment(sql, start)
        else:
            token = _uncommon_token(sql, group, start, end)
            add(token)
            end = token.end
        at = end


def _skip_comment(sql: str, start: int) -> int:
    end = runs.comment_end(sql, start)
    if end is None:
        raise near_error("unterminated /* comment", sql, start, len(sql))
    return end


def _string(sql: str, start: int, end: int) -> Token:
    return Token("STRING", sql[start + 1 : end - 1].replace("''", "'"), start, end)


def _string_parts(sql: str, start: int, what: str = "quoted string") -> tuple[list[str], int]:
    """Scan a quoted string, and return the undecoded text of its parts and the offset after it.

    A string has several parts if quoted pieces are separated by a line break (PostgreSQL manual, 4.1.2.1).
    """
    body = runs.ESCAPE_STRING_BODY if sql[start] in "eE" else runs.STRING_BODY
    parts = []
    at = sql.index("'", start)
    while end := runs.quoted_end(body, sql, at):
        parts.append(sql[at + 1 : end - 1])
        following = runs.next_string_part(sql, end)
        if following is None:
            return parts, end
        at = following
    raise near_error(f"unterminated {what}", sql, start, len(sql))


def _quoted_identifier(sql: str, start: int) -> tuple[str, int]:
    """Scan a quoted identifier, and return its undecoded text and the offset after it."""
    at = sql.index('"', start)
    end = runs.quoted_end(runs.IDENTIFIER_BODY, sql, at)
    if end is None:
        raise near_error("unterminated quoted identifier", sql, start, len(sql))
    if end == at + 2:
        raise near_error("zero-length delimited identifier", sql, start, end)
    return sql[at + 1 : end - 1], end


def _uncommon_token(sql: str, group: int, start: int, end: int) -> Token:
    """Build a token of a kind that the callers do not handle inline, such as a number or an operator.

    `group` is the group of the `_MASTER` pattern that matched `sql[start:end]`.
    """
    text = sql[start:end]
    if group == 8:
        return _operator(text, start)
    if group == 3:
        return _number(sql, text, start, end)
    if group == 7:
        if text == "..":
            return Token("DOT", ".", start, start + 1)
        return Token(_PUNCTUATION[text], text, start, end)
    if group == 5:
        return Token("IDENT", truncate_identifier(text[1:-1].replace('""', '"')), start, end)
    if group == 6:
        return _parameter(sql, text, start - 1, end)
    return _special_string(sql, start)


def _operator(text: str, start: int) -> Token:
    """Build an operator token from a run of operator characters.

    Trailing + and - are left for the next token, so that `a=-1` means `a = -1`. They stay if the run contains a
    character that standard SQL operators lack, such as `@` (PostgreSQL manual, 4.1.3).
    """
    if len(text) > 1 and text[-1] in "+-" and _SPECIAL_OPERATOR_CHARS.isdisjoint(text):
        text = text.rstrip("+-") or text[0]
        # "=-" yields the part before the signs; "+-" yields only the first sign
    kind, value = _OPERATORS.get(text, ("OP", text))
    return Token(kind, value, start, start + len(text))


def _number(sql: str, text: str, start: int, end: int) -> Token:
    if _LETTER_RE.match(sql, end):  # It goes on in another notation, such as 0x1F or 1_000.
        whole = notation.NUMBER.match(sql, start, start + notation.LENGTH_MAX)
        assert whole is not None
        end = whole.end()
        if _JUNK_RE.match(sql, end):
            raise near_error("trailing junk after numeric literal", sql, start, end + 1)
        text = notation.decimal_text(whole[0])
    if end - start > notation.LENGTH_MAX and decimals.has_too_many_digits(text):
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format", position=start + 1
        )
    if text.isdigit():
        return Token("INTEGER", text, start, end)
    return Token("NUMERIC", text, start, end)


def capped_integer(digits: str) -> int:
    """Return the value of an INTEGER token, or 2**64 if it is larger. `int` refuses a text of thousands of digits."""
    significant = digits.lstrip("0") or "0"
    return int(significant) if len(significant) <= 19 else 2**64


def _parameter(sql: str, digits: str, start: int, end: int) -> Token:
    junk = _LETTER_RE.match(sql, end)
    if junk is not None:
        raise near_error("trailing junk after parameter", sql, start, end + 1)
    if not 1 <= len(digits) <= 9 or not 0 < int(digits) <= 65_535:
        raise sql_error(SqlState.UNDEFINED_PARAMETER, f"there is no parameter ${digits}", position=start + 1)
    return Token("PARAM", digits, start, end)


def _special_string(sql: str, start: int) -> Token:
    """Scan a continued, prefixed or dollar-quoted string, or raise the error for text that is not a token."""
    first = sql[start]
    if sql.startswith(("'", "n'", "N'"), start):
        parts, end = _string_parts(sql, start)
        return Token("STRING", runs.undoubled("".join(parts), "'"), start, end)
    if first == '"':
        name, end = _quoted_identifier(sql, start)
        return Token("IDENT", truncate_identifier(runs.undoubled(name, '"')), start, end)
    if first == "$" and (tag := _DOLLAR_RE.match(sql, start)) is not None:
        close = sql.find(tag[0], tag.end())
        if close < 0:
            raise near_error("unterminated dollar-quoted string", sql, start, len(sql))
        return Token("STRING", sql[tag.end() : close], start, close + len(tag[0]))
    if first in "eE" and sql.startswith("'", start + 1):
        return _escape_string(sql, start)
    if first in "bBxX" and sql.startswith("'", start + 1):
        return _bit_string(sql, start)
    if first in "uU" and sql.startswith("&", start + 1):
        return _unicode_token(sql, start)
    raise near_error("syntax error", sql, start, start + 1)


_SIMPLE_ESCAPES: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_ESCAPE_RE: Final = re.compile(
    r"''|\\(?:([0-7]{1,3})|x([0-9A-Fa-f]{1,2})|u([0-9A-Fa-f]{4})|U([0-9A-Fa-f]{8})|([uU])|(.))", re.DOTALL
)


def _escape_string(sql: str, start: int) -> Token:
    """Scan an escape string, E'…', and decode its backslash escapes (PostgreSQL manual, 4.1.2.2).

    Octal and hexadecimal escapes give single bytes, and the result must be valid UTF-8.
    """
    parts, end = _string_parts(sql, start)
    out = bytearray()
    for part in parts:
        at = 0
        for escape in _ESCAPE_RE.finditer(part):
            out += part[at : escape.start()].encode("utf-8", "surrogatepass")
            out += _unescape(sql, escape, start)
            at = escape.end()
            yield_point()
        yield_point(1 + len(part) // runs.CHARS_PER_STEP)
        out += part[at:].encode("utf-8", "surrogatepass")
    try:
        value = out.decode("utf-8", "surrogatepass")
        yield_point(len(value) // runs.CHARS_PER_STEP)
        value = value.encode("utf-16", "surrogatepass").decode("utf-16")  # joins surrogate pairs
    except UnicodeDecodeError as error:
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE,
            'invalid byte sequence for encoding "UTF8"',
            position=start + 1,
        ) from error
    if "\0" in value:
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE,
            'invalid byte sequence for encoding "UTF8": 0x00',
            position=start + 1,
        )
    return Token("STRING", value, start, end)


def _unescape(sql: str, escape: re.Match[str], start: int) -> bytes:
    octal, hexadecimal, short, long, malformed, plain = escape.groups()
    if octal is not None:
        return bytes([int(octal, 8) & 255])
    if hexadecimal is not None:
        return bytes([int(hexadecimal, 16)])
    if short is not None or long is not None:
        code = int(short or long, 16)
        if not 0 < code <= 0x10FFFF:
            raise near_error("invalid Unicode escape value", sql, start, start + 2)
        return chr(code).encode("utf-8", "surrogatepass")
    if malformed is not None:
        raise sql_error(
            SqlState.INVALID_ESCAPE_SEQUENCE,
            "invalid Unicode escape",
            hint="Unicode escapes must be \\uXXXX or \\UXXXXXXXX.",
            position=start + 1,
        )
    if plain is not None:
        return _SIMPLE_ESCAPES.get(plain, plain).encode("utf-8", "surrogatepass")
    return b"'"


def _bit_string(sql: str, start: int) -> Token:
    """Scan a bit string, B'0101' or X'1f'. The value is binary digits in both cases."""
    is_binary = sql[start] in "bB"
    parts, end = _string_parts(sql, start, f"{'bit' if is_binary else 'hexadecimal'} string literal")
    digits = "".join(parts)
    bits = []
    for at in range(0, len(digits), runs.TURN_CHARS):
        piece = digits[at : at + runs.TURN_CHARS]
        if rest := piece.lstrip("01" if is_binary else hexdigits):
            raise sql_error(
                SqlState.INVALID_TEXT_REPRESENTATION,
                f'"{rest[0]}" is not a valid {"binary" if is_binary else "hexadecimal"} digit',
                position=start + 1,
            )
        bits.append(piece if is_binary else f"{int(piece, 16):0{4 * len(piece)}b}")
        yield_point(len(piece) // runs.CHARS_PER_STEP)
    return Token("BITSTRING", "".join(bits), start, end)


_UNICODE_RE: Final = re.compile(r"\\(?:\\|([0-9A-Fa-f]{4})|\+([0-9A-Fa-f]{6})|)")


def _unicode_token(sql: str, start: int) -> Token:
    """Scan a Unicode string U&'…' or identifier U&"…", and decode its escapes.

    The escape character is always the backslash, because the UESCAPE clause is not supported.
    """
    quote = sql[start + 2 : start + 3]
    if quote == "'":
        parts, end = _string_parts(sql, start)
        text = "".join(parts)
    else:
        text, end = _quoted_identifier(sql, start)

    def decode(escape: re.Match[str]) -> str:
        yield_point()
        if escape[0] == "\\\\":
            return "\\"
        digits = escape[1] or escape[2]
        if digits is None:
            raise sql_error(
                SqlState.SYNTAX_ERROR,
                "invalid Unicode escape",
                hint="Unicode escapes must be \\XXXX or \\+XXXXXX.",
                position=start + 1,
            )
        code = int(digits, 16)
        if not 0 < code <= 0x10FFFF or 0xD800 <= code < 0xE000:
            raise sql_error(SqlState.SYNTAX_ERROR, "invalid Unicode escape value", position=start + 1)
        return chr(code)

    value = _UNICODE_RE.sub(decode, runs.undoubled(text, quote))
    if quote == "'":
        return Token("STRING", value, start, end)
    return Token("IDENT", truncate_identifier(value), start, end)


def scan(sql: str) -> Iterator[Token]:
    """Tokenize every character of `sql` for an editor, including SPACE and COMMENT tokens. This never raises.

    A token that the end of the text cuts off is INCOMPLETE, and text that is not a token is INVALID.
    """
    at = 0
    while at < len(sql):
        token = _scan_one(sql, at)
        yield token
        at = token.end


def _scan_one(sql: str, at: int) -> Token:
    space = _SPACE_RE.match(sql, at)
    if space is not None:
        return Token("SPACE", "", at, space.end())
    comment = _LINE_COMMENT_RE.match(sql, at)
    if comment is not None:
        return Token("COMMENT", "", at, comment.end())
    if sql.startswith("/*", at):
        end = block_comment_end(sql, at)
        return Token("COMMENT", "", at, end) if end else Token("INCOMPLETE", "comment", at, len(sql))
    found = _MASTER.match(sql, at)
    assert found is not None and found.lastindex is not None
    group = found.lastindex
    start, end = found.span(group)
    try:
        if group == 1:
            lowered = fold(found[1])
            return Token(*(_WORDS.get(lowered) or ("IDENT", lowered)), start, end)
        if group == 2:
            return Token(_PUNCTUATION[found[2]], found[2], start, end)
        if group == 4:
            return _string(sql, start, end)
        return _uncommon_token(sql, group, start, end)
    except SqlError as error:
        if error.message.startswith("unterminated"):
            return Token("INCOMPLETE", "string", at, len(sql))
        return Token("INVALID", "", at, max(end, at + 1))


def is_complete(sql: str) -> bool:
    """Whether an interactive reader may send this text: it ends with `;` outside quotes, comments and parentheses,
    or holds nothing at all."""
    depth = 0
    last = ""
    for token in scan(sql):
        if token.kind == "INCOMPLETE":
            return False
        if token.kind in ("SPACE", "COMMENT"):
            continue
        if token.kind in ("LPAR", "LSQB"):
            depth += 1
        elif token.kind in ("RPAR", "RSQB"):
            depth = max(0, depth - 1)
        last = token.kind
    return not last or (last == "SEMICOLON" and depth == 0)


def split_statements(sql: str) -> list[tuple[int, int]]:
    """The [start, end) spans of the statements between semicolons; empty statements are left out."""
    spans: list[tuple[int, int]] = []
    first: Token | None = None
    last: Token | None = None
    for token in tokenize(sql):
        if token.kind in ("SEMICOLON", "EOF"):
            if first is not None and last is not None:
                spans.append((first.start, last.end))
            first = last = None
        else:
            first = first or token
            last = token
    return spans
