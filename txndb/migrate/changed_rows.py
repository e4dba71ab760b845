"""Collects the keys that the journals list. They are kept in a temporary file, because there may be very many."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Final

from txndb.migrate.checksums import Selection
from txndb.migrate.decoding import Change
from txndb.migrate.errors import MigrationError
from txndb.migrate.journal import Journal
from txndb.migrate.keys import Key

KEYS_PER_LOOKUP: Final = 500
_ANY_ROW: Final = ""
"""This stands for the key of a change that names none."""
_CREATING: Final = """CREATE TABLE changes (name TEXT, literal TEXT, number INT, is_in_flight INT DEFAULT 0,
    PRIMARY KEY (name, literal)) WITHOUT ROWID"""
_NOTING: Final = """INSERT INTO changes (name, literal, number) VALUES (?, ?, ?)
    ON CONFLICT (name, literal) DO UPDATE SET number = excluded.number"""


class ChangedRows:
    """The changed rows of all tables. A row is *in flight* if a journal will still list it after this comparison."""

    def __init__(self, store: sqlite3.Connection, keys: Mapping[str, Key]) -> None:
        self._store = store
        self.keys = keys
        self._transaction_number = 0
        store.execute(_CREATING)

    def add(self, journal: Journal, end: int, in_flight_after: float = math.inf) -> None:
        """Note a journal's changes up to `end`. Each row keeps the number of the last transaction that changed it."""
        first_in_flight = None
        with closing(journal.read(end)) as entries:
            for entry in entries:
                if isinstance(entry, Change):
                    self._note(entry)
                    continue
                if first_in_flight is None and entry.position > in_flight_after:
                    first_in_flight = self._transaction_number
                self._transaction_number += 1
        if first_in_flight is not None:
            self._store.execute("UPDATE changes SET is_in_flight = 1 WHERE number >= ?", (first_in_flight,))

    def _note(self, change: Change) -> None:
        for table in change.tables:
            key = self.keys.get(table)
            literals = [key.literal(row) or _ANY_ROW for row in change.rows] if key else []
            for literal in literals or [_ANY_ROW]:
                self._store.execute(_NOTING, (table, literal, self._transaction_number))

    def has_unknown_rows(self, table: str, *, in_flight: bool = False) -> bool:
        """Whether a change named no key. With `in_flight`, only such changes count."""
        query = "SELECT 1 FROM changes WHERE name = ? AND literal = ? AND is_in_flight >= ?"
        return self._store.execute(query, (table, _ANY_ROW, in_flight)).fetchone() is not None

    def selection(self, table: str, *, is_whole: bool) -> Selection:
        """Select all rows of a table or its changed ones, but never those in flight."""
        return Selection(is_whole, partial(self._conditions, table, in_flight=is_whole))

    def _conditions(self, table: str, *, in_flight: bool) -> Iterator[str]:
        query = "SELECT literal FROM changes WHERE name = ? AND is_in_flight = ?"
        cursor = self._store.execute(query, (table, in_flight))
        while rows := cursor.fetchmany(KEYS_PER_LOOKUP):
            yield self.keys[table].condition([literal for (literal,) in rows])


@contextmanager
def changed_rows(keys: Mapping[str, Key]) -> Iterator[ChangedRows]:
    try:
        with closing(
            sqlite3.connect("")
        ) as store:  # Without a name, SQLite spills to a file that it deletes.
            yield ChangedRows(store, keys)
    except sqlite3.Error as error:
        raise MigrationError(f"could not keep the changed keys in a temporary file: {error}") from None
