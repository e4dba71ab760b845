"""A connection's transaction modes: autocommit, the isolation level, READ ONLY and DEFERRABLE.

`isolation_level = None` means autocommit in sqlite3, and the server's default level in psycopg. These rules serve both:
1. An unset level reads as "", so a program that saves and restores the attribute never assigns None by accident.
2. None turns autocommit on, until another level is assigned. But after the program has assigned `autocommit` or one of
   PostgreSQL's levels, None only selects the default level.
3. If None has turned autocommit on, a rollback of writes that are already committed is an error. If it has not, closing
   the connection with uncommitted writes gives a warning.
"""

from __future__ import annotations

import copy
import enum
from typing import Final, TypeAlias

from txndb.client.effects import may_write
from txndb.client.errors import ProgrammingError, warn
from txndb.client.wire import Wire
from txndb.pgwire import frontend
from txndb.text.session_state import STATE_PARAMETER


class IsolationLevel(enum.IntEnum):
    """The isolation levels. Each equals psycopg's member of the same name."""

    READ_UNCOMMITTED = 1
    READ_COMMITTED = 2
    REPEATABLE_READ = 3
    SERIALIZABLE = 4


Level: TypeAlias = IsolationLevel | str | int | None
Switch: TypeAlias = bool | str | None

_SQLITE_LEVELS: Final = {"": ""} | dict.fromkeys(("DEFERRED", "IMMEDIATE", "EXCLUSIVE"), "SERIALIZABLE")
_POSTGRES_LEVELS: Final = ("READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
_NUMBERED_LEVELS: Final = {
    0: "AUTOCOMMIT",
    1: "READ COMMITTED",
    2: "REPEATABLE READ",
    3: "SERIALIZABLE",
    4: "SERIALIZABLE",
}
"""psycopg2's constants. 4 is its weakest level but psycopg 3's strongest, so it gets the one that is safe for both."""


def is_sqlite_level(level: Level) -> bool:
    return isinstance(level, str) and level.upper() in _SQLITE_LEVELS


def _level_name(level: Level) -> str:
    """Return a level as SQL writes it, or "AUTOCOMMIT", or "" for the default."""
    if type(level) is int and level in _NUMBERED_LEVELS:
        return _NUMBERED_LEVELS[level]
    name = (level.name if isinstance(level, enum.Enum) else str(level)).upper().replace("_", " ")
    if level is None or name == "DEFAULT":
        return ""
    if name in _SQLITE_LEVELS:
        return _SQLITE_LEVELS[name]
    if name in _POSTGRES_LEVELS or name == "AUTOCOMMIT":
        return name
    raise ProgrammingError(f"{level!r} is not an isolation level: use one of {', '.join(_POSTGRES_LEVELS)}")


def _parse_switch(name: str, value: Switch) -> bool | None:
    if value is None or str(value).upper() == "DEFAULT":
        return None
    if value not in (True, False):
        raise ProgrammingError(f"{name} must be True, False or None, not {value!r}")
    return bool(value)


class TransactionModes:
    """The modes of a session's next transactions."""

    def __init__(self, *, autocommit: bool) -> None:
        self.autocommit = autocommit
        self.isolation_level: Level = ""
        """The level as the program has written it."""
        self.read_only: bool | None = None
        self.deferrable: bool | None = None
        self.none_means_autocommit = not autocommit
        self.is_guessed = False
        """Whether `autocommit` depends on how rule 2 has read a None."""
        self.begin_message = frontend.query("BEGIN")
        self.settings: dict[str, str] = {}
        """The session parameters that give these modes to statements which the driver sends without BEGIN."""
        self._level_implies_autocommit = False
        self._has_written = False

    def copy(self) -> TransactionModes:
        """Return the same modes for a new session."""
        modes = copy.copy(self)
        modes._has_written = False
        return modes

    def set_autocommit(self, value: bool) -> None:
        if self._level_implies_autocommit:
            self.set_isolation_level("")
        self.autocommit = value
        self.none_means_autocommit = False
        self.is_guessed = False

    def set_isolation_level(self, level: Level) -> None:
        wants_autocommit = _level_name(level) == "AUTOCOMMIT" or (
            level is None and self.none_means_autocommit
        )
        has_own_autocommit = self.autocommit and not self._level_implies_autocommit
        self.autocommit = has_own_autocommit or wants_autocommit
        self._level_implies_autocommit = wants_autocommit and not has_own_autocommit
        self.is_guessed = level is None and not has_own_autocommit
        self._has_written = False
        if level is not None and not is_sqlite_level(level):
            self.none_means_autocommit = False
        self.isolation_level = level
        self._write_sql()

    def set_read_only(self, value: Switch) -> None:
        self.read_only = _parse_switch("read_only", value)
        self._write_sql()

    def set_deferrable(self, value: Switch) -> None:
        self.deferrable = _parse_switch("deferrable", value)
        self._write_sql()

    def _write_sql(self) -> None:
        words = ["BEGIN"]
        settings = {}
        if (level := _level_name(self.isolation_level)) in _POSTGRES_LEVELS:
            words.append(f"ISOLATION LEVEL {level}")
            settings["default_transaction_isolation"] = level.lower()
        if self.read_only is not None:
            words.append("READ ONLY" if self.read_only else "READ WRITE")
            settings["default_transaction_read_only"] = "on" if self.read_only else "off"
        if self.deferrable is not None:
            words.append("DEFERRABLE" if self.deferrable else "NOT DEFERRABLE")
            settings["default_transaction_deferrable"] = "on" if self.deferrable else "off"
        self.begin_message = frontend.query(" ".join(words))
        self.settings = settings

    # rule 3

    def record_request(self, sql: str) -> None:
        """Track whether the program has written since it last ended a transaction."""
        if self.is_guessed and not self._has_written:
            self._has_written = may_write(sql)

    def record_write(self) -> None:
        self._has_written = True

    def record_end(self) -> None:
        self._has_written = False

    def check_rollback(self) -> None:
        """Refuse a rollback outside a transaction if None has caused the program's writes to be committed."""
        if self.is_guessed and self._has_written and self.autocommit:
            self._has_written = False
            raise ProgrammingError(
                "nothing was rolled back: each statement has already been committed, because isolation_level = None "
                "means autocommit, as in sqlite3",
                hint='Assign "" for the default level, or set autocommit = True to confirm.',
            )

    def check_abandoned_transaction(self) -> None:
        """Warn if closing the connection discards writes that the program may believe to be committed."""
        if self.is_guessed and self._has_written and not self.autocommit:
            warn(
                "uncommitted changes were rolled back: on this connection, isolation_level = None has selected the "
                "default level, as in psycopg, so call commit() or set autocommit = True"
            )


class SessionDefaults:
    """Tracks which of `TransactionModes.settings` have been set in one session of the server."""

    def __init__(self) -> None:
        self.applied: dict[str, str] = {}
        self._originals: dict[str, str] = {}
        """The values that the applied parameters had before."""
        self._of_program: set[str] = set()
        """The applied parameters that the program had also changed with SET."""

    def list_replayed(self, settings: dict[str, str]) -> set[str]:
        """Return the `name=value` pairs in the server's report of the session's state that are the driver's own."""
        pairs = (*self.applied.items(), *settings.items())
        return {f"{name}={value}" for name, value in pairs if name in self.applied.keys() - self._of_program}

    def forget_values(self) -> None:
        """Have the parameters set again, because a statement such as RESET ALL may have changed them."""
        self.applied = dict.fromkeys(self.applied, "")

    async def apply(self, wire: Wire, settings: dict[str, str]) -> None:
        """Set the parameters, and give those that are no longer wanted their original values."""
        for name in settings:
            if name not in self._originals:
                if f"{name}=" in wire.parameters.get(STATE_PARAMETER, ""):
                    self._of_program.add(name)
                [answer] = await wire.roundtrip(frontend.query(f"SHOW {name}"))
                self._originals[name] = (answer.rows[0][0] or b"").decode()
        values = self._originals | settings
        self.applied = dict.fromkeys(values, "")  # An interrupt would leave the values unknown.
        await wire.roundtrip(
            frontend.query("; ".join(f"SET {name} = '{value}'" for name, value in values.items()))
        )
        self._originals = {name: self._originals[name] for name in settings}
        self.applied = settings
