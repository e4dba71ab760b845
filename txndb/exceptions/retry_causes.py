"""The causes of serialization failures (40001), which errors name and a metric counts."""

from __future__ import annotations

import enum
from typing import Final


class RetryCause(enum.StrEnum):
    """The values of the label `cause` of `txndb_serialization_failures_total`."""

    WOUNDED = enum.auto()
    CONCURRENT_UPDATE = enum.auto()
    YIELDED = enum.auto()
    SCHEMA_CHANGE = enum.auto()
    LEASE_EXPIRED = enum.auto()
    NODE_STOPPING = enum.auto()
    LEADER_CHANGE = enum.auto()
    SILENT_GATEWAY = enum.auto()
    COMMIT_INTERRUPTED = enum.auto()
    LOCKS_LOST = enum.auto()
    TOO_OLD = enum.auto()
    OTHER = enum.auto()


MESSAGES: Final = {
    RetryCause.WOUNDED: "the transaction lost its locks to an older one",
    RetryCause.CONCURRENT_UPDATE: "another transaction changed rows that this one depends on",
    RetryCause.YIELDED: "the transaction had yielded its locks",
    RetryCause.SCHEMA_CHANGE: "a schema change affected an object that the transaction uses",
    RetryCause.LEASE_EXPIRED: "the transaction outlived a lease of its node",
    RetryCause.NODE_STOPPING: "the transaction's node is stopping",
    RetryCause.LEADER_CHANGE: "the transaction lost its locks when a range changed its leader",
    RetryCause.SILENT_GATEWAY: "the transaction's node did not answer a leaseholder in time",
    RetryCause.COMMIT_INTERRUPTED: "the transaction's commit was interrupted",
    RetryCause.LOCKS_LOST: "the transaction lost its locks for an unknown reason",
    RetryCause.TOO_OLD: "the transaction has run for too long",
    RetryCause.OTHER: "the transaction cannot continue",
}
