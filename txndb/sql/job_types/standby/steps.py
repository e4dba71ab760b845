"""Advances a standby from its position to a later time of its source (rule J19).

A step with new indexes has three parts, and any other only the last:

1. A transaction stores the step's end and its new indexes, and raises the id counter.
2. The new indexes are ingested as of that end, where no reader sees them.
3. One transaction writes all other changed keys, the descriptors, the counters and the position.

Invariants:
1. Nothing is ingested into an index that the standby's catalog has.
2. Once part 1 has committed, every run ends the step at the same time, and reads the same full backup. A late ingest of
   an earlier run thus lies under a newer version of the same key (rule J4).
3. The transactions of parts 1 and 3 commit only under the job's claim, and only from the position that they were
   planned for.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.backup.archive import Archive, BadFileError, Manifest
from txndb.sql.backup.coverage import GapError, increments_after
from txndb.sql.backup.history import read_recovered_us
from txndb.sql.backup.restore import Restore, RestoreCheckpoint
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.job_types.ingests import ingesting
from txndb.sql.job_types.job_runner import LocationDetails
from txndb.sql.job_types.standby.catalog_change import CatalogChange, plan_change
from txndb.sql.job_types.standby.changed_rows import ChangedRows
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import FIRST_CHECKPOINT_SLOT, GARBAGE_SLOT, JobRecord, state_key
from txndb.sql.jobs.standby_state import StandbyState, put_standby_state, read_standby_state
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session
from txndb.txn.api import KV, ReadView, Txn

STEP_BYTES: Final = 8 * 1024 * 1024
"""A step takes no further increment once it has this many compressed bytes, so that a standby catches up in stages."""
STEP_INCREMENTS_MAX: Final = 256

T = TypeVar("T")


class StandbyDetails(LocationDetails, kw_only=True):
    """The parameters of a standby's job."""

    full_backup: str
    """The name of the backup that the first step loads."""
    recovered_us: int
    """The time of the standby's own latest forced recovery when it began to follow."""


class UnfinishedStep(msgspec.Struct):
    """The checkpoint of a step whose new indexes are being ingested."""

    end: int
    copied: RestoreCheckpoint = RestoreCheckpoint()


