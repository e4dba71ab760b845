"""Parses and prints SQL/JSON paths, such as `$.items[*] ? (@.price > $max).name`.

A JSONPATH value is the path's text as PostgreSQL prints it. `parse` returns a tree of tuples, in which the first item
of each tuple is the kind of node.
"""

from __future__ import annotations

import re
from decimal import Decimal
from json.encoder import encode_basestring
from typing import Any, Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import PART_BYTES, Progress, check_length, pause, substituted, text_cache
from txndb.sql.types.json.text import dump
from txndb.sql.types.numeric import decimals, notation
from txndb.sql.types.text import regexes
from txndb.text.deferred_pattern import DeferredPattern

Node = tuple[Any, ...]

PATH_CHARACTERS_MAX: Final = 8 * 1024 * 1024
_DIGITS: Final = notation.DIGITS
_TOKEN: Final = DeferredPattern(
    rf"""\s*(?:
    (?P<string>"(?>[^"\\]++|\\.)*+")
    |(?P<number>(?>(?!0[xXoObB]_)(?:{notation.OTHER_BASE})
      |(?>(?:0|(?!0){_DIGITS})(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(?>[eE][+-]?{_DIGITS})?+)(?!\w))
    |(?P<variable>\$(?:"(?>[^"\\]++|\\.)*+"|\w+))
    |(?P<mark>\*\*|&&|\|\||==|!=|<>|<=|>=|[$@.\[\](){{}},?!*+\-/%<>=])
    |(?P<word>(?!\d)(?:\w++|\\u\{{\w*\}}|\\.)+)
    )""",
    re.VERBOSE | re.DOTALL,
)
_COMPARISONS: Final = ("==", "!=", "<>", "<", "<=", ">", ">=")
_PREDICATES: Final = frozenset(("or", "and", "not", "compare", "exists", "regex", "starts", "unknown"))
_TIME_METHODS: Final = ("time", "time_tz", "timestamp", "timestamp_tz")
DATETIME_METHODS: Final = ("datetime", "date", *_TIME_METHODS)
_METHODS: Final = (
    *("type", "size", "double", "ceiling", "floor", "abs", "keyvalue"),
    *("bigint", "boolean", "decimal", "integer", "number", "string", *DATETIME_METHODS),
)
_DATETIME_CALL: Final = DeferredPattern(rf"\.(?:{'|'.join(DATETIME_METHODS)})\(")
_LITERALS: Final = {"true": True, "false": False, "null": None}


# --- reading


