"""The status of a session as other sessions see it (`registry.RegisteredSession`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Final

from txndb.exceptions import SessionTimeoutError, TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.shortage import SCRATCH, Owner, Readiness
from txndb.ranges.api import YieldPolicy
from txndb.resources.scheduler import Tenant
from txndb.sql.catalog.activity import SessionState
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session.api import Notice
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.configuration.settings import MESSAGE_LEVELS
from txndb.sql.session.guard import Guard
from txndb.sql.session.monitoring.callers import Caller
from txndb.sql.session.monitoring.wait_notices import NOTICE_AFTER_US
from txndb.sql.session.shared.redaction import for_log
from txndb.sql.session.shared.registry import PatientWait, PendingWait
from txndb.sql.session.tenants import assign_tenant
from txndb.sql.session.transactions import Transactions
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

QUERY_CHARS: Final = 1023
_CONTENTS: Final[dict[str, str]] = {
    MemoryKind.RESULT: "cursors and results",
    MemoryKind.QUERY: "open queries",
    MemoryKind.VALUE: "large values",
    MemoryKind.WRITE_BUFFER: "uncommitted writes",
    MemoryKind.DEFINITIONS: "temporary objects and uncommitted DDL",
}
"""What a client is told about the kinds of memory whose names do not explain themselves."""


class BackendStatus:
    """A session's entry in the registry, which exists for the session's lifetime."""

    def __init__(self, transactions: Transactions, guard: Guard) -> None:
        self._transactions = transactions
        self._guard = guard
        self._context = transactions.context
        self._opened_us = self._context.services.wall_us()
        self.query = ""
        """The text of the latest query."""
        self._redact = lru_cache(maxsize=1)(for_log)
        self._context.info.query = lambda: self.query
        self.on_end: Callable[[TxndbError], None] | None = None
        """Called to notify the connection that this session has been terminated, and why."""
        self.send_notice: Callable[[Notice], None] | None = None
        """Sends a notice to the client at once. Only a session with a connection has this."""
        self.caller: Caller | None = None
        """The program's thread or task that uses the session. Only a connection to an embedded node has one."""
        self._warned_us = 0
        self._warnings: list[str] = []
        """The warnings that the caller has had about the statement that began at `_warned_us`."""
        self.is_walsender = False
        self.slot_snapshots: dict[str, int] = {}
        """The snapshot that CREATE_REPLICATION_SLOT has exported, until the next replication command."""
        self._explained_us = 0
        """The start of the last statement that got a notice about its wait."""
        self._survived_bytes: dict[bool, int] = {}
        """What the session still held after a shortage of scratch space (True) or memory had failed its statement."""

    @property
    def process_id(self) -> int:
        """The backend process id."""
        return self._context.info.backend_pid

    @property
    def role_id(self) -> int:
        """The id of the login role."""
        return self._context.identity.login.id

    @property
    def tenant(self) -> Tenant:
        return self._context.flow.tenant

    def on_site_role(self) -> None:
        self._context.apply_site_role()

    def update_tenant(self, catalog: Catalog) -> None:
        """Update the session's share and limits in admission control from a new version of the catalog."""
        assign_tenant(self._context, catalog)

    def _open_block(self) -> Block | None:
        block = self._transactions.latest
        return (
            block
            if block is not None and (block.catalog_use.lease or block is self._transactions.current)
            else None
        )

    def state(self) -> SessionState:
        """Report the session's current activity."""
        info = self._context.info
        guard = self._guard
        block = self._open_block()
        if guard.runs or (block is not None and not block.explicit):
            state = "active"
        elif block is None:
            state = "idle"
        elif block.state.has_failed:
            state = "idle in transaction (aborted)"
        else:
            state = "idle in transaction"
        report = SessionState(
            process_id=info.backend_pid,
            database_id=info.database_id,
            database=info.database,
            user=self._context.identity.login.name,
            role_id=self.role_id,
            application=info.application_name,
            client=info.connection.client,
            tls=info.connection.tls,
            state=state,
            query=self._redact(self.query[:QUERY_CHARS]),
            opened_us=self._opened_us,
            query_us=guard.began_us,
            changed_us=max(self._opened_us, guard.began_us, guard.ended_us),
            advisory=self._context.locks.held(),
            wants=self._context.locks.wanted,
            progress=info.progress,
            copying=info.copying,
            copy_statement=info.copy_statement,
            is_queued=self._context.flow.queue is not None,
            snapshots=self.shared_snapshots(),
            slots=info.slots,
            is_walsender=self.is_walsender,
            is_internal=info.is_internal,
            awaits_catalog=guard.awaits_lease,
        )
        if block is not None and (txn := block.txn) is not None:
            report.transaction_us = txn.start_wall_us
            report.attempt = txn.attempt_id
            report.age = txn.age[0]
            report.no_wound = txn.no_wound
            report.changes_schema = txn.waits.has_metadata_lock or (txn.no_wound and txn.waits.changes_schema)
            report.can_give_way = txn.waits.give_way is not None
            report.asking = txn.waits.pending_request
            report.blocked_ddl_ages = txn.waits.blocked_ddl_ages
            report.blocked_ddl_age = (0, *report.blocked_ddl_ages)[-1]
            report.locks_catalog = txn.waits.locks_catalog
            report.has_only_read = bool(txn.waits.yield_policy)
            report.defining = block.catalog_use.own_ddl and block is not self._transactions.current
        elif block is not None:
            report.transaction_us = block.time_us + UNIX_EPOCH_US if block.time_us else guard.began_us
        return report

    async def blocks_others(self) -> bool:
        """Return whether a session on any node is waiting for this one."""
        if not self._transactions.holds_locks():
            return False
        waits = (await self._context.services.sessions.survey()).blocking()
        return any(self.process_id in blockers for blockers in waits.values())

    def shared_snapshots(self) -> dict[str, int]:
        """Return the snapshots that the open transaction has exported or imported."""
        block = self._transactions.current
        return (
            self.slot_snapshots if block is None or block.state.is_aborted else block.shared_snapshots or {}
        )

    def timestamps_in_use(self) -> list[int]:
        """Return the timestamps whose row versions the session may still read (rule Z5).

        A session that has been idle for as long as versions are kept has only its shared snapshots, because other
        sessions may work with those.
        """
        timestamps = list(self.shared_snapshots().values())
        guard = self._guard
        services = self._context.services
        is_running = guard.runs or self._context.info.copy_statement is not None
        block = self._transactions.latest if is_running else self._open_block()
        if block is None or block.state.is_aborted:
            return timestamps
        idle_us = services.wall_us() - max(guard.began_us, guard.ended_us)
        if is_running or not block.explicit or idle_us < services.kv.limits.versions_us:
            # A read-write transaction reads and ingests at no timestamp below its start.
            at = block.snapshot.timestamp if block.snapshot is not None else block.txn and block.txn.age[0]
            timestamps += [at] if at else []
        return timestamps

    def patient_wait(self) -> PatientWait | None:
        """Return the session's wait if it never wounds its blocker, and others could be waiting for the session."""
        block = self._open_block()
        txn = block.txn if block is not None else None
        locks = self._context.locks
        if locks.wanted is not None:
            return PatientWait(b"", locks.wait_number) if txn is not None or locks.holds_any else None
        if txn is None:
            return None
        waits = txn.waits
        if waits.pending_request and (txn.no_wound or waits.has_metadata_lock):
            return PatientWait(txn.attempt_id, waits.pending_request, waits.give_way)
        if waits.is_shut_out and waits.has_metadata_lock:  # Two owners of locks may wait for each other.
            return PatientWait(txn.attempt_id, 0)
        return None

    def fail_wait(self, error: TxndbError) -> None:
        """End the session's patient wait with `error`."""
        if self._context.locks.wanted is not None:
            self._context.locks.fail_wait(error)
        else:
            self._guard.interrupt(error)

    def unexplained_wait(self) -> PendingWait | None:
        """Return the wait of a statement that may be blocked by another session, unless it has had its notice."""
        began_us = self._guard.began_us
        if not self._guard.runs or began_us == self._explained_us or self.send_notice is None:
            return None
        return self._lock_wait(began_us)

    def _lock_wait(self, began_us: int) -> PendingWait | None:
        if self._context.locks.wanted is not None:
            return PendingWait(began_us)
        block = self._open_block()
        if block is None or block.txn is None:
            return None
        waits = block.txn.waits
        lease = block.catalog_use.lease
        if waits.requests_metadata_lock or (lease is not None and lease.changes is not None):
            return PendingWait(began_us, block.txn.attempt_id, waits.pending_request)
        if not waits.pending_request:
            return None
        is_migration = waits.changes_schema or (lease is not None and lease.runs_ddl)
        is_expected = waits.no_wound and not (is_migration or self._context.timeouts.lock_us)
        return PendingWait(began_us, block.txn.attempt_id, waits.pending_request, is_expected)

    def explain_wait(self, notice: Notice) -> None:
        """Tell the client why its statement waits: in a notice, or in the error of a lock timeout that is due soon."""
        self._explained_us = self._guard.began_us
        if 0 < self._context.timeouts.lock_us <= 2 * NOTICE_AFTER_US:
            self._guard.add_to_lock_timeout(notice)
            return
        min_level = MESSAGE_LEVELS[self._context.settings.get("client_min_messages")]
        if self.send_notice is not None and min_level <= MESSAGE_LEVELS["notice"]:
            self.send_notice(notice)

    def unlimited_wait(self) -> PendingWait | None:
        """Return the wait of a statement that may be blocked by another session, unless the session has a timeout."""
        timeouts = self._context.timeouts
        guard = self._guard
        if not guard.runs or timeouts.lock_us or timeouts.statement_s or timeouts.transaction_s:
            return None
        block = self._open_block()
        if guard.awaits_lease or (
            block is not None and block.txn is not None and block.txn.waits.is_shut_out
        ):
            return PendingWait(guard.began_us)
        return self._lock_wait(guard.began_us)

    def keeps_waiting(self, other: BackendStatus) -> bool:
        """Return whether another session must stay idle for as long as this one waits, since they have one caller."""
        if other is self or self.caller is None or other.caller is None:
            return False
        return self.caller.keeps_waiting(other.caller)

    def has_idle_timeout(self) -> bool:
        """Return whether a timeout ends the session if it stays idle."""
        return self._context.timeouts.idle(self._open_block() is not None, 0.0) is not None

    def yields_by_itself(self) -> bool:
        """Return whether the open transaction has yielded, or does so after `txndb.reader_yield_after`."""
        block = self._open_block()
        txn = block.txn if block is not None else None
        return txn is not None and (txn.yield_ts != 0 or txn.waits.yield_policy == YieldPolicy.AFTER_DELAY)

    def warn_caller(self, message: str, afterward: Callable[[], None]) -> None:
        """Send the caller a warning, unless the running statement has had it. `Caller` explains `afterward`."""
        assert self.caller is not None and self.send_notice is not None
        if self._warned_us != self._guard.began_us:
            self._warned_us = self._guard.began_us
            self._warnings = []
        if message not in self._warnings:
            self._warnings.append(message)
            self.caller.queue_warning(message, afterward)
            self.send_notice(Notice("WARNING", SqlState.WARNING, message))

    def yield_locks(self) -> None:
        """Make the open transaction yield, if it is idle and has only read (rule K10)."""
        block = self._open_block()
        if block is not None and block.txn is not None and not self._guard.runs:
            block.txn.yield_now()

    def owners(self) -> tuple[Owner, ...]:
        """Return the names under which the session and its transaction hold memory or scratch space."""
        block = self._open_block()
        txn = block.txn if block is not None else None
        return (self.process_id,) if txn is None else (self.process_id, txn.attempt_id)

    def readiness(self) -> Readiness:
        """Return whether the session can give way in a shortage."""
        guard = self._guard
        if self._transactions.is_sealed:
            return Readiness.UNABLE
        if guard.is_ending or guard.is_interrupted:
            return Readiness.LEAVING
        can_end = self.on_end is not None and not guard.runs
        return Readiness.ABLE if guard.can_interrupt or can_end else Readiness.UNABLE

    def give_way(self, error: TxndbError, held: Mapping[str, int]) -> None:
        """Relieve a shortage: fail the running statement with `error`, or end the session if it is idle (rule A5).

        A busy session ends too, if most of what it holds has already survived a statement that was failed for this.
        """
        guard = self._guard
        is_scratch = SCRATCH in held
        kept_bytes = min(self._lasting_bytes(is_scratch), self._survived_bytes.get(is_scratch, 0))
        if guard.can_interrupt and (self.on_end is None or 2 * kept_bytes < sum(held.values())):
            guard.after_interrupt = partial(self._note_survivors, is_scratch)
            guard.interrupt(error)
            return
        largest_first = sorted(held.items(), key=lambda item: -item[1])
        contents = ", ".join(f"{size} bytes in {_CONTENTS.get(kind, kind)}" for kind, size in largest_first)
        self._terminate(
            SessionTimeoutError(
                error.code,
                f"terminating connection: {error.message}",
                detail=f"Its role held the most on this node, and this session held {contents}.",
                hint="Close cursors and end transactions when they are no longer needed, or run DISCARD ALL.",
            )
        )

    def _lasting_bytes(self, is_scratch: bool) -> int:
        holdings = self._context.holdings
        return holdings.budget.scratch_bytes[self.process_id] if is_scratch else holdings.bytes

    def _note_survivors(self, is_scratch: bool) -> None:
        self._survived_bytes[is_scratch] = self._lasting_bytes(is_scratch)

    def signal(self, *, terminate: bool) -> None:
        """Cancel the running statement, or terminate the session.

        A commit that was already sent is not interrupted, because the client must be told its true outcome (rule M7).
        """
        if not terminate:
            self._guard.cancel()
            return
        self._terminate(
            SessionTimeoutError(
                SqlState.ADMIN_SHUTDOWN, "terminating connection due to administrator command"
            )
        )

    def _terminate(self, error: SessionTimeoutError) -> None:
        self._guard.end(error)
        if self.on_end is not None:
            self.on_end(error)
