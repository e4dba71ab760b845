"""A replication slot that lists the changes of one side since the last comparison.

It uses `test_decoding`, which needs no publication. A publication could be edited to hide changes, would make UPDATEs
of tables without a key fail, and would keep a target on txndb from combining the transactions that it applies (X21).
"""

from __future__ import annotations

import re
from collections.abc import Generator
from typing import Final, NamedTuple

from txndb.migrate.database import Database
from txndb.migrate.decoding import Change, parse_change
from txndb.migrate.log_positions import wait_until_readable
from txndb.migrate.slot import Slot
from txndb.sql.types.lsn import format_lsn, parse_lsn

_ESCAPE: Final = re.compile(r"\\(.)")
_ESCAPED: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_START: Final = """SELECT confirmed_flush_lsn::text FROM pg_replication_slots
    WHERE slot_name = %s AND database = current_database() AND wal_status IS DISTINCT FROM 'lost'"""


class Commit(NamedTuple):
    """The end of the transaction that made the preceding changes."""

    position: int


class Journal(Slot):
    def __init__(self, database: Database, name: str) -> None:
        super().__init__(database, name, "test_decoding")

    def start(self) -> int | None:
        """Return the position after which all changes are listed, or None if the slot is missing or invalid."""
        position = self.database.value(_START, self.name)
        return None if position is None else parse_lsn(position)

    def read(self, end: int) -> Generator[Change | Commit, None, None]:
        """Yield the changes up to a position in the order of their commits, and leave them in the journal."""
        wait_until_readable(self.database, end)
        query = f"""SELECT lsn, data
            FROM pg_logical_slot_peek_changes('{self.name}', '{format_lsn(end)}', NULL, 'skip-empty-xacts', '1')
            WHERE starts_with(data, 'table ') OR starts_with(data, 'COMMIT')"""
        for line in self.database.copied_lines(query):
            position, _, data = line.partition("\t")
            if data.startswith("COMMIT"):
                yield Commit(parse_lsn(position))
            else:
                yield parse_change(_ESCAPE.sub(lambda escape: _ESCAPED.get(escape[1], escape[1]), data))

    def forget_up_to(self, position: int) -> None:
        """Advance the slot. PostgreSQL frees its log, and stops reading it again, only at the second call."""
        for _ in range(2):
            self.database.rows(
                "SELECT 1 FROM pg_replication_slot_advance(%s, %s::pg_lsn)", self.name, format_lsn(position)
            )
