"""The interface between the function of a statement by key and the transaction or batch that calls it."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, Protocol, TypeVar

import msgspec

from txndb.sql.catalog.descriptors import ForeignKeyDesc, TableDesc
from txndb.sql.executor.codegen import Batch, Row, Rows
from txndb.sql.executor.context import Bindings
from txndb.sql.executor.deferred import PendingCheck
from txndb.sql.executor.scans.scan_spec import Program
from txndb.sql.executor.writes.absent_keys import KeysByRow
from txndb.txn.api import Lock, ScanOptions, Span
from txndb.txn.upgrades import UpgradeHistory

STARTS_MAX: Final = 6
"""The general executor takes over from a function that has started this often, because its rows keep changing."""

T = TypeVar("T")
Steps = Generator[Any, Any, T]
"""Work that may pause for stored values. Only its `KeyAccess` knows what is yielded and sent."""
Values = list[bytes | None]


class NeedsExecutorError(Exception):
    """The statement is unusual, so the general executor has to run it."""


class IndexInfo(msgspec.Struct, frozen=True, eq=False):
    """An index that a statement reads by key."""

    table: TableDesc
    cached_span: Span | None
    """For a reference table: the span under which the node's cache has the index (rule N9)."""
    is_primary: bool
    upgrades: UpgradeHistory | None = None
    """Predicts whether a row that is read by its primary key will be written too."""


class LockedRow(msgspec.Struct, frozen=True, eq=False):
    """How a statement chooses and locks one row."""

    lock: Lock
    decode: Callable[[bytes], Row]
    keep: Batch | None
    program: Program | None = None
    """The filter `keep` in the form that a leaseholder evaluates, if it has one."""
    upgrades: UpgradeHistory | None = None

    def rows_of(self, bindings: Bindings, value: bytes | None) -> Rows:
        """Return the row of a stored value, or none if it is absent or fails the filter."""
        if value is None:
            return []
        rows = [self.decode(value)]
        return rows if self.keep is None else self.keep(rows, bindings.params, bindings.env)


Parents = Sequence[tuple[IndexInfo, bytes]]
"""Keys that foreign keys refer to, each with its index."""


class KeyAccess(Bindings, Protocol):
    """One execution's view of the data, which includes the earlier writes of its transaction.

    Each method that reads may pause, or raise `NeedsExecutorError`. Keys must be distinct.
    """

    new_rows: Rows | None
    """The rows of an INSERT, which are computed only once, because they may have random keys or draw from sequences."""

    def read(self, keys: list[bytes], index: IndexInfo, *, is_only_read: bool = False) -> Steps[Values]:
        """Read keys as a query without a locking clause does at the statement's isolation level.

        `is_only_read` promises that the statement reads and locks nothing else, so that it need not keep a snapshot.
        """

    def scan(self, span: Span, options: ScanOptions) -> Steps[list[bytes]]:
        """Like `read`, for the first values of a span. Only a plan that cannot be batched calls this."""

    def lock_row(self, key: bytes, row: LockedRow) -> Steps[Rows]:
        """Lock a row, and return it if it exists and passes the filter. READ COMMITTED locks it only then."""

    def claim(self, keys: list[bytes], parents: Parents = ()) -> Steps[Values]:
        """Lock keys exclusively and read them. Also make sure that `parents` exist, and stay until the commit."""

    def claim_if_absent(self, keys: list[bytes], by_row: Callable[[], KeysByRow]) -> Steps[Values]:
        """Like `claim`, for ON CONFLICT DO NOTHING. At READ COMMITTED, it acts as `lock_absent_keys` does."""

    def mark_locks(self) -> None:
        """Note that the locks from now on must not be held while the statement waits for another."""

    def is_deferred(self, foreign_key: ForeignKeyDesc) -> bool:
        """Whether a deferrable foreign key is checked only at the commit."""


class Outcome(msgspec.Struct):
    """What a statement returns, and what its transaction has to do for it."""

    count: int
    rows: Rows
    writes: dict[bytes, bytes | None] = {}
    changes: Sequence[tuple[Rows, Rows]] = ()
    """The old and new rows of each change. The old ones are empty for an insert, and the new ones for a delete."""
    deferred_checks: Sequence[PendingCheck] = ()


RowsFunction = Callable[[KeyAccess], Steps[Rows]]
StatementFunction = Callable[[KeyAccess], Steps[Outcome]]


class UnsupportedPlanError(Exception):
    """Raised while compiling, if a plan has no function by key."""
