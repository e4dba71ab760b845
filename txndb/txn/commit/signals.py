"""The exceptions with which a step of a commit ends its protocol early."""

from __future__ import annotations

from txndb.exceptions import KeyExistsError
from txndb.ranges import api


class AlreadyCommitted(Exception):
    """A prepare found the attempt committed, by a duplicate of its 1PC or by recovery (rule M8)."""

    def __init__(self, outcome: api.Outcome) -> None:
        super().__init__()
        self.outcome = outcome


class LocksNotTaken(Exception):
    """A 1PC or a prepare could not take its locks without waiting, so the commit has to restart."""


def key_exists() -> KeyExistsError:
    """Return the error for a key of `Txn.expect_absent` that has a value."""
    return KeyExistsError("an inserted key already exists")
