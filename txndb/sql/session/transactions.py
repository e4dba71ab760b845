"""Transaction management for one session: the current transaction, and the state that begins and ends with it.

| where | `current` | the session's `status` |
|---|---|---|
| outside any | None: each statement has a transaction of its own (`autocommit`), or a snapshot | I |
| in a pipeline of messages, or a string of several statements | an implicit one, until Sync or the string's end | I |
| after BEGIN | an explicit one, until COMMIT or ROLLBACK | T, or E once a statement has failed |

Invariants:
1. A statement's error leaves either no transaction or a failed one, never a half-done one that goes on.
2. Before an error other than 40001 is given to the client the locks are checked (rule K4).
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from traceback import clear_frames
from typing import Final, TypeVar, cast

from txndb.exceptions import (
    ConcurrentUpdateError,
    InternalError,
    OverloadedError,
    RetryError,
    TxndbError,
    best_effort,
)
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.unpublished_rows import refuse_unpublishing
from txndb.sql.executor.constraints.pending_checks import run_deferred_checks
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import WEAK_LEVELS, Block, SavepointMark
from txndb.sql.session.blocks.policy_changes import write_policy
from txndb.sql.session.configuration.timeouts import RetryDeadline
from txndb.sql.session.context import SessionContext
from txndb.sql.session.queries.portal_registry import OpenQueries
from txndb.sql.session.undo import StatementMark
from txndb.txn.api import Txn

T = TypeVar("T")
ATTEMPTS_MAX: Final = 50
YIELD_DELAY_FACTOR: Final = 4
"""Each retry waits this many times longer before it yields, so that a slow transaction gets to write (rule K10)."""
YIELD_DELAY_STEPS_MAX: Final = 16
UNNAMED: Final = ""
"""The name of the savepoints that the server opens internally. It is empty, so no client can refer to them."""


async def _take_policy_changes(snapshot: Block, block: Block) -> None:
    """Have `block` store the zones and cluster settings that a client's transaction on a standby has changed."""
    block.policy_changes = snapshot.policy_changes


