"""The reasons for which a transaction attempt is aborted, each with its cause.

Leaseholders send a reason as text. Those of the previous release send the same texts, so these must not change.
"""

from __future__ import annotations

from typing import Final

from txndb.exceptions import RetryError
from txndb.exceptions.retry_causes import MESSAGES, RetryCause

_CAUSES: Final[dict[str, RetryCause]] = {}


def _reason(cause: RetryCause, text: str) -> str:
    _CAUSES[text] = cause
    return text


OLDER_TRANSACTION: Final = _reason(RetryCause.WOUNDED, "an older transaction needed its locks")

NEW_MATCHING_ROW: Final = _reason(
    RetryCause.CONCURRENT_UPDATE, "another transaction wrote a row that it would have chosen"
)
SCAN_UNCONFIRMED: Final = _reason(
    RetryCause.CONCURRENT_UPDATE,
    "it could not confirm in time that no other transaction wrote a row that it would have chosen",
)

WRITE_AFTER_YIELD: Final = _reason(
    RetryCause.YIELDED, "it had only read, and yielded its locks to another transaction"
)
YIELD_DURING_READ: Final = _reason(
    RetryCause.YIELDED, "it yielded its locks while one of its reads was still in progress"
)
YIELD_WITHOUT_CLOCK: Final = _reason(
    RetryCause.YIELDED, "it had to yield while its node's clock was not reliable"
)
YIELD_NOT_VALIDATED: Final = _reason(RetryCause.YIELDED, "its reads could not be validated when it yielded")

SCHEMA_CHANGED: Final = _reason(
    RetryCause.SCHEMA_CHANGE, "a schema change affected an object that the transaction uses"
)
CHANGED_DURING_READ: Final = _reason(
    RetryCause.SCHEMA_CHANGE, "a concurrent schema change affected an object while this transaction read it"
)
CHANGED_AFTER_READ: Final = _reason(
    RetryCause.SCHEMA_CHANGE, "a concurrent schema change affected an object that this transaction had read"
)

PAST_VALIDITY: Final = _reason(
    RetryCause.LEASE_EXPIRED, "its catalog lease ended before its commit timestamp"
)
"""The gateway replaces this by the reason for which the lease has ended."""
CATALOG_LEASE_EXPIRED: Final = _reason(RetryCause.LEASE_EXPIRED, "its catalog lease was not renewed in time")
ADVISORY_LEASE_EXPIRED: Final = _reason(
    RetryCause.LEASE_EXPIRED, "the lease of its advisory locks was not renewed in time"
)

LEASE_GIVEN_UP: Final = _reason(RetryCause.NODE_STOPPING, "its node has given up its catalog lease")
STOP_DURING_YIELD: Final = _reason(
    RetryCause.NODE_STOPPING, "its node stopped while it was yielding its locks"
)

NEW_LEADER: Final = _reason(RetryCause.LEADER_CHANGE, "a new leader did not receive its locks")

DROPPED: Final = _reason(
    RetryCause.SILENT_GATEWAY, "a leaseholder took its node for dead, and released its locks"
)
RECOVERED: Final = _reason(RetryCause.SILENT_GATEWAY, "it was aborted by recovery")
PREPARE_GONE: Final = _reason(RetryCause.SILENT_GATEWAY, "its prepare record is gone")
ANCHOR_PREPARE_GONE: Final = _reason(RetryCause.SILENT_GATEWAY, "its prepare record at the anchor is gone")

ABORTED_IN_DOUBT: Final = _reason(
    RetryCause.COMMIT_INTERRUPTED, "it was aborted while its commit was under way"
)
BEING_RESOLVED: Final = _reason(RetryCause.COMMIT_INTERRUPTED, "its outcome is being resolved")

LOCKS_LOST: Final = _reason(RetryCause.LOCKS_LOST, "its locks were lost")
READ_LOCKS_LOST: Final = _reason(RetryCause.LOCKS_LOST, "its read locks were lost")
TOKEN_CHANGED: Final = _reason(RetryCause.LOCKS_LOST, "its locks in one range were lost")
LOCKS_INCOMPLETE: Final = _reason(RetryCause.LOCKS_LOST, "its locks do not cover what it commits")
ENDED: Final = _reason(RetryCause.LOCKS_LOST, "it has ended")

OUTLIVED_RETENTION: Final = _reason(RetryCause.TOO_OLD, "it lasted longer than outcomes are kept")
OUTLIVED_VERSIONS: Final = _reason(RetryCause.TOO_OLD, "it lasted longer than versions are kept")
SNAPSHOT_COLLECTED: Final = _reason(
    RetryCause.TOO_OLD,
    "it yielded its locks, and the row versions of its snapshot have since been garbage-collected",
)

COMMIT_BEGUN: Final = _reason(RetryCause.OTHER, "its commit has begun")
RELEASE_INTERRUPTED: Final = _reason(
    RetryCause.OTHER, "it was interrupted while it released some of its locks"
)


def retry_error(reason: str) -> RetryError:
    """Return the client's error for a reason, which may be followed by a colon and particulars."""
    cause = _CAUSES.get(reason.partition(":")[0], RetryCause.OTHER)
    return RetryError(
        f"could not serialize access: {MESSAGES[cause]}",
        detail=f"Reason: {reason}.",
        hint="Retry the transaction.",
    ).with_cause(cause)
