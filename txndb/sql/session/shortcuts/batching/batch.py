"""Execution of a batch: autocommit statements of different sessions that share one transaction or
snapshot.

The statements run in rounds. Each round collects the keys that they need next and reads them with one request per
range. The batch commits once, at the end.

In a write batch the statements take effect in the order in which they finish. Each call of a statement's function
sees the writes of the statements that have finished.

Invariants:
1. The statements are fixed before the batch takes its timestamp or its first lock (rule B1).
2. No result or error is delivered before the batch has committed (rule B2).
3. A batch never waits for a running transaction while it holds a lock, so it is never part of a deadlock (rule B3).
4. Every statement ends exactly once, or returns to a queue.
5. A batch writes each published row at most once, because the stream shows only committed versions (rule X10).
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final, Protocol

from txndb.exceptions import (
    InternalError,
    KeyExistsError,
    OutcomeUnknownError,
    RetryError,
    ShutdownError,
    TxndbError,
)
from txndb.sql.executor.by_key.access import Outcome
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.planner import may_run
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement, BatchValues
from txndb.txn.api import Lock, Txn

ATTEMPTS_MAX: Final = 3
"""A statement runs in a transaction of its own after this many batches that contained it have failed."""
READ_FIRST_RUNS: Final = 64
"""A batched INSERT normally assumes that its keys are new, and lets the commit check that. After a duplicate key has
failed a commit, this many executions of the same plan read their keys first.
"""


class Queue(Protocol):
    """The queue that a batch came from."""

    services: SqlServices
    busy_key: bytes
    """The contended key whose lock this queue's statements wait for. It is b"" in the ordinary queue of a range."""

    def add(self, statement: BatchedStatement) -> None:
        """Queue a statement for a later batch."""

    def add_first(self, statements: list[BatchedStatement]) -> None:
        """Queue statements ahead of those that are waiting."""

    def wait_for_lock(self, statement: BatchedStatement, key: bytes) -> None:
        """Move a statement to the queue of a key that another transaction has locked."""


class StatementBatch(ABC):
    """The base class of read and write batches."""

    def __init__(self, queue: Queue, statements: list[BatchedStatement], block: Block) -> None:
        self._queue = queue
        self._statements = dict.fromkeys(statements)
        self._block = block
        self._read = BatchValues()
        self._task = asyncio.current_task()
        self._stopping = False
        self._dissolving = False
        for statement in statements:
            statement.holder = self

    async def run(self) -> int:
        """Run the batch, and return how many of its statements completed in it.

        Every other statement is failed, queued for another batch, or sent back to run in its own transaction.
        """
        try:
            try:
                await self._admit()
                if self._statements:
                    await self._execute()
                await self._commit()
            except (Exception, asyncio.CancelledError):
                self._task = None
                await self._block.rollback()
                raise
        except asyncio.CancelledError:
            if not self._stopping:  # the node is closing
                unknown = OutcomeUnknownError("the node stopped before it learned the outcome of the commit")
                self._fail(unknown if self._block.is_sealed else ShutdownError("the node is stopping"))
                raise
            self._retry(alone=self._dissolving)
        except (OutcomeUnknownError, InternalError) as error:
            self._fail(error)
        except TxndbError as error:
            self._retry(alone=not isinstance(error, RetryError))
        except Exception as error:  # noqa: BLE001 - the sessions report an internal error
            self._fail(error)
        else:
            self._task = None
            for statement in self._statements:
                statement.on_end(statement, is_final=statement.error is None or not statement.must_run_alone)
            self._queue.services.statements.count_batch(len(self._statements))
            return len(self._statements)
        return 0

    async def _admit(self) -> None:
        """Take one catalog lease for the whole batch, and remove the statements whose plans are not valid under that
        lease. They run in their own transactions.
        """
        block = self._block
        catalog = block.catalog_use.start_at_once()
        if catalog is None:
            raise TxndbError("the node has no catalog lease")
        catalog.name_types()
        last_checked = None
        for statement in list(self._statements):
            executable = statement.executable
            if executable.plan.has_effects and statement.context.sequences.are_values_void():
                self._send_alone(statement)
            elif statement.catalog is catalog and (executable is last_checked or may_run(executable, block)):
                last_checked = executable
                statement.context.join_batch(block)
            else:
                self._send_alone(statement)

    @abstractmethod
    async def _execute(self) -> None:
        """Run the statements until each has finished or has been removed from the batch."""

    @abstractmethod
    async def _commit(self) -> None:
        """End the snapshot or transaction. If this returns, the statements' results and errors are final."""

    def _remove(self, statement: BatchedStatement) -> None:
        """Remove a statement from the batch. If it has no age (wound-wait priority), it inherits the batch's.

        Ages must be unique (rule K3), so the tiebreaker is derived from this attempt's id. The tiebreaker of the
        batch's age is unsuitable, because several batches may have inherited it from the same statement.
        """
        del self._statements[statement]
        if statement.age is None and (txn := self._block.txn) is not None:
            statement.age = txn.age[0], txn.attempt_id + len(self._statements).to_bytes(2)

    def _send_alone(self, statement: BatchedStatement) -> None:
        self._remove(statement)
        statement.on_end(statement, is_final=False)

    def _fail(self, error: Exception) -> None:
        for statement in self._statements:
            statement.error = (
                type(error)(error.message, detail=error.detail) if isinstance(error, TxndbError) else error
            )
            statement.on_end(statement, is_final=True)

    def _retry(self, *, alone: bool) -> None:
        """Queue the statements of a failed batch for another batch.

        A statement runs in its own transaction instead if `alone` is set, if it was interrupted, or if it has failed
        too often.
        """
        for statement in list(self._statements):
            statement.attempts += 1
            if alone or statement.interruption is not None or statement.attempts >= ATTEMPTS_MAX:
                self._send_alone(statement)
            else:
                self._remove(statement)
                statement.start()
                self._queue.add(statement)

    def interrupt(self, statement: BatchedStatement) -> None:
        self.stop()

    def stop(self, *, dissolve: bool = False) -> None:
        """Abort the batch, unless its commit was already sent and may succeed (rule M7).

        With `dissolve`, each statement then runs in its own transaction instead of joining another batch.
        """
        self._dissolving |= dissolve
        if self._task is not None and not self._stopping and not self._block.is_sealed:
            self._stopping = True
            self._task.cancel()

    @property
    def is_interrupted(self) -> bool:
        return any(statement.interruption is not None for statement in self._statements)


