"""Checks the invariants of each transaction attempt (one try of a transaction) when it ends.

The simulator's periodic checks of a node would miss attempts that begin and end between two of them.
"""

from __future__ import annotations

from txndb.cluster.node import Node
from txndb.exceptions import InternalError
from txndb.sim.watchers.locks import LockWatch
from txndb.txn.attempt import Attempt


class WatchedNode(Node):
    """A node that checks each finished transaction attempt's invariants, and reports a violation in `validate`."""

    _violation: InternalError | None = None
    lock_watch: LockWatch | None = None

    def register(self, attempt: Attempt) -> None:
        super().register(attempt)
        if self.lock_watch is not None:
            self.lock_watch.register(attempt)

    def unregister(self, attempt: Attempt) -> None:
        super().unregister(attempt)
        if self.lock_watch is not None and (attempt.state.has_ended or attempt.yielding.read_ts):
            self.lock_watch.forget(attempt)
        try:
            attempt.validate()
        except InternalError as violation:
            self._violation = (
                violation  # If it were raised here, a workload might take it for a failed statement.
            )

    def validate(self) -> None:
        if self._violation is not None:
            raise self._violation
        super().validate()
