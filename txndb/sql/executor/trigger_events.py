"""The trigger calls that a statement has queued."""

from __future__ import annotations

from collections.abc import Iterable
from sys import getsizeof
from typing import NamedTuple

from txndb.sql.catalog.descriptors import TableDesc, TriggerDesc
from txndb.sql.executor.sizes import value_bytes
from txndb.sql.executor.spool import Spool
from txndb.sql.types.nested.records import Record


class TriggerEvent(NamedTuple):
    """One call of a trigger's function. `new_rows` and `old_rows` are the transition tables."""

    trigger: TriggerDesc
    table: TableDesc
    event: str
    new: Record | None = None
    old: Record | None = None
    new_rows: Iterable[Record] = ()
    old_rows: Iterable[Record] = ()
    assigned: tuple[int, ...] = ()
    """The positions of the columns that an UPDATE sets."""

    def size_bytes(self) -> int:
        return getsizeof(self) + value_bytes(self.new) + value_bytes(self.old)


class AfterTriggers:
    """The AFTER triggers that one statement has yet to fire."""

    def __init__(self) -> None:
        self.rows = Spool(TriggerEvent.size_bytes)
        self.statements: dict[tuple[int, str], TriggerEvent] = {}
        self.transitions: dict[tuple[int, str], tuple[Spool[Record], Spool[Record]]] = {}
        """The transition tables by table and event. An entry exists once the BEFORE STATEMENT triggers have fired."""
