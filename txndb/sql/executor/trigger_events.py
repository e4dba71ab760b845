"""The trigger calls that a statement has queued."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from txndb.sql.catalog.descriptors import TableDesc, TriggerDesc
from txndb.sql.types.nested.records import Record


class TriggerEvent(NamedTuple):
    """One call of a trigger's function. The lists are the transition tables."""

    trigger: TriggerDesc
    table: TableDesc
    event: str
    new: Record | None = None
    old: Record | None = None
    new_rows: Sequence[Record] = ()
    old_rows: Sequence[Record] = ()
    assigned: tuple[int, ...] = ()
    """The positions of the columns that an UPDATE sets."""


class AfterTriggers:
    """The AFTER triggers that one statement has yet to fire."""

    def __init__(self) -> None:
        self.rows: list[TriggerEvent] = []
        self.statements: dict[tuple[int, str], TriggerEvent] = {}
        self.transitions: dict[tuple[int, str], tuple[list[Record], list[Record]]] = {}
        """The transition tables by table and event. An entry exists once the BEFORE STATEMENT triggers have fired."""
