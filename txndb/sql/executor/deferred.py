"""A transaction's deferred constraint checks, and its SET CONSTRAINTS modes."""

from __future__ import annotations

from sys import getsizeof
from typing import Any, NamedTuple

from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.trigger_events import TriggerEvent


class PendingCheck(NamedTuple):
    """A check of a constraint, or a call of a constraint trigger, that has yet to run."""

    constraint_id: int
    table_id: int
    """The table that has the constraint."""
    rows: tuple[bytes, ...]
    """The primary keys of the rows to check. Each row is checked as it is then, if it still exists."""
    gone: tuple[Any, ...] = ()
    """The old versions of referenced rows whose keys were deleted or changed."""
    gone_from: int = 0
    """The id of the referenced table."""
    firing: TriggerEvent | None = None
    """For a constraint trigger: the deferred trigger call."""
    orphans: tuple[Any, ...] = ()
    """Earlier versions of child rows whose parents may be missing. No row may refer to such a parent any more."""

    def size_bytes(self) -> int:
        firing_bytes = 0 if self.firing is None else self.firing.size_bytes()
        return getsizeof(self) + sum(map(rows_bytes, (self.rows, self.gone, self.orphans))) + firing_bytes


Mark = tuple[Spool[PendingCheck], int, bool | None, dict[int, bool]]


class Deferred:
    """The deferred constraint checks that one transaction has yet to run, and its SET CONSTRAINTS modes."""

    __slots__ = ("of_all", "said", "waiting")

    def __init__(self) -> None:
        self.waiting = Spool(PendingCheck.size_bytes)
        self.of_all: bool | None = None
        """Whether SET CONSTRAINTS ALL has deferred the constraints. None means that each has its initial mode."""
        self.said: dict[int, bool] = {}
        """Whether SET CONSTRAINTS has deferred a single constraint, by id."""

    def is_deferred(self, constraint_id: int, deferral: str) -> bool:
        """Whether a constraint is tested at the end of the transaction only."""
        if not deferral:
            return False
        said = self.said.get(constraint_id, self.of_all)
        return deferral == "d" if said is None else said

    def mark(self) -> Mark:
        """Return the current state, for a savepoint. The list is not copied, because it only grows or is replaced."""
        return self.waiting, len(self.waiting), self.of_all, dict(self.said)

    def back_to(self, mark: Mark) -> None:
        """Restore a marked state in place, because running statements hold this object."""
        self.waiting, count, self.of_all, said = mark
        self.waiting.truncate(count)
        self.said = dict(said)

    def concerns(self, table_id: int) -> bool:
        """Return whether a pending check concerns modified rows of the table."""
        return any(table_id == (one.gone_from or one.table_id) for one in self.waiting)
