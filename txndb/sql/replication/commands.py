"""Parses the commands of a replication connection. See the PostgreSQL 15 documentation, 55.4."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse.tokens import fold, truncate_identifier
from txndb.sql.replication.plugin import Options
from txndb.sql.types.lsn import parse_lsn
from txndb.text.deferred_pattern import DeferredPattern

COMMAND_LENGTH_MAX: Final = 1024 * 1024
_PHYSICAL: Final = ("BASE_BACKUP", "TIMELINE_HISTORY", "READ_REPLICATION_SLOT", "UPLOAD_MANIFEST")
_LOGICAL: Final = (
    "IDENTIFY_SYSTEM",
    "CREATE_REPLICATION_SLOT",
    "ALTER_REPLICATION_SLOT",
    "DROP_REPLICATION_SLOT",
    "START_REPLICATION",
)
_COMMAND: Final = DeferredPattern(rf"\s*({'|'.join(_LOGICAL + _PHYSICAL)})\b", re.IGNORECASE | re.ASCII)
_TOKEN: Final = DeferredPattern(r"""\s*+("(?:[^"]|"")++"|'(?:[^']|'')*+'|[\w$/]+|.|)""", re.DOTALL)
_OLD_OPTIONS: Final = {
    "EXPORT_SNAPSHOT": ("snapshot", "export"),
    "NOEXPORT_SNAPSHOT": ("snapshot", "nothing"),
    "USE_SNAPSHOT": ("snapshot", "use"),
    "TWO_PHASE": ("two_phase", None),
}


class IdentifySystem:
    """The command IDENTIFY_SYSTEM."""


class CreateSlot(NamedTuple):
    name: str
    is_temporary: bool
    plugin: str
    snapshot: str
    """What to do with the slot's snapshot: "export", "use" or "nothing"."""


class DropSlot(NamedTuple):
    name: str
    waits: bool


class StartReplication(NamedTuple):
    name: str
    start_lsn: int
    options: Options


Command = IdentifySystem | CreateSlot | DropSlot | StartReplication


def is_command(text: str) -> bool:
    """Return whether a query is a replication command, as opposed to SQL."""
    return _COMMAND.match(text) is not None


def physical_replication_error() -> FeatureNotSupportedError:
    return FeatureNotSupportedError(
        "physical replication is not supported",
        hint="Use logical replication (replication=database), or BACKUP.",
    )


def failover_error() -> FeatureNotSupportedError:
    return FeatureNotSupportedError(
        'the option "failover" is not supported', hint="Leave it out. Every slot survives the loss of a node."
    )


class CommandParser:
    """Parses one text for which `is_command` is true."""

    def __init__(self, text: str) -> None:
        if len(text) > COMMAND_LENGTH_MAX:
            raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "the replication command is too long")
        self._tokens = (match[1] for match in _TOKEN.finditer(text))
        self._token = next(self._tokens)

    def parse(self) -> Command:
        command: Command
        if self._accept("IDENTIFY_SYSTEM"):
            command = IdentifySystem()
        elif self._accept("CREATE_REPLICATION_SLOT"):
            command = self._create_slot()
        elif self._accept("DROP_REPLICATION_SLOT"):
            command = DropSlot(self._name(), waits=self._accept("WAIT"))
        elif self._accept("START_REPLICATION"):
            command = self._start_replication()
        elif self._accept("ALTER_REPLICATION_SLOT"):
            raise FeatureNotSupportedError("the options failover and two_phase of a slot cannot be changed")
        else:
            raise physical_replication_error()
        self._accept(";")
        self._expect("")
        return command

    def _create_slot(self) -> CreateSlot:
        name = self._name()
        is_temporary = self._accept("TEMPORARY")
        if self._accept("PHYSICAL"):
            raise physical_replication_error()
        self._expect("LOGICAL")
        plugin = self._name()
        given = self._options()
        while self._token.upper() in _OLD_OPTIONS:
            given.append(_OLD_OPTIONS[self._next().upper()])
        options = Options(given)
        options.check_known("CREATE_REPLICATION_SLOT", ("snapshot", "two_phase", "failover"))
        options.refuse_flags("two_phase")
        if options.flag("failover"):
            raise failover_error()
        snapshot = options.values.get("snapshot", "export") or ""
        if snapshot not in ("export", "use", "nothing"):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "SNAPSHOT must be 'export', 'use' or 'nothing'")
        return CreateSlot(name, is_temporary, plugin, snapshot)

    def _start_replication(self) -> StartReplication:
        name = self._name() if self._accept("SLOT") else ""
        if not (name and self._accept("LOGICAL")):
            raise physical_replication_error()
        if "/" not in self._token:
            raise self._syntax_error()
        return StartReplication(name, parse_lsn(self._next()), Options(self._options()))

    def _options(self) -> list[tuple[str, str | None]]:
        options: list[tuple[str, str | None]] = []
        if self._accept("("):
            while not options or self._accept(","):
                options.append((self._name(), self._value()))
            self._expect(")")
        return options

    def _value(self) -> str | None:
        if self._token in (",", ")"):
            return None
        if len(self._token) > 1 and self._token.startswith("'"):
            return self._next()[1:-1].replace("''", "'")
        return self._name()

    def _name(self) -> str:
        if len(self._token) > 1 and self._token.startswith('"'):
            return truncate_identifier(self._next()[1:-1].replace('""', '"'))
        if not re.match(r"\w", self._token):
            raise self._syntax_error()
        return truncate_identifier(fold(self._next()))

    def _next(self) -> str:
        token = self._token
        self._token = next(self._tokens, "")
        return token

    def _accept(self, word: str) -> bool:
        if is_next := self._token.upper() == word:
            self._next()
        return is_next

    def _expect(self, word: str) -> None:
        if not self._accept(word):
            raise self._syntax_error()

    def _syntax_error(self) -> SqlError:
        place = f'at or near "{self._token}"' if self._token else "at end of input"
        return sql_error(SqlState.SYNTAX_ERROR, f"syntax error {place}")
