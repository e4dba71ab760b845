"""Turns a standby or a demoted cluster into a primary (rules J21 and J23)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import OutcomeUnknownError, SqlError, TxndbError, best_effort, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.history import read_recovered_us, record_recovery
from txndb.sql.catalog.dependencies import edges_of
from txndb.sql.catalog.descriptors import (
    FIRST_USER_ID,
    STANDBY_ID,
    Descriptor,
    SchemaObject,
    SequenceDesc,
    SubscriptionDesc,
    TableDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import sequence_key, write_changes
from txndb.sql.executor.sequences.counter import Counter
from txndb.sql.job_types.standby.following import require_backups, with_remedy
from txndb.sql.job_types.standby.steps import StandbyDetails, Stepper, change_standby
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import GARBAGE_SLOT, Status, mark_garbage, read_job, revoke_claim, state_key
from txndb.sql.jobs.standby_state import StandbyState, put_standby_state, read_standby_state
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Lock, Txn


class Promoted(NamedTuple):
    """The result of a promotion."""

    state: StandbyState | None
    """None if the cluster was demoted, and had followed nothing since."""
    subscriptions: list[str] = []
    """The subscriptions that were detached from their slots."""
    unfinished_indexes: list[str] = []
    was_recovered: bool = False
    """Whether the standby has had a forced recovery, so that it may lack data from before its position."""
    exhausted_sequences: list[str] = []
    """The sequences that have no value left after they were advanced."""
    dangling_objects: list[str] = []
    """The objects that depend on temporary ones, which no backup has."""


def not_a_standby() -> SqlError:
    return sql_error(
        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
        "recovery is not in progress",
        hint="Only a standby or a demoted cluster can be promoted.",
    )


async def promote(services: SqlServices, *, is_forced: bool, skipped_values: int = 0) -> Promoted:
    """Promote the cluster. Unless that `is_forced`, a standby first applies all that its location has.

    Each sequence skips `skipped_values` values.
    """
    session = await services.startup.open_maintenance_session(services, "promotion")
    try:
        promoted = await _Promotion(session, skipped_values).run(is_forced=is_forced)
    except ClaimLostError:
        raise sql_error(
            SqlState.OBJECT_IN_USE,
            "another session has paused the standby's job, or is promoting the cluster",
        ) from None
    except OutcomeUnknownError as error:
        error.hint = "If pg_is_in_recovery() is still true, run the statement again."
        raise
    finally:
        await session.close()
    services.statements.log("the cluster has been promoted, and accepts writes")
    services.jobs.alarm.ring()
    return promoted


class _Promotion:
    def __init__(self, session: Session, skipped_values: int) -> None:
        self._session = session
        self._services = session.services
        self._skipped_values = skipped_values

    async def run(self, *, is_forced: bool) -> Promoted:
        services = self._services
        state = await read_standby_state(services.kv.snapshot())
        if state is None or state.promoted_us:
            return await change_standby(self._session, self._end_demotion)
        if not state.position:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                "the standby has not loaded its first backup yet",
                hint="See txndb_internal.standby.",
            )
        job = await read_job(services.kv.snapshot(), state.job_id)
        was_paused = job is not None and job.status is Status.PAUSED
        claim = await services.jobs.seize(state.job_id)
        try:
            async with claim.renewing():
                details = await services.jobs.read_details(claim.id, StandbyDetails)
                if not is_forced:
                    await self._catch_up(claim, details)
                return await change_standby(
                    self._session, lambda block, txn: self._end_following(claim, details, block, txn)
                )
        except (TxndbError, asyncio.CancelledError):
            services.host.spawn(
                self._pause(claim) if was_paused else claim.release(), f"release of job {claim.id}"
            )
            raise

    async def _pause(self, claim: Claim) -> None:
        """Hold the standby at its position again, as the operator had asked before."""
        with best_effort(ClaimLostError):
            await claim.update(
                lambda txn, record: revoke_claim(txn, record, Status.PAUSED, self._services.wall_us())
            )

    async def _catch_up(self, claim: Claim, details: StandbyDetails) -> None:
        try:
            archive = await details.open_archive(self._services, "restore")
            stepper = Stepper(self._session, claim, details, archive)
            await stepper.resume()
            await stepper.catch_up()
            latest = await require_backups(archive, stepper.state)
            if (
                latest.is_full
                and not latest.is_continuous
                and latest.at > stepper.state.position
                and not stepper.state.is_complete
            ):
                raise sql_error(
                    SqlState.SNAPSHOT_TOO_OLD,
                    f'no increment leads to full backup "{latest.name}", which may have later commits',
                    hint="Let the first site's schedule go on, or restore that backup in a new cluster.",
                )
        except TxndbError as error:
            if error.retryable or isinstance(error, OutcomeUnknownError):
                raise
            raise sql_error(
                error.code,
                f"the standby cannot apply all backups, and is not promoted: {error.message}",
                detail=with_remedy(error).hint,
                hint="ALTER CLUSTER PROMOTE WITH force gives up the commits that have not been applied.",
            ) from None

    async def _end_demotion(self, block: Block, txn: Txn) -> Promoted:
        catalog = await block.catalog_use.tracking_catalog()
        if catalog.standby is None or not catalog.standby.is_demoted:
            raise not_a_standby()
        return Promoted(None, exhausted_sequences=await self._accept_writes(block, txn, catalog, []))

    async def _end_following(self, claim: Claim, details: StandbyDetails, block: Block, txn: Txn) -> Promoted:
        await claim.fence(txn)
        state = await read_standby_state(txn)
        assert state is not None
        state = replace(state, problem=None, promoted_us=self._services.wall_us())
        was_recovered = await read_recovered_us(txn) != details.recovered_us
        state.is_complete &= not was_recovered
        put_standby_state(txn, state)
        (abandoned,) = await txn.get([state_key(claim.id, GARBAGE_SLOT)], Lock.EXCLUSIVE)
        if abandoned is not None:
            mark_garbage(txn, msgspec.msgpack.decode(abandoned, type=list[IndexLocation]))
        await claim.succeed_in(txn)
        catalog = await block.catalog_use.tracking_catalog()
        subscriptions = [one for one in catalog.descriptors.values() if isinstance(one, SubscriptionDesc)]
        exhausted = await self._accept_writes(block, txn, catalog, [one.detached() for one in subscriptions])
        names = sorted(_qualified(catalog, one, one.name) for one in subscriptions)
        unfinished = sorted(_unfinished_indexes(catalog))
        return Promoted(
            state, names, unfinished, was_recovered, exhausted, sorted(_dangling_objects(catalog))
        )

    async def _accept_writes(
        self, block: Block, txn: Txn, catalog: Catalog, put: list[Descriptor]
    ) -> list[str]:
        """Remove the standby's mark, and return the sequences that advancing has exhausted."""
        exhausted = await self._advance_sequences(txn, catalog) if self._skipped_values else []
        await record_recovery(txn, self._services.kv.clock.time.now_us())  # A new history begins (rule J18).
        write_changes(txn, put, [STANDBY_ID])
        block.catalog_use.set_catalog(catalog.with_changes(put, [STANDBY_ID]))
        return exhausted

    async def _advance_sequences(self, txn: Txn, catalog: Catalog) -> list[str]:
        exhausted = []
        sequences = [one for one in catalog.descriptors.values() if isinstance(one, SequenceDesc)]
        keys = [sequence_key(sequence.storage_id) for sequence in sequences]
        for sequence, key, row in zip(sequences, keys, await txn.get(keys, Lock.EXCLUSIVE), strict=True):
            unused = Counter(sequence.start, is_called=False)
            counter = unused if row is None else Counter.decode(sequence, row, members=tuple)
            advanced = counter.after_skipping(sequence, self._skipped_values)
            txn.put(key, advanced.encode())
            following = advanced.last_value + sequence.increment
            if not (sequence.cycle or sequence.lowest <= following <= sequence.max_value):
                exhausted.append(_qualified(catalog, sequence, sequence.name))
        return sorted(exhausted)


def _qualified(catalog: Catalog, owner: SchemaObject, name: str) -> str:
    return f'"{name}" in database "{catalog.descriptors[owner.database_id].name}"'


def _unfinished_indexes(catalog: Catalog) -> Iterator[str]:
    for table in catalog.descriptors.values():
        if isinstance(table, TableDesc):
            yield from (_qualified(catalog, table, index.name) for index in table.indexes if not index.valid)


def _dangling_objects(catalog: Catalog) -> Iterator[str]:
    for found in catalog.descriptors.values():
        if isinstance(found, SchemaObject):
            target_ids = {edge.target.object_id for edge in edges_of(found)}
            if any(one >= FIRST_USER_ID and catalog.entry(one) is None for one in target_ids):
                yield _qualified(catalog, found, found.name)
