"""Follows the transaction blocks of a PostgreSQL connection from outside, by the text of its statements.

A client may send statements before the earlier ones are answered, so the server's transaction status comes too late to
say whether a statement is inside a block. `TransactionBlock` predicts that from each statement's first words, and its
owner corrects it with the status once no request is unanswered. The retry filter adopts only the end of a block.

The retry filter (`txndb.tools.retryfilter`) and the tap of the test fixtures (`txndb.testing.tap`) use this module.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from txndb.text.lexical import without_comments


class Command(Enum):
    """What a statement means for its transaction."""

    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    """A rollback of the whole block. ROLLBACK TO SAVEPOINT is `OTHER`."""
    WRITE = auto()
    OTHER = auto()

    @property
    def ends_block(self) -> bool:
        return self in (Command.COMMIT, Command.ROLLBACK)


_BEGINS: Final = re.compile(r"(BEGIN|START)\b")
_COMMITS: Final = re.compile(r"(COMMIT|END)\b")
_ROLLS_BACK: Final = re.compile(r"(ROLLBACK|ABORT)\b(?!.*\bTO\b)", re.DOTALL)
_WRITES: Final = re.compile(r"(WITH\b.*[()]\s*)?(INSERT|UPDATE|DELETE|MERGE|CALL)\b", re.DOTALL)


def _command_of(text: str) -> Command:
    if _BEGINS.match(text):
        return Command.BEGIN
    if _COMMITS.match(text):
        return Command.COMMIT
    if _ROLLS_BACK.match(text):
        return Command.ROLLBACK
    return Command.WRITE if _WRITES.match(text) else Command.OTHER


def commands_in(sql: str) -> Iterator[Command]:
    """Classify each statement of a query string. Comments, quoted text and empty statements are ignored."""
    for part in without_comments(sql, empty_quotes=True).upper().split(";"):
        if text := part.strip():
            yield _command_of(text)


class TransactionBlock:
    """Whether a connection is in a transaction block after the statements that its client has sent."""

    def __init__(self) -> None:
        self.is_open = False
        self.statement_number = 0
        """The latest statement's position in its block. It is 0 for BEGIN, and outside a block."""

    def follow(self, command: Command) -> bool:
        """Note the client's next statement, and return whether it commits. A write outside a block commits itself."""
        commits = command is (Command.COMMIT if self.is_open else Command.WRITE)
        if command is Command.BEGIN:
            self.is_open = True
            self.statement_number = 0
        elif self.is_open:
            self.is_open = not command.ends_block
            self.statement_number += 1
        else:
            self.statement_number = 0
        return commits

    def on_ready(self, status: str) -> None:
        """Adopt the transaction status of a ReadyForQuery message that has answered the client's last request."""
        self.is_open = status != "I"