class _Parser:
    """A recursive-descent parser for one path."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.tokens: list[tuple[str, str]] = []
        at = 0
        end = len(text.rstrip())
        self._progress = Progress()
        while at < end:
            self._progress.add(4 * PART_BYTES)
            found = _TOKEN.match(text, at)
            if found is None or found.lastgroup is None:
                self.fail(text[at:].strip()[:1])
            self.tokens.append((found.lastgroup, found[found.lastgroup]))
            at = found.end()
        self.at = 0
        self.filters = self.brackets = 0
        """The nesting depths of filters and subscripts, outside which `@` and `last` are invalid."""

    def fail(self, near: str = "") -> NoReturn:
        if not near and self.at >= len(self.tokens):
            raise sql_error(SqlState.SYNTAX_ERROR, "syntax error at end of jsonpath input")
        near = near or self.tokens[self.at][1]
        raise sql_error(SqlState.SYNTAX_ERROR, f'syntax error at or near "{near}" of jsonpath input')

    @property
    def mark(self) -> str:
        """The current token in lower case if it is punctuation or a word, or "" for any other token and at the end."""
        if self.at >= len(self.tokens):
            return ""
        kind, text = self.tokens[self.at]
        return text.lower() if kind in ("mark", "word") else ""

    def take(self, mark: str) -> bool:
        pause()
        found = self.mark == mark
        self.at += found
        return found

    def need(self, mark: str) -> None:
        if not self.take(mark):
            self.fail()

    def whole(self) -> Node:
        """Parse the whole input, and return its mode ("strict" or "lax") and the tree of its path."""
        strict = self.take("strict")
        if not strict:
            self.take("lax")
        if not self.tokens:
            raise sql_error(
                SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type jsonpath: "{self.text}"'
            )
        found = self.condition()
        if self.at < len(self.tokens):
            self.fail()
        return "strict" if strict else "lax", found

    def condition(self) -> Node:
        left = self.conjunction()
        while self.mark == "||":
            self.predicate(left)
            self.at += 1
            left = ("or", left, self.predicate(self.conjunction()))
        return left

    def predicate(self, node: Node) -> Node:
        """Return the node if it is a predicate, such as a comparison, and raise a syntax error otherwise.

        A path such as `@.active` is not a predicate, even if it leads to a boolean.
        """
        if without_parentheses(node)[0] not in _PREDICATES:
            self.fail()
        return node

    def conjunction(self) -> Node:
        left = self.negation()
        while self.mark == "&&":
            self.predicate(left)
            self.at += 1
            left = ("and", left, self.predicate(self.negation()))
        return left

    def negation(self) -> Node:
        if self.take("!"):
            return "not", self.predicate(self.negation())
        return self.comparison()

    def comparison(self) -> Node:
        if self.take("exists"):
            self.need("(")
            inner = self.condition()
            self.need(")")
            return "exists", inner
        left = self.sum()
        if self.mark in _COMPARISONS:
            operator = self.mark.replace("<>", "!=")
            self.at += 1
            return "compare", operator, left, self.sum()
        if self.take("like_regex"):
            pattern = self.string()
            flags = self.string() if self.take("flag") else ""
            like_regex("", pattern, flags)
            return "regex", left, pattern, "".join(flag for flag in "ismxq" if flag in flags)
        if self.take("starts"):
            self.need("with")
            return "starts", left, self.primary()
        if self.mark == "is" and left[0] in ("parens", "compare", "and", "or", "not"):
            self.at += 1
            self.need("unknown")
            return "unknown", self.predicate(left)
        return left

    def string(self) -> str:
        if self.at >= len(self.tokens) or self.tokens[self.at][0] != "string":
            self.fail()
        self.at += 1
        return _unquoted(self.tokens[self.at - 1][1])

    def sum(self) -> Node:
        left = self.product()
        while self.mark in ("+", "-"):
            self.at += 1
            left = ("arithmetic", self.tokens[self.at - 1][1], left, self.product())
        return left

    def product(self) -> Node:
        left = self.signed()
        while self.mark in ("*", "/", "%"):
            self.at += 1
            left = ("arithmetic", self.tokens[self.at - 1][1], left, self.signed())
        return left

    def signed(self) -> Node:
        if self.mark in ("+", "-"):
            self.at += 1
            sign = self.tokens[self.at - 1][1]
            inner = without_parentheses(self.signed())
            if _is_number(inner):
                return "value", decimals.negate(inner[1]) if sign == "-" else inner[1]
            return "sign", sign, inner
        return self.path()

    def path(self) -> Node:
        start = self.primary()
        steps: list[Node] = []
        while True:
            if self.take("."):
                steps.append(self.member())
            elif self.take("["):
                self.brackets += 1
                steps.append(self.subscripts())
                self.brackets -= 1
            elif self.take("?"):
                self.need("(")
                self.filters += 1
                steps.append(("filter", self.predicate(self.condition())))
                self.filters -= 1
                self.need(")")
            else:
                return ("path", start, tuple(steps)) if steps else start

    def primary(self) -> Node:
        if self.at >= len(self.tokens):
            self.fail()
        kind, text = self.tokens[self.at]
        self.at += 1
        if text == "(" and kind == "mark":
            inner = self.condition()
            self.need(")")
            return "parens", inner
        if text in ("$", "@", "last") and kind != "string":
            if text == "@" and not self.filters:
                raise sql_error(SqlState.SYNTAX_ERROR, "@ is not allowed in root expressions")
            if text == "last" and not self.brackets:
                raise sql_error(SqlState.SYNTAX_ERROR, "LAST is allowed only in array subscripts")
            return (text,)
        if kind == "variable":
            return "variable", _unquoted(text[1:]) if text[1] == '"' else text[1:]
        if kind == "string":
            return "value", _unquoted(text)
        if kind == "number":
            return "value", notation.parse_numeric(text)
        if text in _LITERALS:
            return "value", _LITERALS[text]
        self.at -= 1
        self.fail()

    def member(self) -> Node:
        if self.at >= len(self.tokens):
            self.fail()
        kind, text = self.tokens[self.at]
        self.at += 1
        if kind == "string":
            return "member", _unquoted(text)
        if text == "*":
            return ("members",)
        if text == "**":
            return self.deep()
        if kind != "word":
            self.at -= 1
            self.fail()
        if text in _METHODS and self.take("("):
            arguments = () if self.mark == ")" else self.arguments(text)
            self.need(")")
            return "method", text, arguments
        return "member", _unescaped(text)

    def arguments(self, method: str) -> tuple[str | int, ...]:
        if method == "datetime":
            return (self.string(),)
        if method in _TIME_METHODS:
            return (self.integer(),)
        if method != "decimal":
            self.fail()
        precision = self.signed_integer()
        return (precision, self.signed_integer()) if self.take(",") else (precision,)

    def signed_integer(self) -> int:
        if self.take("-"):
            return -self.integer()
        self.take("+")
        return self.integer()

    def integer(self) -> int:
        digits = notation.plain_input(self.tokens[self.at][1]) if self.at < len(self.tokens) else ""
        if not re.fullmatch("[0-9]+", digits):
            self.fail()
        if len(digits) > 9:
            message = "a precision or a nesting level in a jsonpath can have at most 9 digits"
            raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, message)
        self.at += 1
        return int(digits)

    def deep(self) -> Node:
        if not self.take("{"):
            return "deep", 0, None
        low = self.level()
        high = self.level() if self.take("to") else low
        self.need("}")
        return "deep", low, high

    def level(self) -> int | None:
        return None if self.take("last") else self.integer()

    def subscripts(self) -> Node:
        if self.take("*"):
            self.need("]")
            return ("items",)
        ranges = []
        while True:
            low = self.sum()
            ranges.append((low, self.sum() if self.take("to") else None))
            if not self.take(","):
                self.need("]")
                return "subscripts", tuple(ranges)


def without_parentheses(node: Node) -> Node:
    while node[0] == "parens":
        node = node[1]
    return node


def _is_number(node: Node) -> bool:
    return node[0] == "value" and isinstance(node[1], Decimal)


_ESCAPE: Final = DeferredPattern(
    r"\\(?:x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|u\{([0-9a-fA-F]{1,6})\}|(.))", re.DOTALL
)
_CONTROLS: Final = dict(zip("bfnrtv", "\b\f\n\r\t\v", strict=True))


def _escaped(found: re.Match[str]) -> str:
    if found[4] is not None and found[4] not in "ux":
        return _CONTROLS.get(found[4], found[4])
    code = int(found[1] or found[2] or found[3] or "-1", 16)
    if code == 0:
        raise sql_error(SqlState.UNTRANSLATABLE_CHARACTER, "unsupported Unicode escape sequence")
    if not 0 < code <= 0x10FFFF:
        raise sql_error(
            SqlState.SYNTAX_ERROR, f'invalid escape sequence at or near "{found[0]}" of jsonpath input'
        )
    return chr(code)


def _unescaped(text: str) -> str:
    try:
        return (
            substituted(_ESCAPE.compiled, _escaped, text).encode("utf-16", "surrogatepass").decode("utf-16")
        )
    except UnicodeDecodeError:
        detail = "Unicode surrogates must come in pairs."
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, "invalid input syntax for type jsonpath", detail=detail
        ) from None


def _unquoted(text: str) -> str:
    return _unescaped(text[1:-1])


def like_regex(value: str, pattern: str, flags: str) -> bool:
    """Return whether a text matches a PostgreSQL regular expression under XQuery flags."""
    if flags.strip("ismxq"):
        detail = f'Unrecognized flag character "{flags.strip("ismxq")[0]}" in LIKE_REGEX predicate.'
        raise sql_error(SqlState.SYNTAX_ERROR, "invalid input syntax for type jsonpath", detail=detail)
    if "x" in flags and "q" not in flags:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            'XQuery "x" flag (expanded regular expressions) is not implemented',
        )
    lines = ("pn", "sw")["s" in flags]["m" in flags]
    return (
        regexes.find(value, pattern, "i" * ("i" in flags) + ("q" if "q" in flags else lines), False)
        is not None
    )


@text_cache(512)
def parse(text: str) -> Node:
    """Parse a JSON path, and return its mode ("strict" or "lax") and its syntax tree."""
    check_length(text, PATH_CHARACTERS_MAX, "jsonpath")
    return _Parser(text).whole()


def has_datetime_methods(path: str) -> bool:
    """Whether a JSONPATH value may make dates or times, so that its result may depend on the session's time zone."""
    return _DATETIME_CALL.search(path) is not None


