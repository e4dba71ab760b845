"""The state of a client's statement between its start in a shortcut and its end."""

from __future__ import annotations

import enum
from collections.abc import Sequence

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql.catalog.leases import Age
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.running.keyed import KeyedExecution
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement
from txndb.sql.session.shortcuts.routing import Route
from txndb.sql.session.undo import StatementMark


class Stage(enum.Enum):
    """How far a statement has come through admission control."""

    NEW = enum.auto()
    """It has had no effect, and may still be refused under overload."""
    BEGUN = enum.auto()
    """It has entered a batch or the admission queue. Its timeout is running, and it needs a turn to continue."""
    ADMITTED = enum.auto()
    """It has had its turn, and continues without waiting for another."""


class Pending(msgspec.Struct, eq=False):
    """A statement that has not ended yet. A caller that gets one back must pass it to `Session.resume`, once."""

    route: Route
    source: Source
    params: Sequence[Datum] = ()
    prepared: PreparedStatement | None = None
    """The prepared statement, if this stands for a Bind and an Execute."""
    max_rows: int = 0
    """The row limit of that Execute. Only the route BATCH allows one."""
    stage: Stage = Stage.NEW
    since_s: float = 0.0
    """The event loop's time when its statement timeout began, or 0 if none has."""
    age: Age | None = None
    """The wound-wait priority that it had in a batch, which its own transaction inherits (rule K3)."""
    mark: StatementMark | None = None
    batched: BatchedStatement | None = None
    """Its execution in a batch, until it leaves the batch."""
    keyed: KeyedExecution | None = None
    """Its execution by key in a transaction block, if that has stopped halfway."""
    error: Exception | None = None
    """The error that `Session.resume` has to raise, because failing a transaction needs a task."""
