"""What every action is given, and the two ways in which one refuses."""

from __future__ import annotations

from typing import NoReturn

from txndb.errors import FeatureNotSupportedError, SqlError
from txndb.sql.parse import ast
from txndb.sql.parse.tokens import Token, syntax_error, tokenize


class Reading:
    """State of one parse: the text, and the token the driver looks at."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.lookahead = Token("EOF", "", len(sql), len(sql))
        self.set_operations: list[ast.SetOperation] = []
        """Their operands are lists until the statement is parsed, so that a chain grows in linear time."""

    def fail(self, pos: int | None) -> SqlError:
        """The syntax error at the token that starts at `pos`; None: at the look-ahead."""
        if pos is None:
            return syntax_error(self.sql, self.lookahead)
        token = next(t for t in tokenize(self.sql) if t.start == pos - 1)
        return syntax_error(self.sql, token)


def unsupported(what: str, pos: int) -> NoReturn:
    raise FeatureNotSupportedError(f"{what} not supported yet", position=pos)