# --- writing


def canonical(text: str) -> str:
    """Convert the text of a path to a JSONPATH value, by parsing it and printing it as PostgreSQL does."""
    mode, tree = parse(text)
    path = ("strict " if mode == "strict" else "") + _text(tree, 0)
    check_length(path, PATH_CHARACTERS_MAX, "jsonpath")
    return path


_LEVELS: Final = {"or": 1, "and": 2, "compare": 4, "+": 5, "-": 5, "*": 6, "/": 6, "%": 6}


def _infix(sign: str, level: int, left: Node, right: Node, outer: int) -> str:
    return _bracketed(f"{_text(left, level)} {sign} {_text(right, level)}", level, outer)


def _bracketed(text: str, level: int, outer: int) -> str:
    return f"({text})" if level <= outer or not outer else text


def _text(node: Node, outer: int) -> str:
    pause()
    match node:
        case ("parens", inner):
            return _text(inner, outer)
        case ("value", value):
            return dump(value)
        case ("variable", name):
            return "$" + encode_basestring(name)
        case ("or" | "and" as word, left, right):
            return _infix("||" if word == "or" else "&&", _LEVELS[word], left, right, outer)
        case ("compare", sign, left, right):
            return _infix(sign, 4, left, right, outer)
        case ("arithmetic", sign, left, right):
            return _infix(sign, _LEVELS[sign], left, right, outer)
        case ("not", inner):
            return f"!({_text(inner, -1)})"
        case ("exists", inner):
            return f"exists ({_text(inner, -1)})"
        case ("unknown", inner):
            return f"({_text(inner, -1)}) is unknown"
        case ("sign", sign, inner):
            return _bracketed(sign + _text(inner, 7), 7, outer)
        case ("regex", left, pattern, flags):
            flag = f" flag {encode_basestring(flags)}" if flags else ""
            return _bracketed(f"{_text(left, 4)} like_regex {encode_basestring(pattern)}{flag}", 4, outer)
        case ("starts", left, right):
            return _infix("starts with", 4, left, right, outer)
        case ("path", start, steps):
            head = _text(start, 7)
            if _is_number(without_parentheses(start)) or without_parentheses(start)[0] in (
                "not",
                "exists",
                "unknown",
            ):
                head = f"({head})"
            return head + "".join(map(_step_text, steps))
    return str(node[0])


def _step_text(step: Node) -> str:
    pause()
    match step:
        case ("member", name):
            return "." + encode_basestring(name)
        case ("members",):
            return ".*"
        case ("items",):
            return "[*]"
        case ("method", name, arguments):
            return f".{name}({','.join(map(dump, arguments))})"
        case ("filter", condition):
            return f"?({_text(condition, -1)})"
        case ("deep", low, high):
            if (low, high) == (0, None):
                return ".**"
            first, last = ("last" if level is None else level for level in (low, high))
            return f".**{{{last if low == high else f'{first} to {last}'}}}"
    ranges = (_text(a, -1) + (f" to {_text(b, -1)}" if b is not None else "") for a, b in step[1])
    return f"[{','.join(ranges)}]"
