"""What a transaction has still to check before it commits, and what SET CONSTRAINTS said of when."""

from __future__ import annotations

from typing import Any, NamedTuple


class PendingCheck(NamedTuple):
    """Rows that a deferred constraint has not been tested for."""

    constraint_id: int
    table_id: int
    """The table that has the constraint."""
    rows: tuple[bytes, ...]
    """Of that table, by primary key: each is tested as it is then, if it is still there."""
    gone: tuple[Any, ...] = ()
    """Of the table it refers to: rows whose keys were deleted or changed, as they were."""
    gone_from: int = 0
    """The id of that table."""
    firing: Any = None
    """Of a constraint trigger: its call (`triggers.Firing`)."""


Mark = tuple[list[PendingCheck], int, bool | None, dict[int, bool]]


class Deferred:
    """Of one transaction."""

    __slots__ = ("of_all", "said", "waiting")

    def __init__(self) -> None:
        self.waiting: list[PendingCheck] = []
        self.of_all: bool | None = None
        """SET CONSTRAINTS ALL: whether they are deferred; None: each as it was made."""
        self.said: dict[int, bool] = {}
        """SET CONSTRAINTS of one constraint, by id."""

    def is_deferred(self, constraint_id: int, deferral: str) -> bool:
        """Whether a constraint is tested at the end of the transaction only."""
        if not deferral:
            return False
        said = self.said.get(constraint_id, self.of_all)
        return deferral == "d" if said is None else said

    def mark(self) -> Mark:
        """As it is now, for a savepoint to go back to. The list is not copied: it only grows, or is replaced."""
        return self.waiting, len(self.waiting), self.of_all, dict(self.said)

    def back_to(self, mark: Mark) -> None:
        """In place, for the statements under way hold this object."""
        self.waiting, count, self.of_all, said = mark
        del self.waiting[count:]
        self.said = dict(said)

    def concerns(self, table_id: int) -> bool:
        """Whether rows of the table were changed that something waits for."""
        return any(table_id == (one.gone_from or one.table_id) for one in self.waiting)
