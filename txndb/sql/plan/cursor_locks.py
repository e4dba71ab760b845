"""Says how a cursor with a locking clause, such as FOR UPDATE, finds the rows to lock in the rows of its plan."""

from __future__ import annotations

from typing import NamedTuple

from txndb.sql.plan.logical import LockTarget
from txndb.sql.plan.row_sources import RowSource


class CursorTarget(NamedTuple):
    """A table whose rows the cursor locks."""

    target: LockTarget
    key_positions: tuple[int, ...]
    """The hidden result columns that hold `target.key`."""
    source: RowSource
    key_param: int
    """The outer parameter that restricts the plan `Plan.recheck` to one row of the table."""


class CursorLocks(NamedTuple):
    """The locks of a cursor's query. Its rows have `width` columns, and then the hidden ones that are named here."""

    width: int
    targets: tuple[CursorTarget, ...]
    may_repeat: bool
    """Whether several result rows may come from the same locked rows."""
    is_at_fetch: bool = False
    """Whether the plan only chooses rows, which the cursor locks as it fetches them. Otherwise the plan locks them."""
    margin_param: int | None = None
    """This is set if the cursor applies LIMIT and OFFSET itself, whose values then are the last two columns.

    The plan returns as many rows as those need, and as many more as this outer parameter says.
    """
