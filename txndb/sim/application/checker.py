"""Finds the errors and pauses that an application without retries should not have seen.

An excuse needs both an error that names a certain cause, and a matching fault during the transaction. A fault therefore
never excuses a deadlock, or an abort by a schema change on a healthy node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from txndb.cluster.catalogleases.acquirer import GRACE_US
from txndb.exceptions.retry_causes import MESSAGES, RetryCause
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.application.conditions import Condition, Conditions
from txndb.sim.application.transaction import Record

PAUSE_S_MAX: Final = 10.0
"""The longest time for a client's statement. It may queue behind two migrations, each behind a long transaction."""
MIGRATION_S_MAX: Final = 25.0
"""The longest time for a migration's statement, which may have to request its metadata lock several times."""
_LEASE_S: Final = 12.0
"""A fault can delay statements for this long after its repair, while a catalog lease is waited out."""
_RECOVERY_S: Final = 3.0
"""Elections and reconnections can follow a fault's repair by this long."""
_SHOWN_MAX: Final = 3

_AFTER_SILENCE: Final = (
    RetryCause.SILENT_GATEWAY,
    RetryCause.COMMIT_INTERRUPTED,
    RetryCause.LEASE_EXPIRED,
    RetryCause.SCHEMA_CHANGE,
    RetryCause.LEADER_CHANGE,  # A later leader does not know why its predecessor dropped the locks.
)


def _aborted(record: Record, *causes: RetryCause) -> bool:
    return record.error.startswith(SqlState.SERIALIZATION_FAILURE) and any(
        MESSAGES[cause] in record.error for cause in causes
    )


def _met(record: Record, conditions: Conditions, condition: Condition, machine: int = 0) -> bool:
    return conditions.held(condition, record.began_s - _RECOVERY_S, record.ended_s, machine)


def client_hung_up(record: Record, conditions: Conditions) -> bool:
    """The client itself ended the connection. If it had waited for long, that counts as a pause."""
    return record.error.startswith("closed: timed out")


def gateway_ended(record: Record, conditions: Conditions) -> bool:
    """The client's node has died, or is stopping and has given up its catalog lease."""
    has_cause = record.error.startswith(("closed", SqlState.ADMIN_SHUTDOWN)) or _aborted(
        record, RetryCause.NODE_STOPPING
    )
    return has_cause and conditions.held(Condition.ENDED, record.began_s, record.ended_s, record.machine)


def gateway_was_silent(record: Record, conditions: Conditions) -> bool:
    """Leaseholders drop the locks of a gateway that they cannot reach, and DDL waits out its catalog lease."""
    return _aborted(record, *_AFTER_SILENCE) and _met(record, conditions, Condition.SILENT, record.machine)


def cluster_was_unavailable(record: Record, conditions: Conditions) -> bool:
    """A quorum, a trusted clock or disk space was missing, perhaps until a commit had outlasted its catalog lease."""
    has_cause = record.error.removeprefix("closed: ").startswith(
        (SqlState.CANNOT_CONNECT_NOW, SqlState.TRANSACTION_RESOLUTION_UNKNOWN, SqlState.DISK_FULL)
    ) or _aborted(record, RetryCause.LEASE_EXPIRED)
    return has_cause and _met(record, conditions, Condition.FAULT)


def ddl_held_up_a_lease(record: Record, conditions: Conditions) -> bool:
    """A fault has delayed the commit of DDL, until an older transaction's lease acquisition wounded it (rule D6)."""
    last = record.steps[-1]
    has_ddl = record.is_migration or any(step.sql.startswith("CREATE TEMPORARY") for step in record.steps)
    is_slow_commit = has_ddl and last.sql == "COMMIT" and last.ended_s - last.began_s >= GRACE_US / 1e6
    return (
        is_slow_commit and _aborted(record, RetryCause.WOUNDED) and _met(record, conditions, Condition.FAULT)
    )


EXCUSES: Final[tuple[Callable[[Record, Conditions], bool], ...]] = (
    client_hung_up,
    gateway_ended,
    gateway_was_silent,
    cluster_was_unavailable,
    ddl_held_up_a_lease,
)


def check(records: Sequence[Record], conditions: Conditions) -> list[str]:
    """Return one problem that counts all findings and shows the first ones in full, or an empty list."""
    found = [(text, record) for record in records for text in _findings(record, conditions)]
    if not found:
        return []
    counts = Counter(text.partition(" The other transaction")[0] for text, _ in found)
    lines = [f"application: {len(found)} findings in {len(records)} transactions"]
    lines += [f"  {count} x {text}" for text, count in counts.most_common()]
    for text, record in found[:_SHOWN_MAX]:
        migrations = [one.describe() for one in records if one.is_migration and _overlap(one, record)]
        lines += [text, record.describe(), f"  It overlapped {len(migrations)} migrations.", *migrations]
    return ["\n".join(lines)]


def _findings(record: Record, conditions: Conditions) -> Iterator[str]:
    if record.wrong:
        yield record.wrong
    if record.error and not any(excuse(record, conditions) for excuse in EXCUSES):
        yield record.error
    bound_s = MIGRATION_S_MAX if record.is_migration else PAUSE_S_MAX
    for step in record.steps:
        # The bound applies to the time after the last fault's effects have passed.
        from_s = step.ended_s - bound_s
        if step.began_s < from_s and not conditions.held(Condition.FAULT, from_s - _LEASE_S, step.ended_s):
            yield f"a pause of more than {bound_s:g} s in {step.sql}"


def _overlap(one: Record, other: Record) -> bool:
    return one is not other and one.began_s <= other.ended_s and other.began_s <= one.ended_s
