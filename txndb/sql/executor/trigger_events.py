"""The trigger calls that a statement has queued, and the transition tables that they share."""

from __future__ import annotations

from sys import getsizeof
from typing import NamedTuple

from txndb.sql.catalog.descriptors import TableDesc, TriggerDesc
from txndb.sql.executor.spill.pickling import spilled_by_reference
from txndb.sql.executor.spill.sizes import value_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.types.nested.records import Record


@spilled_by_reference
class TransitionCapture:
    """The changes of one kind to one table that count as a single statement for the table's triggers.

    Foreign key actions join the statement that caused them, until a trigger has read the transition tables. A later
    action then begins a new capture, and fires the BEFORE STATEMENT triggers again.
    """

    def __init__(self) -> None:
        self.new_rows: Spool[Record] = Spool(value_bytes)
        self.old_rows: Spool[Record] = Spool(value_bytes)
        self.is_closed = False
        """Whether a trigger with a transition table has fired."""
        self.last_positions: dict[int, int] = {}
        """For each AFTER STATEMENT trigger, by id, the position in the queue of its last call. Only that one fires."""


class TriggerEvent(NamedTuple):
    """One call of a trigger's function."""

    trigger: TriggerDesc
    table: TableDesc
    event: str
    new: Record | None = None
    old: Record | None = None
    capture: TransitionCapture | None = None
    assigned: tuple[int, ...] = ()
    """The positions of the columns that an UPDATE sets."""
    position: int = 0
    """For an AFTER STATEMENT trigger, the call's position in the queue."""
    role_id: int = 0
    """The role that was active when the event occurred."""

    def size_bytes(self) -> int:
        return getsizeof(self) + value_bytes(self.new) + value_bytes(self.old)


class TriggerState:
    """The state that the triggers of one statement and of its foreign key actions share."""

    def __init__(self) -> None:
        self.captures: dict[tuple[int, str], TransitionCapture] = {}
        """The newest capture by table and event. It exists once the BEFORE STATEMENT triggers have fired."""