class Stepper:
    """Takes a standby's steps, in one run of its job."""

    def __init__(self, session: Session, claim: Claim, details: StandbyDetails, archive: Archive) -> None:
        self._session = session
        self._kv = session.services.kv
        self._claim = claim
        self._details = details
        self.archive = archive
        self._checkpoint_key = state_key(claim.id, FIRST_CHECKPOINT_SLOT)
        self.state: StandbyState
        self._catalog: Catalog
        """The catalog at the position, which only steps change."""
        self._unfinished: UnfinishedStep | None = None

    async def resume(self) -> None:
        """Read how far the standby is. Call this first, and after any error, which may hide a commit."""

        async def read(txn: Txn, _record: JobRecord) -> None:
            state = await read_standby_state(txn)
            assert state is not None
            self.state = state
            await self._require_own_history(txn)
            (row,) = await txn.get([self._checkpoint_key])
            self._unfinished = msgspec.msgpack.decode(row, type=UnfinishedStep) if row else None

        await self._claim.update(read)
        self._catalog = await self._session.services.catalog_at(self._kv.snapshot().fix())

    async def catch_up(self) -> None:
        """Apply all that a listing of the location has. Raise an error at the first backup that cannot be applied."""
        try:
            await self._apply_listed(STEP_INCREMENTS_MAX)
        except BadFileError:
            # A merge may have replaced the file. If it is damaged, single steps get as far as the last good increment.
            await self.resume()
            await self._apply_listed(1)
        except GapError:
            if self.state.is_complete:
                await self._claim.update(self._retract_completeness)
            raise

    async def _retract_completeness(self, txn: Txn, _record: JobRecord) -> None:
        """Note that the demoted source may have commits again, because a later history has backups."""
        if (state := await read_standby_state(txn)) is not None:
            put_standby_state(txn, replace(state, is_complete=False))

    async def _apply_listed(self, increments_max: int) -> None:
        async with aclosing(self._chains(increments_max)) as chains:
            async for chain in chains:
                await self._step(chain)

    async def _chains(self, increments_max: int) -> AsyncGenerator[list[Manifest], None]:
        """Yield the backups of each step. The caller must take that step before it asks for the next."""
        if not self.state.position:
            yield [self._readable(await self.archive.manifest(self._details.full_backup))]
        chain: list[Manifest] = []
        try:
            async for backup in increments_after(self.archive, self.state.history, self.state.position):
                chain.append(self._readable(backup))
                if self._is_step_full(chain, increments_max):
                    yield chain
                    chain = [backup] if self.state.position < backup.at else []
        except SqlError:
            if chain and self._unfinished is None:
                yield chain
            raise
        if self._unfinished is not None:
            raise GapError(SqlState.SNAPSHOT_TOO_OLD, "the backups that a step has begun to apply are gone")
        if chain:
            yield chain

    def _readable(self, backup: Manifest) -> Manifest:
        require_cluster_version(self._kv, backup)
        return backup

    def _is_step_full(self, chain: list[Manifest], increments_max: int) -> bool:
        if self._unfinished is not None:
            return chain[-1].at >= self._unfinished.end
        size = sum(file.size for backup in chain for file in backup.files)
        return len(chain) >= increments_max or size >= STEP_BYTES

    async def _step(self, chain: list[Manifest]) -> None:
        end = self._unfinished.end if self._unfinished else chain[-1].at
        restore = Restore(self.archive, chain, end)
        change = await plan_change(self._kv, self._catalog, *await restore.system_changes())
        if change.new_indexes:
            await self._ingest(restore, change, end)
        reached = replace(
            self.state,
            position=end,
            position_us=self._complete_through_us(chain[-1], end),
            is_complete=chain[-1].is_last and end == chain[-1].at,
            problem=None,
        )
        self._catalog = await change_standby(self._session, partial(self._publish, chain, change, reached))
        self.state = reached
        self._unfinished = None

    def _complete_through_us(self, last: Manifest, end: int) -> int:
        """Return the wall time through which the data at `end` is complete. A source that is a standby lags too."""
        if last.standby_position_us is None:
            return physical_us(Timestamp(end)) - last.time_offset_us
        return last.standby_position_us if end == last.at else self.state.position_us

    async def _ingest(self, restore: Restore, change: CatalogChange, end: int) -> None:
        indexes = sorted(change.new_indexes)

        async def begin(txn: Txn, _record: JobRecord) -> None:
            await self._lock_position(txn)
            await change.raise_id_counter(txn)
            txn.put(state_key(self._claim.id, GARBAGE_SLOT), msgspec.msgpack.encode(indexes))
            txn.put(self._checkpoint_key, msgspec.msgpack.encode(UnfinishedStep(end)))

        async def save(copied: RestoreCheckpoint) -> None:
            await self._claim.save_checkpoint(UnfinishedStep(end, copied))

        if self._unfinished is None:
            await self._claim.update(begin)
            self._unfinished = UnfinishedStep(end)
        async with ingesting(self._session.services, self._claim, indexes) as ingest:
            await restore.copy({index: index for index in indexes}, ingest, self._unfinished.copied, save)

    async def _publish(
        self, chain: list[Manifest], change: CatalogChange, reached: StandbyState, block: Block, txn: Txn
    ) -> Catalog:
        """Write part 3 of a step, and return the catalog after it."""
        txn.lift_limits()
        await ChangedRows(block, txn, change).write(
            self.archive, chain, self.state.position, reached.position
        )
        await self._claim.fence(txn)
        await self._lock_position(txn)
        put_standby_state(txn, reached)
        if self._unfinished is not None:
            txn.delete(state_key(self._claim.id, GARBAGE_SLOT))
            txn.delete(self._checkpoint_key)
        return await change.write(block, txn)

    async def _lock_position(self, txn: Txn) -> None:
        state = await read_standby_state(txn)
        if state is None or state.position != self.state.position:
            raise sql_error(SqlState.OBJECT_IN_USE, "an earlier step has committed although it had no answer")
        await self._require_own_history(txn)

    async def _require_own_history(self, view: ReadView) -> None:
        if await read_recovered_us(view) != self._details.recovered_us:
            raise sql_error(
                SqlState.DATA_CORRUPTED,
                "this standby was recovered by force, and may have lost parts of its steps",
                hint="Set up a new standby. This one can still be read, and promoted WITH force.",
            )


def require_cluster_version(kv: KV, backup: Manifest) -> None:
    if backup.cluster_version > kv.version_in_use:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f'backup "{backup.name}" needs cluster version {backup.cluster_version}',
            hint="Upgrade the standby. In future, do that before you upgrade the first site.",
        )


async def change_standby(session: Session, work: Callable[[Block, Txn], Awaitable[T]]) -> T:
    """Run work in a transaction that may write although the cluster is a standby, and commit it."""
    return await session.transactions.on_standby(lambda block: work(block, block.write_txn("a step")))
