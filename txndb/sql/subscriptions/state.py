"""The rows of a subscription's job: its passwords, its progress, its last report, and one row for each table.

No backup contains them. The definition is a `SubscriptionDesc` in the catalog.

Invariant: a run of the job changes the progress and the tables only in transactions that have locked the progress row,
and have found their own run number and position in it (rule X19).
"""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import (
    DETAILS_SLOT,
    FIRST_CHECKPOINT_SLOT,
    GARBAGE_SLOT,
    JobError,
    mark_garbage,
    state_key,
    state_span,
)
from txndb.txn.api import Lock, ReadView, Txn


class Secrets(msgspec.Struct, frozen=True):
    """The passwords of the connection string (rule X28)."""

    values: dict[str, str] = {}


class Skips(msgspec.Struct):
    """The numbers of changes that were not applied."""

    missing_updates: int = 0
    missing_deletes: int = 0
    unsubscribed_changes: int = 0


class Progress(msgspec.Struct, frozen=True):
    run: int = 0
    """The run of the job that may apply changes, or 0 if none may."""
    lsn: int = 0
    """All of the publisher's commits below this position are applied."""
    system_id: str = ""
    has_new_slot: bool = True
    """Whether the user has named a slot that was not used yet, whose position is therefore accepted."""
    skips: Skips = msgspec.field(default_factory=Skips)


class Failure(msgspec.Struct, frozen=True):
    error: JobError
    table: str = ""
    key: str = ""
    lsn: int = 0
    """The commit LSN of the publisher's transaction, or 0 if the error concerns none."""


class Report(msgspec.Struct):
    """What the job says about itself. Times are in microseconds since the Unix epoch."""

    process_id: int = 0
    reported_us: int = 0
    current_us: int = 0
    """The time up to which the publisher's commits are known to be applied."""
    activity: str = ""
    copying_table_id: int = 0
    copying_rows: int = 0
    received_lsn: int = 0
    sent_us: int = 0
    received_us: int = 0
    failure: Failure | None = None
    """The error that the job has not overcome yet."""
    apply_error_count: int = 0
    sync_error_count: int = 0

    def news(self) -> Report:
        """Return the report without what changes merely because time passes. It keeps the lag."""
        lag_us = self.reported_us - self.current_us
        return msgspec.structs.replace(self, reported_us=0, current_us=lag_us, sent_us=0, received_us=0)


class Member(msgspec.Struct, frozen=True):
    """A subscribed table. The row of a dropped table is ignored, and deleted at the next refresh."""

    table_id: int
    needs_copy: bool
    snapshot_lsn: int = 0
    """The table's copy contains the commits below this position."""
    copied_rows: int = 0

    def wants(self, commit_lsn: int) -> bool:
        """Whether a commit is missing from the table's copy (rule X22)."""
        return commit_lsn >= self.snapshot_lsn


T = TypeVar("T", Secrets, Progress, Report)
_SLOTS: Final = {Secrets: DETAILS_SLOT, Progress: FIRST_CHECKPOINT_SLOT, Report: FIRST_CHECKPOINT_SLOT + 1}
_FIRST_MEMBER_SLOT: Final = FIRST_CHECKPOINT_SLOT + 2


class JobState:
    """Reads and writes the rows of one job."""

    def __init__(self, job_id: int) -> None:
        self._job_id = job_id

    async def read(self, view: ReadView, kind: type[T]) -> T:
        """Read a row, which has its default values if it was never written. A transaction locks it."""
        (row,) = await view.get([state_key(self._job_id, _SLOTS[kind])], Lock.EXCLUSIVE)
        return kind() if row is None else msgspec.msgpack.decode(row, type=kind)

    def put(self, txn: Txn, row: Secrets | Progress | Report | Member) -> None:
        slot = _FIRST_MEMBER_SLOT + row.table_id if isinstance(row, Member) else _SLOTS[type(row)]
        txn.put(state_key(self._job_id, slot), msgspec.msgpack.encode(row))

    async def read_members(self, view: ReadView) -> dict[int, Member]:
        pages = view.scan(*state_span(self._job_id, _FIRST_MEMBER_SLOT))
        members = [msgspec.msgpack.decode(row, type=Member) async for page in pages for _, row in page]
        return {member.table_id: member for member in members}

    def delete_member(self, txn: Txn, table_id: int) -> None:
        txn.delete(state_key(self._job_id, _FIRST_MEMBER_SLOT + table_id))

    def set_staged(self, txn: Txn, indexes: list[IndexLocation]) -> None:
        """Record the indexes into which a table is being copied (rule J5)."""
        txn.put(state_key(self._job_id, GARBAGE_SLOT), msgspec.msgpack.encode(indexes))

    async def discard_staged(self, txn: Txn) -> None:
        """Give up the rows of an interrupted copy."""
        key = state_key(self._job_id, GARBAGE_SLOT)
        (row,) = await txn.get([key], Lock.EXCLUSIVE)
        if row is not None:
            mark_garbage(txn, msgspec.msgpack.decode(row, type=list[IndexLocation]))
            txn.delete(key)


class Checkpoint:
    """A run's view of the committed progress and tables. It must be loaded again after any error."""

    def __init__(self, claim: Claim) -> None:
        self._claim = claim
        self.state = JobState(claim.id)
        self.progress = Progress()
        self.members: dict[int, Member] = {}

    async def load(self, txn: Txn) -> None:
        """Take over the progress row. Its lock also waits for any commit whose outcome is unknown."""
        await self._claim.fence(txn)
        self.progress = msgspec.structs.replace(await self.state.read(txn, Progress), run=self._claim.run)
        self.state.put(txn, self.progress)
        self.members = await self.state.read_members(txn)
        await self.state.discard_staged(txn)

    async def fence(self, txn: Txn) -> None:
        """Let a transaction commit only if nothing else has changed the progress.

        Call this last, so that ALTER SUBSCRIPTION does not wait for a transaction that is long or blocked.
        """
        stored = await self.state.read(txn, Progress)
        if (stored.run, stored.lsn) != (self.progress.run, self.progress.lsn):
            raise ClaimLostError
