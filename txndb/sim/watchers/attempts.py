"""Validates the commit state of every attempt, including those that begin and end between two checks of the node."""

from __future__ import annotations

from txndb.cluster.node import Node
from txndb.errors import InternalError
from txndb.txn.attempt import Attempt


class WatchedNode(Node):
    """A node that validates each attempt when it unregisters it."""

    _violation: InternalError | None = None

    def unregister(self, attempt: Attempt) -> None:
        super().unregister(attempt)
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
