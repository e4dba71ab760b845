"""The concurrent-session fuzzer's data types: a `Script` of interleaved statements, and the `History` of its run."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

READ_COMMITTED: Final = "read committed"
REPEATABLE_READ: Final = "repeatable read"
SERIALIZABLE: Final = "serializable"
CLIENTS: Final = ("a", "b", "c")
CONTROL: Final = "control"
"""The name of the fuzzer's own session, which creates the tables, resumes paused statements and runs final checks."""
SERIALIZATION_FAILURE: Final = "40001"
DEADLOCK: Final = "40P01"
LOCK_NOT_AVAILABLE: Final = "55P03"
CONFLICTS: Final = (SERIALIZATION_FAILURE, DEADLOCK, LOCK_NOT_AVAILABLE)
REPLY_DELAY_US: Final = 50_000
"""The longest virtual time, in microseconds, between a transaction's end and its client receiving the reply.

It does not hold for transactions with DDL.
"""


@dataclass(frozen=True)
class Step:
    session: str
    transaction: int
    sql: str
    resumes: int = 0
    """If nonzero, this step resumes a paused statement by releasing the advisory lock with this key.

    The control session takes all these locks before the first step, so a statement pauses by waiting for one.
    """
    violations: str = ""
    """If this step creates a constraint, a query for rows that violate it. It must find none at the end of the run."""

    @property
    def is_ddl(self) -> bool:
        return self.sql.startswith(("ALTER", "CREATE", "DROP", "REINDEX", "TRUNCATE"))

    @property
    def postgres_sql(self) -> str:
        """The statement for the replay, which runs in a transaction block and has no tablespaces."""
        return re.sub(r"TABLESPACE \w+", "TABLESPACE pg_default", self.sql.replace(" CONCURRENTLY", ""))


@dataclass(frozen=True)
class Script:
    isolation: str
    nodes: tuple[int, ...]
    """The node to which each client connects."""
    tables: tuple[str, ...]
    extras: tuple[str, ...]
    """Optional setup statements that add rows, indexes and triggers. Minimizing a failing script may drop them."""
    splits: tuple[str, ...]
    """The statements that split ranges, which only txndb runs."""
    violations: tuple[str, ...]
    """Queries for the rows that violate the tables' constraints."""
    final_queries: tuple[str, ...]
    steps: tuple[Step, ...]
    memory_share_bytes: int = 0
    """The memory of one statement and of one transaction on txndb, or 0 for the defaults."""
    reader_yield_ms: int = 0
    """The value of `txndb.reader_yield_after` on txndb."""
    has_shortcuts: bool = True
    """The value of `txndb.batch_statements`. Without it, the general executor runs the statements by key too."""

    other_levels: tuple[tuple[str, str], ...] = ()
    """The clients that do not run at `isolation`, with their levels. Only snapshot isolation has any."""

    def level_of(self, session: str) -> str:
        return dict(self.other_levels).get(session, self.isolation)

    @property
    def pauses(self) -> list[str]:
        return [f"SELECT pg_advisory_lock({step.resumes})" for step in self.steps if step.resumes]


@dataclass(frozen=True)
class Reply:
    """The answer to a statement. Rows are compared as a multiset."""

    sqlstate: str = ""
    tag: str = ""
    rows: tuple[tuple[int | None, ...], ...] = ()
    message: str = field(default="", compare=False)

    @classmethod
    def of_rows(cls, tag: str, rows: Iterable[Iterable[int | bytes | None]]) -> Reply:
        numbers = [tuple(None if value is None else int(value) for value in row) for row in rows]
        return cls(tag=tag, rows=tuple(sorted(numbers, key=repr)))

    @property
    def violates_constraint(self) -> bool:
        return self.sqlstate.startswith("23")

    def agrees_with(self, other: Reply) -> bool:
        """Return whether two replies are equivalent.

        Any two constraint errors are, because SQL does not specify which of several violations is reported.
        """
        return self == other or (self.violates_constraint and other.violates_constraint)

    def __str__(self) -> str:
        if self.sqlstate:
            return f"{self.sqlstate} {self.message}"
        return " ".join([self.tag, *map(str, self.rows)])


@dataclass(frozen=True)
class Event:
    """A statement that txndb has executed, with its reply and its start and end in virtual time.

    If the statement failed, `end_us` is the time after the client's ROLLBACK.
    """

    step: Step
    reply: Reply
    start_us: int
    end_us: int

    @property
    def skipped_duplicate(self) -> bool:
        return self.step.sql.endswith("DO NOTHING") and self.reply.tag == "INSERT 0 0"

    @property
    def hit_constraint(self) -> bool:
        return self.reply.violates_constraint or self.skipped_duplicate


@dataclass
class History:
    events: list[Event] = field(default_factory=list)
    """The events in the order in which they started."""
    failure: str = ""
    """Describes a failure that is evident without comparing with PostgreSQL, such as a violated constraint,
    or is "".
    """

    def transactions(self) -> list[list[Event]]:
        grouped: dict[int, list[Event]] = {}
        for event in self.events:
            grouped.setdefault(event.step.transaction, []).append(event)
        return list(grouped.values())

    def __str__(self) -> str:
        lines = []
        for event in self.events:
            statement = f"{event.step.session}: {event.step.sql};"
            if any(event.start_us < other.start_us < event.end_us for other in self.events):
                lines.append((event.start_us, f"{statement}  -- waits"))
                lines.append((event.end_us, f"-- {event.step.session} gets {event.reply}"))
            else:
                lines.append((event.start_us, f"{statement}  -- {event.reply}"))
        return "\n".join(line for _, line in sorted(lines))


def is_committed(transaction: list[Event]) -> bool:
    last = transaction[-1].reply
    return not last.sqlstate and last.tag != "ROLLBACK"


def is_migration(transaction: list[Event]) -> bool:
    return any(event.step.is_ddl for event in transaction)
