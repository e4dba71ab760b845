"""Shows a statement its tables as they were when it began, while it, its functions and its triggers write to them.

A transaction reads its own writes, but a statement must not find the rows that it has just written (the Halloween
problem). Its scans therefore read the write buffer as of a savepoint (rule W1). Constraint checks read through the
transaction itself, and so see every write.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from txndb.sql.executor.context import ExecContext, StatementState
from txndb.sql.executor.read_committed import StatementView
from txndb.sql.executor.table import Row, TableCodec
from txndb.txn.api import LockingView, Txn, UnlockedView
from txndb.txn.coordinator import Transaction


@contextmanager
def hiding_writes(x: ExecContext) -> Iterator[None]:
    """Make the statement's view hide all writes that are made inside the `with` block."""
    view = x.view
    txn: Txn
    reader: LockingView | UnlockedView
    if isinstance(view, Transaction):
        txn = view
        reader = txn.locking_view()
        x.view = reader
    elif isinstance(view, StatementView) and view.snapshot.savepoint is None:
        txn = view.txn
        reader = view.snapshot
    else:  # The view hides them already, or its transaction cannot write.
        yield
        return
    savepoint = txn.savepoint()
    reader.savepoint = savepoint
    try:
        yield
    finally:
        x.view = view
        reader.savepoint = None
        txn.release_savepoint(savepoint)


class WrittenRows:
    """Records what is written while a statement with triggers or functions runs."""

    def __init__(self, x: ExecContext) -> None:
        self._owner = x.work
        self._own_keys = x.new_key_set()
        self.tables: set[int] = set()
        """The ids of the tables that other statements have written to."""

    def note(self, codec: TableCodec, old: list[Row], new: list[Row], writer: StatementState) -> None:
        """Record that `writer` has replaced the rows `old` by the rows `new`."""
        if writer is self._owner:
            self._own_keys.add_all(map(codec.key_of, (*old, *new)))
        else:
            self.tables.add(codec.table.id)

    def is_own(self, key: bytes) -> bool:
        """Whether the statement itself has written the row of that key."""
        return key in self._own_keys
