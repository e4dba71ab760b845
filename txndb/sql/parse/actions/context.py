"""The context that every parser action receives, and the errors that actions raise."""

from __future__ import annotations

from typing import NoReturn

from txndb.errors import FeatureNotSupportedError, SqlError
from txndb.sql.parse import ast
from txndb.sql.parse.tokens import Token, syntax_error, tokenize


class ParseContext:
    """The state of one parse: the text and the look-ahead token."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.lookahead = Token("EOF", "", len(sql), len(sql))
        self.set_operations: list[ast.SetOperation] = []
        """The operands of these nodes are lists until the parse ends, so that a chain grows in linear time."""

    def fail(self, pos: int | None) -> SqlError:
        """Return a syntax error at the token that starts at `pos`, or at the look-ahead if `pos` is None."""
        if pos is None:
            return syntax_error(self.sql, self.lookahead)
        token = next(t for t in tokenize(self.sql) if t.start == pos - 1)
        return syntax_error(self.sql, token)


def unsupported(what: str, pos: int) -> NoReturn:
    raise FeatureNotSupportedError(f"{what} not supported yet", position=pos)


def pairs_of(options: list[ast.StorageParameter] | None) -> tuple[tuple[str, str], ...]:
    """Return the names and values of WITH (…). A name without a value means true."""
    return tuple((option.name, "true" if option.value is None else option.value) for option in options or ())