class ReadBatch(StatementBatch):
    """Queries that read at one snapshot."""

    def __init__(self, queue: Queue, statements: list[BatchedStatement]) -> None:
        super().__init__(queue, statements, Block(queue.services, explicit=False, read_only=True))

    async def _execute(self) -> None:
        read = self._read
        waiting = list(self._statements)
        while waiting := [statement for statement in waiting if statement.wanted is not None]:
            keys = list({key: None for statement in waiting for key in statement.wanted or ()})
            read.values.update(zip(keys, await self._block.view.get(keys), strict=True))
            read.locks.update(dict.fromkeys(keys, Lock.SHARED))
            for statement in waiting:
                statement.call(read)

    async def _commit(self) -> None:
        self._block.catalog_use.check_lease()
        self._block.release()


class WriteBatch(StatementBatch):
    """INSERT, UPDATE and DELETE statements that commit as one transaction."""

    def __init__(self, queue: Queue, statements: list[BatchedStatement]) -> None:
        age = min((statement.age for statement in statements if statement.age is not None), default=None)
        block = Block(queue.services, explicit=False, age=age)
        super().__init__(queue, statements, block)
        assert block.txn is not None
        self._txn: Txn = block.txn
        self._txn.waits.no_wound = statements[0].no_wound
        self._txn.is_batch = len(statements) > 1
        if queue.busy_key or len(statements) == 1:  # Otherwise one request serves unrelated statements.
            statements[0].context.label_locks(block, statements[0].source.text)
        self._assuming_absent: list[BatchedStatement] = []
        """The INSERT statements that did not read their keys, and rely on the commit to check that the keys do not
        exist.
        """
        self._published_keys: set[bytes] = set()
        """The rows of published tables that finished statements have written."""
        self._postponed: list[BatchedStatement] = []
        """The statements that need one of those rows too, and must wait for the next batch."""

    async def _execute(self) -> None:
        if key := self._queue.busy_key:
            (self._read.values[key],) = await self._txn.get([key], Lock.EXCLUSIVE)
            self._read.locks[key] = Lock.EXCLUSIVE
        waiting = list(self._statements)
        while waiting := [statement for statement in waiting if self._advance(statement)]:
            waiting = await self._read_round(waiting)
        if self._postponed:
            self._requeue_postponed()

    def _requeue_postponed(self) -> None:
        """Put the postponed statements at the head of the queue, so that newer ones cannot starve them."""
        for statement in self._postponed:
            self._remove(statement)
            statement.start()
        self._queue.add_first(self._postponed)

    def _advance(self, statement: BatchedStatement) -> bool:
        """Run a statement with the values that the batch has read so far. Return whether it needs more keys."""
        locks = self._read.locks
        while (keys := statement.wanted) is not None:
            mode = statement.mode
            if mode is Lock.KEY_SHARE:
                if not all(map(self._read.parents.__contains__, keys)):
                    return True
            else:
                for key in keys:
                    if locks.get(key, 0) < mode and not self._assume_absent(statement, keys):
                        return True
            statement.call(self._read)
        if (result := statement.result) is None:
            if statement.must_run_alone:
                self._send_alone(statement)
        elif self._published_keys and self._repeats_published_row(result):
            self._postponed.append(statement)
        else:
            self._take_effect(statement, result)
        return False

    def _repeats_published_row(self, result: Outcome) -> bool:
        """Whether a statement would replace a version of this batch, which the stream must show (rule X10)."""
        return not self._published_keys.isdisjoint(result.writes)

    def _assume_absent(self, statement: BatchedStatement, keys: Sequence[bytes]) -> bool:
        """Try to let a plain INSERT skip reading `keys`, by assuming that they do not exist. Return whether it may.

        The commit checks the assumption.
        """
        executable = statement.executable
        if not executable.only_inserts or statement.mode is not Lock.EXCLUSIVE or statement.attempts:
            return False
        if executable.read_first_runs:
            executable.read_first_runs -= 1
            return False
        unknown = [key for key in keys if self._read.locks.get(key) is not Lock.EXCLUSIVE]
        if not self._read.values.keys().isdisjoint(unknown):
            return False
        self._txn.expect_absent(unknown)
        self._assuming_absent.append(statement)
        for key in unknown:
            self._read.values[key] = None
            self._read.locks[key] = Lock.EXCLUSIVE
        return True

    def _take_effect(self, statement: BatchedStatement, result: Outcome) -> None:
        executable = statement.executable
        assert executable.by_key is not None and executable.by_key.writer is not None
        self._txn.put_all(result.writes)
        self._read.values.update(result.writes)
        if prefixes := executable.published_prefixes:
            self._published_keys.update(key for key in result.writes if key.startswith(prefixes))
        for old, new in result.changes:
            self._block.count_rows(executable.by_key.writer.codec.table.id, len(old), len(new))

    async def _read_round(self, waiting: list[BatchedStatement]) -> list[BatchedStatement]:
        """Read the keys that the statements are waiting for, and return the statements that remain in the batch."""
        locks = self._read.locks
        values = self._read.values
        wanted: dict[Lock, dict[bytes, None]] = {}
        for statement in waiting:
            assert statement.wanted is not None
            wanted.setdefault(statement.mode, {}).update(dict.fromkeys(statement.wanted))
        busy: set[bytes] = set()
        for mode in (Lock.EXCLUSIVE, Lock.SHARED):
            if mode in wanted and (keys := [key for key in wanted[mode] if locks.get(key, 0) < mode]):
                locked_values = await self._txn.get_free(keys, mode)
                for key, value in locked_values.items():
                    values.setdefault(key, value)
                    locks[key] = mode
                if len(locked_values) < len(keys):
                    busy.update(key for key in keys if key not in locked_values)
        if parent_keys := list(wanted.get(Lock.KEY_SHARE, ())):
            present = await self._txn.lock_parents(parent_keys)
            self._read.parents.update({key: key in present for key in parent_keys})
        return [statement for statement in waiting if self._may_stay(statement, busy)] if busy else waiting

    def _may_stay(self, statement: BatchedStatement, busy: set[bytes]) -> bool:
        """Return whether a statement stays in the batch. It is removed if another transaction holds one of its keys."""
        if statement.mode is Lock.KEY_SHARE:
            return True
        for key in statement.wanted or ():
            if key in busy and self._read.locks.get(key, 0) < statement.mode:
                if self._queue.busy_key or statement.mode is not Lock.EXCLUSIVE:
                    self._send_alone(statement)
                else:
                    self._remove(statement)
                    statement.start()
                    self._queue.wait_for_lock(statement, key)
                return False
        return True

    async def _commit(self) -> None:
        self._block.catalog_use.check_lease()
        try:
            with self._txn.nowait_scope():
                await self._block.commit(batch_size=len(self._statements))
        except KeyExistsError:
            for statement in self._assuming_absent:
                statement.executable.read_first_runs = READ_FIRST_RUNS
            raise
        range_count = self._txn.committed_range_count
        if range_count == 1 or len(self._statements) == 1:
            for statement in self._statements:
                statement.range_count = range_count
