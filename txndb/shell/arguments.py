"""Substitutes `:name` variables in statements, and parses the arguments of backslash commands, as psql does."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

from txndb.text.statements import VARIABLE, pieces

_QUOTED: Final = r"""'(?:[^'\\]|\\.|'')*'|"(?:[^"]|"")*\""""
_WORD: Final = re.compile(rf"""(?:{_QUOTED}|[^\s'"])+|(['"])""")
_PART: Final = re.compile(f"::|{VARIABLE}|{_QUOTED}")
_ESCAPES: Final = {"\\n": "\n", "\\t": "\t", "\\r": "\r"}
_TRUTHS: Final = dict.fromkeys(("on", "true", "yes", "1"), True) | dict.fromkeys(
    ("off", "false", "no", "0"), False
)


class CommandError(Exception):
    """A backslash command was used incorrectly."""


def _value(reference: str, variables: Mapping[str, str]) -> str:
    value = variables.get(reference.strip(":'\""))
    if value is None:
        return reference
    quote = reference[-1]
    return quote + value.replace(quote, 2 * quote) + quote if quote in "'\"" else value


def substitute(sql: str, variables: Mapping[str, str]) -> str:
    """Replace :name, :'name' and :"name" by the variables' values, outside quotes and comments."""
    if not variables:
        return sql
    for piece in reversed([piece for piece in pieces(sql) if piece.kind == "variable"]):
        sql = sql[: piece.start] + _value(piece.text, variables) + sql[piece.end :]
    return sql


def words(text: str, variables: Mapping[str, str]) -> list[str]:
    """Split a command's arguments. Single quotes are removed; double quotes stay, because they belong to names."""

    def meaning(part: re.Match[str]) -> str:
        if part[0][0] == "'":
            return re.sub(r"\\.|''", lambda pair: _ESCAPES.get(pair[0], pair[0][1]), part[0][1:-1])
        return _value(part[0], variables) if part[0][0] == ":" else part[0]

    found = list(_WORD.finditer(text))
    if any(word[1] for word in found):
        raise CommandError("unterminated quoted string")
    return [_PART.sub(meaning, word[0]) for word in found]


def unquoted(word: str, quote: str = '"') -> str:
    """Remove the quotes around a word, if it has them."""
    return word[1:-1].replace(2 * quote, quote) if len(word) > 1 and word[0] == word[-1] == quote else word


def switch(argument: str, now: bool) -> bool:
    """Parse an on/off argument. Without one, return the opposite of `now`."""
    if argument and argument.lower() not in _TRUTHS:
        raise CommandError(f"expected on or off, not {argument}")
    return _TRUTHS.get(argument.lower(), not now)


def file_path(argument: str, variables: Mapping[str, str]) -> str:
    """Parse an argument that names a file."""
    if argument.startswith(("'", '"', ":")):
        argument = unquoted(" ".join(words(argument, variables)))
    return os.path.expanduser(argument)


def output_path(argument: str, variables: Mapping[str, str]) -> str:
    """Parse an argument that names the destination of results."""
    if argument.startswith("|"):
        raise CommandError("output to a pipe (|command) is not supported: give a file name")
    return file_path(argument, variables)


def check_variable_name(name: str) -> None:
    if not re.fullmatch(r"\w+", name):
        raise CommandError(f"invalid variable name: {name}")