class Transactions:
    """The transactions of one session. This class also undoes SET when a transaction does not commit."""

    def __init__(self, context: SessionContext, queries: OpenQueries) -> None:
        self.context = context
        self.queries = queries
        self.current: Block | None = None
        self.retry_age: Age | None = None
        """The age (wound-wait priority) of a transaction that lost a conflict. The next read-write transaction inherits
        it, so that a client's retry is not starved (rule K3).
        """
        self.inherited_age: Age | None = None
        """The age (wound-wait priority) for the next autocommit transaction, such as the age that its statement had in
        a batch.
        """
        self.autocommit_text = ""
        """The text of the last statement that began outside a transaction."""
        self._retry_count = 0
        """How many attempts have preceded the latest read-write transaction."""
        self._stream_block: Block | None = None
        """The autocommit transaction of the latest COPY or streamed result. It is kept so that it can be rolled back if
        the session ends first.
        """
        self._committing: Block | None = None
        self.before_commit: Callable[[Block], Awaitable[None]] | None = None
        """A callback that runs just before each commit, to apply the ON COMMIT actions of temporary tables."""
        self.fence: Callable[[Txn], Awaitable[None]] | None = None
        """The last check of each transaction that writes, in the session of a cron job (rule J13)."""
        self.after_ddl: Callable[[Block], None] = lambda block: None
        """A callback that runs after a transaction with DDL has committed."""

    @property
    def in_block(self) -> bool:
        """Whether an explicit transaction is open."""
        return self.current is not None and self.current.explicit

    @property
    def in_implicit(self) -> bool:
        """Whether an implicit transaction is open."""
        return self.current is not None and not self.current.explicit

    @property
    def is_sealed(self) -> bool:
        """Whether a request that can commit the transaction was sent. The commit cannot be canceled after that, because
        the client must learn its true outcome (rule M7).
        """
        return self._committing is not None and self._committing.is_sealed

    @property
    def latest(self) -> Block | None:
        """The transaction that is open or committing, or else the last one, which may have ended."""
        return self.current or self._committing or cast(Block | None, self.context.info.running)

    def holds_locks(self) -> bool:
        """Whether the session has advisory locks, or a transaction that has begun to take row locks."""
        block = self.latest
        if block is not None and block.txn is not None and block.catalog_use.lease is not None:
            return True
        return self.context.locks.advisory_lease is not None or self.context.locks.holds_any

    # --- beginning

    def new_block(
        self,
        *,
        explicit: bool = False,
        read_only: bool = False,
        age: Age | None = None,
        at: Timestamp | None = None,
        isolation: str | None = None,
        writes_on_standby: bool = False,
    ) -> Block:
        """Create a transaction with the session's settings, without making it `current`.

        On a standby, it is one snapshot at every isolation level, so that it delays no step (rule J22).
        """
        if self.context.locks.advisory_lease is not None:
            self.context.locks.check_lease()
        level = isolation or self.context.isolation
        # Under READ COMMITTED one snapshot would not do, even for a block that only reads.
        needs_snapshot_per_statement = explicit and read_only and at is None and level in WEAK_LEVELS
        writes_refused = needs_snapshot_per_statement
        if on_standby := self.context.on_standby and not writes_on_standby:
            writes_refused = read_only
            read_only = True
            needs_snapshot_per_statement = False
        block = Block(
            self.context.services,
            explicit=explicit,
            read_only=read_only and not needs_snapshot_per_statement,
            may_yield=not read_only,
            age=age,
            at=at,
            settings=self.context.settings.values,
        )
        block.counts = self.context.services.statements.transactions[self.context.info.database_id]
        if block.txn is not None:
            block.txn.allow_reclaim()
        block.catalog_use.session = self.context.info
        block.catalog_use.follows_privileges = explicit
        block.catalog_use.writes_on_standby = writes_on_standby
        block.writes_refused = writes_refused
        block.on_standby = on_standby
        block.set_isolation(level, self.context.info.has_snapshot_isolation)
        block.limit_waits(self.context.timeouts.lock_us, self.context.timeouts.deadlock_us)
        if not read_only:
            self._retry_count = 0 if age is None else min(self._retry_count + 1, YIELD_DELAY_STEPS_MAX)
            self._set_yield_delay(block)
        return block

    def _set_yield_delay(self, block: Block) -> None:
        block.catalog_use.yield_after_us = (
            self.context.timeouts.reader_yield_us * YIELD_DELAY_FACTOR**self._retry_count
        )

    def take_age(self, read_only: bool) -> Age | None:
        """Return and clear the age (wound-wait priority) that was saved for a retry. A read-only transaction needs no
        age, so it gets None and the saved age is kept.
        """
        if read_only:
            return None
        age = self.retry_age
        self.retry_age = None
        return age

    def keep_age(self, block: Block) -> None:
        """Save the age (wound-wait priority) of a failed transaction, so that the client's retry inherits it."""
        if block.txn is not None:
            self.retry_age = block.txn.age

    def open_implicit(self, isolation: str | None = None) -> Block:
        """Open the transaction that a pipeline or a query string shares."""
        read_only = self.context.defaults_to_read_only
        block = self.current = self.new_block(
            read_only=read_only, age=self.take_age(read_only=read_only), isolation=isolation
        )
        return block

    def open_copy(self) -> Block:
        """Open the transaction for a COPY FROM that is not inside one.

        The client may abandon the COPY at any point, so the transaction is rolled back when the session ends at the
        latest. Otherwise DDL would wait forever for its catalog lease (rule D2).
        """
        self._stream_block = self.new_block()
        self.context.label_locks(self._stream_block, self.autocommit_text)
        return self._stream_block

    def lend(self, block: Block) -> None:
        """Keep a query's snapshot open while its rows are streamed, but at most until the session ends."""
        self._stream_block = block

    # --- ending

    def release_lookups(self, result: Result | None = None) -> None:
        """Tell the open transaction that a client's statement has ended, or will with its stream of rows (rule Y7)."""
        lease = None if self.current is None else self.current.catalog_use.lease
        if lease is None or lease.lookups is None:
            return
        queries = self.queries
        if result is not None and (stream := result.copy or result.rest) is not None:
            stream.on_success = partial(self._end_stream, stream.on_success)
        else:
            lease.end_statement(has_cursors=bool(queries.cursors or queries.portals) and queries.any_running)

    def _end_stream(self, on_success: Callable[[str], None], tag: str) -> None:
        on_success(tag)
        self.release_lookups()

    def leave(self, *, keep_settings: bool) -> Block:
        """Detach the current transaction for the caller to commit or roll back. This ends its queries and SET LOCAL."""
        block = self.current
        self.current = None
        if block is None:
            raise InternalError("cannot commit or roll back: the session has no open transaction")
        self.queries.end()
        block.savepoints.clear()  # An idle session still refers to its last transaction.
        if not (keep_settings and block.deferred.waiting):  # deferred triggers still use the settings
            self._end_local()
        if not keep_settings:
            self._restore_settings(block)
        return block

    def detach_autocommit(self) -> None:
        """Detach an autocommit transaction that was current while its functions ran, and drop their cursors."""
        self.current = None
        if self.queries.cursors:
            self.queries.cursors = {
                name: cursor for name, cursor in self.queries.cursors.items() if cursor.persisted
            }

    async def commit(self, block: Block) -> None:
        """Commit `block`, after its deferred constraints and ON COMMIT actions. It must already be detached from
        `current`, or never have been current.
        """
        self._committing = block
        catalog_use = block.catalog_use
        try:
            if self.before_commit is not None or block.deferred.waiting:
                await self._run_or_roll_back(block, self._run_pre_commit(block))
            block.advisory_lease = self.context.locks.advisory_lease
            if block.unpublished:
                assert block.txn is not None and catalog_use.catalog is not None
                refusal = refuse_unpublishing(block.txn, catalog_use.catalog, block.unpublished)
                await self._run_or_roll_back(block, refusal)
            writes_policy = False
            if block.on_standby and block.policy_changes:
                await self._run_or_roll_back(block, self.on_standby(partial(_take_policy_changes, block)))
            elif catalog_use.own_ddl or block.policy_changes:
                writes_policy = await self._run_or_roll_back(block, write_policy(block))
            if catalog_use.own_ddl:
                await self._run_or_roll_back(block, catalog_use.note_private_ddl(self.context.info.temporary))
            if self.fence is not None and block.txn is not None and block.txn.has_writes:
                await self._run_or_roll_back(block, self.fence(block.txn))
            await block.commit()
            self.context.sequences.stop_recording()  # A procedure goes on, but has used its values for good.
            if block.txn is not None:
                self.context.committed_range_count = block.txn.committed_range_count
            if catalog_use.own_ddl:
                self.after_ddl(block)
                if catalog_use.changes_site_role:
                    with (
                        best_effort()
                    ):  # The client hears of its own demotion or promotion in the same answer.
                        await self.context.confirm_site_role()
            if writes_policy:
                await self.context.services.admin.control.refresh_policy()
        except BaseException:
            self.queries.drop_cursors_of(block)
            self._restore_settings(block)
            raise
        finally:
            try:
                if block.releasing is not None:
                    await block.released()
            finally:
                self._committing = block.start_settings = None
                self._end_local()

    def _end_local(self) -> None:
        settings = self.context.settings
        if settings.replaced or settings.reset_names:
            settings.end_local()
            self.context.apply_settings()

    async def _run_pre_commit(self, block: Block) -> None:
        """Run the pre-commit steps: deferred constraints and the ON COMMIT actions of temporary tables."""
        await self._run_deferred(block)
        if self.before_commit is not None:
            await self.before_commit(block)
            await self._run_deferred(block)

    async def _run_deferred(self, block: Block) -> None:
        while block.deferred.waiting:  # a trigger may queue more
            await run_deferred_checks(
                self.context.exec_context(block, await block.catalog_use.current_catalog(), ())
            )

    async def commit_implicit(self) -> None:
        """Commit the implicit transaction at the end of a pipeline or query string. An explicit one stays open."""
        if self.in_implicit:
            await self.persist_cursors()
            await self.commit_or_keep_age(self.leave(keep_settings=True))

    async def persist_cursors(self) -> None:
        """Read the rest of the cursors WITH HOLD before the commit. If that fails, roll the transaction back."""
        block = self.current
        if block is None or not self.queries.cursors:
            return
        try:
            await self._run_or_roll_back(block, self.queries.persist_holdable_cursors())
        except BaseException as error:
            self.leave(keep_settings=False)
            self.queries.drop_cursors_of(block)
            if isinstance(error, RetryError):
                self.keep_age(block)
            raise

    async def commit_or_keep_age(self, block: Block) -> None:
        """Commit a transaction that only the client can retry. After a conflict, save its age (wound-wait priority) for
        that retry.
        """
        try:
            await self.commit(block)
        except RetryError:
            self.keep_age(block)
            raise

    async def drop_implicit(self) -> None:
        """Roll back the implicit transaction of a failed pipeline or query string."""
        if self.in_implicit:
            await self.leave(keep_settings=False).rollback()

    async def end(self) -> None:
        """Roll back at the end of the session."""
        self.queries.end()
        await self.queries.close_cursors()
        for block in (self.current, self._stream_block):
            if block is not None:
                await block.rollback()
                block.start_settings = None
                block.savepoints.clear()
        self.current = self._stream_block = None

    def note_error(self, error: TxndbError) -> None:
        """Record why the transaction is about to be ended from outside, for the count of aborts."""
        if (block := self.latest) is not None:
            block.state.note_error(error)

    async def failed(self, error: TxndbError) -> TxndbError:
        """Mark the current transaction, if any, as failed, and return the error to send to the client.

        That is a retryable error in place of `error` if the transaction has lost a lock, since its reads may then have
        been inconsistent (rule K4).
        """
        if self.current is not None:
            error = await self.current.error_to_report(error)
            await self.fail(error)
        return error

    async def fail(self, error: TxndbError) -> None:
        """Mark the current transaction, if any, as failed, and roll it back unless a savepoint could still rescue it.

        Unlike `failed`, this does not check that the transaction still held its locks, so it is for errors that reveal
        no data.
        """
        block = self.current
        if block is None:
            return
        self.context.identity.redact_error(error)  # before SET LOCAL ROLE ends
        block.state.note_error(error)
        is_conflict = isinstance(error, RetryError)
        if is_conflict or (
            isinstance(error, OverloadedError) and block.txn is not None and block.txn.is_retry
        ):
            self.keep_age(block)
        has_lost_locks = is_conflict and not isinstance(error, ConcurrentUpdateError)
        block.state.fail(may_recover=block.explicit and bool(block.savepoints) and not has_lost_locks)
        if not block.explicit:
            await self.drop_implicit()
        elif block.state.is_aborted:
            await block.rollback()

    # --- settings

    def settings_changed(self) -> None:
        """Put changed settings into effect, including the lock timeouts of the current transaction."""
        self.context.apply_settings()
        if self.current is not None:
            self.current.limit_waits(self.context.timeouts.lock_us, self.context.timeouts.deadlock_us)
            self._set_yield_delay(self.current)
            self.current.catalog_use.allow_yield()

    def _restore_settings(self, block: Block) -> None:
        self._end_local()
        start_settings = block.start_settings
        block.start_settings = None
        if start_settings is not None and self.context.settings.values != start_settings:
            self.context.settings.values = start_settings
            self.context.apply_settings()

    # --- savepoints

    def release_savepoint(self, block: Block, name: str) -> None:
        """Run RELEASE SAVEPOINT."""
        block.release_savepoint(name)
        self.queries.release_to_depth(len(block.savepoints))

    async def rollback_to(self, block: Block, name: str) -> SavepointMark:
        """Undo the writes, settings and queries since a savepoint, but keep the row locks."""
        mark = block.rollback_to(name)
        settings = self.context.settings
        if settings.values != mark.settings or settings.replaced != mark.local_settings:
            settings.values = dict(mark.settings)
            settings.replaced = dict(mark.local_settings)
            self.settings_changed()
        await self.queries.drop_after(len(block.savepoints) - 1)
        await block.released()
        return mark

    @contextmanager
    def subtransaction(self, block: Block) -> Iterator[SavepointMark]:
        """Run the `with` block under a savepoint with the name `UNNAMED`."""
        depth = len(block.savepoints)
        block.savepoint(UNNAMED, self.context.settings, self.context.holdings)
        try:
            yield block.savepoints[depth]
        finally:
            block.end_savepoints(depth)
            self.queries.release_to_depth(depth)

    # --- autocommit

    def autocommit(
        self, work: Callable[[Block], Awaitable[T]], *, read_only: bool = False, lock_wait_us: int = 0
    ) -> Awaitable[T]:
        """Run `work` in its own transaction and commit, with the retries of `retrying`."""
        return self.retrying(
            partial(self.run_once, work=work), read_only=read_only, lock_wait_us=lock_wait_us
        )

    def on_standby(self, work: Callable[[Block], Awaitable[T]], *, lock_wait_us: int = 0) -> Awaitable[T]:
        """Like `autocommit`, but the transaction may write on a standby too. `work` must run no SQL of a user's."""
        return self.retrying(
            partial(self.run_once, work=work), lock_wait_us=lock_wait_us, writes_on_standby=True
        )

    async def retrying(
        self,
        attempt: Callable[[Block], Awaitable[T]],
        *,
        read_only: bool = False,
        lock_wait_us: int = 0,
        writes_on_standby: bool = False,
    ) -> T:
        """Call `attempt` with a new transaction, which it must commit or roll back, and call it again after each
        conflict.

        Retries keep the transaction's wound-wait priority. They stop after `ATTEMPTS_MAX` tries, or once `lock_wait_us`
        has passed in total (0 means no limit). The client has received nothing yet, so the server can retry by itself
        (rule K6).

        `txn.run` would not do here: a SQL transaction also holds a catalog lease, its errors may stem from inconsistent
        reads (rule K4), and its commit must not be interrupted once it is sent (rule M7).
        """
        age = self.inherited_age
        self.inherited_age = None
        deadline = RetryDeadline(lock_wait_us)
        failure_count = 0
        with StatementMark(self.context) as mark:
            for number in itertools.count(1):
                block = self.new_block(read_only=read_only, age=age, writes_on_standby=writes_on_standby)
                block.catalog_use.must_be_newest = number > 1
                if block.txn is not None:
                    age = block.txn.age
                    block.txn.waits.is_repeated = True
                    if self.autocommit_text:
                        self.context.label_locks(block, self.autocommit_text)
                try:
                    return await attempt(block)
                except RetryError as error:
                    deadline.check_deadline(error)
                    await mark.undo()
                    # The frames would hold the rows read and written until a late garbage collection.
                    clear_frames(error.__traceback__)
                    # DDL waits for an older user by being wounded whenever that user's node renews its lease (D6).
                    failure_count += not (error.cause is RetryCause.WOUNDED and block.catalog_use.own_ddl)
                    if failure_count == ATTEMPTS_MAX:
                        raise
                    self.context.services.statements.retry_count += 1
        raise AssertionError("unreachable")

    async def run_once(self, block: Block, work: Callable[[Block], Awaitable[T]]) -> T:
        """Run `work` in `block` and commit, without retries. If `work` has left a snapshot open to stream its rows
        (`lend`), the reader of those rows ends it.
        """
        result = await self._run_or_roll_back(block, work(block))
        if block.txn is not None:
            await self.commit(block)
            return result
        block.start_settings = None
        if block is not self._stream_block:
            await block.end_snapshot()
        return result

    async def _run_or_roll_back(self, block: Block, work: Awaitable[T]) -> T:
        """Await `work`, and roll `block` back if it fails. If the error may stem from inconsistent reads, raise a
        retryable error in its place (rule K4).
        """
        try:
            return await work
        except TxndbError as error:
            self.context.identity.redact_error(error)
            try:
                reported = await block.error_to_report(error)
                block.state.note_error(reported)
            finally:
                self._restore_settings(block)
                await block.rollback()
            raise reported from None
        except BaseException as error:
            block.state.note_error(error)
            self._restore_settings(block)
            await block.rollback()
            raise
