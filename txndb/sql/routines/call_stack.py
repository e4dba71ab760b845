"""Runs the SQL statements inside user-defined functions, and holds the state that a session's running functions share.

Invariants:
1. All functions run in the transaction of the outermost statement and on its task. They run under `bridged`, which lets
   synchronous code wait for asynchronous work.
2. Their catalog look-ups are recorded as dependencies of that transaction, like those of any statement, so that
   conflicting DDL is detected (rule D9).
3. A statement does not see what is written while it runs; nor do the functions it calls, unless they are volatile.
4. A table's definition cannot change while a statement is using the table (55006).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar, cast

from txndb.exceptions import (
    ConcurrentUpdateError,
    FeatureNotSupportedError,
    LimitError,
    LockTimeoutError,
    OverloadedError,
    SessionTimeoutError,
    SqlError,
    TxndbError,
    drop_tracebacks,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import wait
from txndb.sql.catalog.descriptors import DatabaseDesc, FunctionDesc, TableDesc, ViewDesc
from txndb.sql.catalog.newer_facts import NewerTableError
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import CacheInputs, Catalog
from txndb.sql.catalog.without_effect import is_setting_without_effect
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.executor.read_committed import RestartStatementError
from txndb.sql.executor.routine_runtime import NeedsRealRunError
from txndb.sql.optimizer.routine_bodies import DeclaredType
from txndb.sql.parse import ast
from txndb.sql.routines.compiled import Convert, PlannedStatement, converter
from txndb.sql.routines.dry_runs import DryRun
from txndb.sql.routines.shared_snapshot import SharedSnapshot
from txndb.sql.session.api import Result
from txndb.sql.session.audit_records import record_caught_error
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.configuration.settings import AUTHORIZATION, ROLE
from txndb.sql.session.planning.planner import may_run
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.session.running.execution import Execution
from txndb.sql.session.running.locking_query import LockingQuery
from txndb.sql.session.session import Session
from txndb.sql.session.statement_kinds import TRANSACTION_CONTROL
from txndb.sql.session.transactions import UNNAMED
from txndb.sql.types.core import RECORD, UNKNOWN, SqlType
from txndb.sql.types.nested.records import Record, type_of_record
from txndb.sql.types.representations import ValueKind
from txndb.txn.api import ReadView

T = TypeVar("T")

STEPS_A_TURN: Final = 500
"""How many PL/pgSQL statements run before yielding to other tasks and cancel requests: about a millisecond."""
STEPS_OF_SQL: Final = 25
CIRCUMSTANCES_MAX: Final = 32
CHECKED_MAX: Final = 1000
NOTICES_MAX: Final = 100_000
CONTEXT_LINES_MAX: Final = 50
SAFE_PATH: Final = "pg_catalog, pg_temp"
_NOT_FOUND: Final = (SqlState.UNDEFINED_FUNCTION, SqlState.UNDEFINED_TABLE, SqlState.UNDEFINED_OBJECT)


class RunningStatement(NamedTuple):
    """A running statement."""

    x: ExecContext
    relations: Collection[int] | None
    """The relations that it reads or modifies, or None for DDL."""
    subqueries: dict[Any, Any]
    unshared_calls: set[object]
    """The functions whose calls have failed to share their query."""


class CallStack:
    """The running functions and statements of one session."""

    block: Block
    """The session's open transaction. It is set only while a statement or function is running."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.context = session.context
        self.running: list[RunningStatement] = []
        self.snapshot: SharedSnapshot | None = None
        """The snapshot that a stable or immutable function reads, or None to read the transaction's current state."""
        self.places: list[Callable[[], str]] = []
        """For each running function, outermost first, a callable that returns its line of an error's CONTEXT."""
        self.steady = 0
        """The number of running stable or immutable functions. While it is not 0, functions may not write.

        `maintaining` also increments it, to forbid writes.
        """
        self.cursors_named = 0
        self.looped: list[Cursor] = []
        """The cursors that loops are iterating over."""
        self.commits = 0
        """The number of commits that procedures have made."""
        self.maintenance_path = SAFE_PATH
        """The `search_path` of `with_maintenance_path`."""
        self.dry_run: DryRun | None = None
        self._steps = 0
        self._checked: dict[tuple[object, ...], dict[Any, Any]] = {}

    @property
    def view(self) -> ReadView | None:
        """The view of `snapshot`, if there is one."""
        return None if self.snapshot is None else self.snapshot.view

    @property
    def may_share(self) -> bool:
        """Whether rows and rounds may share their work. They do not inside a dry run."""
        return self.context.may_batch and self.dry_run is None

    def step(self, count: int = 1) -> None:
        """Count CPU-only work, and yield to other tasks at intervals."""
        self._steps += count
        if self._steps >= STEPS_A_TURN:
            self._steps = 0
            wait(asyncio.sleep(0))
            if self.dry_run is not None:
                self.dry_run.count_turn()
            if self.block.txn is not None:
                wait(self.block.catalog_use.confirm_lease())

    def without_effects(self, work: Callable[[], T]) -> T:
        """Do `work` in a dry run that notes no statement."""
        return self.as_dry_run(DryRun(self.context.env, may_note=False), work)

    def as_dry_run(self, dry_run: DryRun | None, work: Callable[[], T]) -> T:
        """Return the result of `work`, or raise `NeedsRealRunError` if it has an error, a notice or an effect.

        Without a `dry_run`, it may read tables, and must have no effects of its own.
        """
        notices = self.context.notices
        position = notices.position
        outer = self.dry_run, notices.is_withheld
        self.dry_run, notices.is_withheld = dry_run, True
        try:
            result = work()
            if notices.position == position:
                return result
        except (*_CATCHABLE, LimitError, OverloadedError) as error:
            # Only a routine's handler, which a dry run skips, is a reason to wait for a lock once more.
            if isinstance(error, SessionTimeoutError) or (
                dry_run is None and isinstance(error, LockTimeoutError)
            ):
                raise
            drop_tracebacks(error)
        finally:
            self.dry_run, notices.is_withheld = outer
            if notices.position > position:
                notices.truncate(position)
        raise NeedsRealRunError

    def require_real_run(self) -> None:
        """End a dry run, before something that has an effect or could see the writes that it has left out."""
        if self.dry_run is not None:
            raise NeedsRealRunError

    def notice(self, severity: str, error: TxndbError) -> None:
        """Queue a notice for a RAISE below EXCEPTION level."""
        self.require_real_run()
        if len(self.session.notices) >= NOTICES_MAX:
            raise LimitError(f"a statement may have at most {NOTICES_MAX} unsent notices")
        self.session.notice(severity, error.code, error.message, error.hint, error.detail, may_refuse=True)

    def present_view(self) -> ReadView | None:
        """Return a snapshot of the present if the transaction reads the past, and otherwise None."""
        return self.context.services.kv.snapshot() if self.block.state.reads_past else None

    # --- the catalog

    def catalog(self) -> Catalog:
        """Return the transaction's catalog, which records each look-up as a dependency of the transaction."""
        return self.context.use_catalog(
            self.block.catalog_use.bound() or wait(self.block.catalog_use.current_catalog()), self.block
        )

    def checked(self) -> dict[Any, Any]:
        """Return a place for what has been looked up, and recorded as a dependency, in the client's running statement.

        Each catalog, snapshot, role and search path has its own.
        """
        info = self.context.info
        catalog = self.block.catalog_use.bound() if self.running else None
        if catalog is None:
            return {}
        circumstances = catalog, self.block, self.snapshot, info.privileges_key, info.search_path
        found = self._checked.get(circumstances)
        if found is None or len(found) >= CHECKED_MAX:
            if len(self._checked) >= CIRCUMSTANCES_MAX:
                self._checked.clear()
            found = self._checked[circumstances] = {}
        return found

    def forget_checks(self) -> None:
        self._checked.clear()

    def cached(
        self, key: object, make: Callable[[BindContext], T], weigh: Callable[[T], int] | None = None
    ) -> T:
        """Return `make(bind_context)`, cached under `key` and the role until a catalog entry that it looked up changes.

        Those look-ups become dependencies of the transaction, also on a cache hit. Anything else that the result
        depends on must be part of `key`. With the key None, the result is not cached. If sessions can vary the key
        without limit, `weigh` must return the result's weight in the cache.
        """
        checked = self.checked()
        if (known := checked.get(key)) is not None:
            return cast(T, known[0])
        block = self.block
        context = self.context
        catalog_use = block.catalog_use
        while True:
            catalog = catalog_use.bound() or wait(catalog_use.current_catalog())
            found = catalog.memo.get(catalog, (key, context.info.privileges_key))
            if found is None:
                uses: set[LookupKey] = set()
                outer = context.functions.catalog
                recording = catalog.recording(uses)
                context.functions.catalog = recording
                st = BindContext(recording, context.info, context.services.virtual, [], context.env)
                try:
                    found = make(st), frozenset(uses), st.reads_catalog
                except TxndbError:
                    if catalog_use.may_use(frozenset(uses)):
                        raise
                finally:
                    context.functions.catalog = outer
                if found is not None and key is not None:
                    weight = 0 if weigh is None else weigh(found[0])
                    catalog.memo.put(
                        catalog, (key, context.info.privileges_key), found, CacheInputs(recording), weight
                    )
            if (
                found is not None
                and catalog_use.may_use(found[1])
                and (not found[2] or catalog_use.may_read_catalog())
            ):
                if key is not None:
                    checked[key] = found
                return cast(T, found[0])
            wait(catalog_use.wait_until_usable())

    def convert(self, value: Datum, source: SqlType, target: DeclaredType, domain_id: int = 0) -> Datum:
        """Convert a value as an assignment to the target type does. It is not checked against `domain_id`, which its
        column has already.
        """
        wanted = target.type
        if domain_id and domain_id == target.domain_id and source.oid == wanted.oid:
            target = DeclaredType(wanted)
        field_domain_ids: tuple[int, ...] = ()
        if value is None:
            if not target.domain_id:
                return None
            source = UNKNOWN
        elif source == wanted and not target.domain_id and not wanted.fields:
            return value
        elif source.kind == ValueKind.RECORD:
            if wanted == RECORD:
                return value
            source = type_of_record(value)
            field_domain_ids = value.domain_ids if isinstance(value, Record) else ()
        elif wanted == RECORD:
            raise sql_error(
                SqlState.DATATYPE_MISMATCH, "cannot assign non-composite value to a record variable"
            )
        return self.converter(source, target, field_domain_ids)(value, self.context.env)

    def converter(
        self, source: SqlType, target: DeclaredType, field_domain_ids: tuple[int, ...] = ()
    ) -> Convert:
        return self.cached(
            (source, target, field_domain_ids), lambda st: converter(st, source, target, field_domain_ids)
        )

    def plan(self, source: Source) -> PlannedStatement:
        """Return a statement's plan, ready to run."""
        adapt = None if self.snapshot is None else self.snapshot.adapt
        try:
            _, found = wait(self.session.planner.planned(source, self.block, adapt))
        except NewerTableError:
            if self.snapshot is not None and self.snapshot.may_restart:
                raise RestartStatementError from None
            raise
        if found.plan.as_of is not None:
            raise FeatureNotSupportedError("AS OF SYSTEM TIME is not supported in a function")
        planned = PlannedStatement(found, self.context.info)
        self.context.env.volatile_count += planned.is_volatile
        return planned

    def is_current(self, planned: PlannedStatement) -> bool:
        """Return whether a cached plan is still valid."""
        catalog = self.block.catalog_use.bound()
        if catalog is not None and self.snapshot is not None:
            catalog = self.snapshot.adapt(catalog)
        found = planned.found
        return (
            catalog is not None
            and found.inputs.unchanged_in(catalog)
            and planned.search_path == self.context.info.search_path
            and planned.privileges_key == self.context.info.privileges_key
            and may_run(found, self.block)
        )

    # --- statements

    def run(self, found: Executable, values: Sequence[Datum], wanted: int = 0) -> tuple[int, Sequence[Row]]:
        """Run a planned statement. A query may stop after the first `wanted` rows."""
        execution = self.execution(found, values)
        if self.snapshot is None and found.by_key is not None and not found.has_variants:
            count, rows = wait(execution.run_to_end())
            return (
                (min(count, wanted), rows[:wanted])
                if wanted and found.by_key.writer is None
                else (count, rows)
            )
        return wait(execution.run(partial(found.first, count=wanted) if wanted else found.run))

    def open_locking(self, found: Executable, values: Sequence[Datum]) -> LockingQuery:
        """Start the query of a cursor with a locking clause. Its rows are chosen now, and locked as they are read."""
        query = LockingQuery(self.execution(found, values))
        wait(query.materialize())
        return query

    def execution(self, found: Executable, values: Sequence[Datum]) -> Execution:
        self.require_real_run()
        self.step(STEPS_OF_SQL)
        block = self.block
        snapshot = self.snapshot
        catalog = block.catalog_use.bound() or wait(block.catalog_use.current_catalog())
        x = self.context.exec_context(block, catalog if snapshot is None else snapshot.adapt(catalog), ())
        if snapshot is not None:
            x.view = snapshot.view
        return Execution(self.session.transactions, block, found, x, values)

    def utility(self, source: Source, values: Sequence[Datum]) -> Result:
        """Run a utility statement."""
        self.require_real_run()
        node = source.node
        session = self.session
        assert node is not None
        if isinstance(node, _NOT_IN_FUNCTIONS):
            raise FeatureNotSupportedError(f"{source.text.split()[0].upper()} is not allowed in a function")
        self.step(STEPS_OF_SQL)
        before = self.catalog()
        result = wait(session.utilities.run(session, node, source, values, self.block))
        if isinstance(node, ast.DeclareCursor):
            wait(session.queries.cursors[node.name].materialize())
        if self.block.catalog_use.own_ddl and (after := self.catalog()).descriptors is not before.descriptors:
            self._check_not_in_use(before, after, result.tag)
            self.share_catalog()
        return result

    def _check_not_in_use(self, before: Catalog, after: Catalog, what: str) -> None:
        base = self.block.catalog_use.base
        assert base is not None
        for running in self.running:
            if running.relations is None:
                raise FeatureNotSupportedError(f"{what} is not supported in a function that DDL calls")
            for old in map(before.descriptors.get, running.relations):
                if not isinstance(old, TableDesc | ViewDesc):
                    continue
                # Another transaction's GRANT may have replaced the committed descriptor meanwhile.
                if after.descriptors.get(old.id) not in (old, base.descriptors.get(old.id, old)):
                    raise in_use(what, old.name)

    def share_catalog(self) -> None:
        """Give the running statements, other than DDL, the current catalog, after a function has run or rolled back
        DDL.
        """
        catalog = self.catalog()
        for running in self.running:
            if running.relations is not None:
                running.x.catalog = catalog

    @contextmanager
    def within(self, function: FunctionDesc) -> Iterator[None]:
        """Take on the role and the settings of a routine, for the duration of a call."""
        dry_run = self.dry_run
        identity = self.context.identity
        with (
            nullcontext() if function.security == "invoker" else identity.acting_as(None, function.owner_id),
            self.settings(function.settings) if function.settings else nullcontext(),
        ):
            if dry_run is None:
                yield
                return
            outer = dry_run.functions
            dry_run.functions = (*outer, function)
            yield
            dry_run.functions = outer

    @contextmanager
    def settings(self, settings: Sequence[tuple[str, str]]) -> Iterator[None]:
        """Apply the SET clauses of CREATE FUNCTION for the duration of a call.

        Afterward the old values return, also if the body ran SET LOCAL on them. A plain SET in the body stays in
        effect.
        """
        own = self.context.settings
        names = [name.lower() for name, _ in settings]
        names += [ROLE] * (AUTHORIZATION in names)
        before = [(name, own.values.get(name), name in own.replaced) for name in names]
        path_version = None
        try:
            for name, value in settings:
                try:
                    own.set_for(name, value, local=True)
                except SqlError:  # earlier releases stored any value for a setting without effect
                    if not is_setting_without_effect(name):
                        raise
            if names == ["search_path"]:
                self.context.apply_search_path()
                path_version = self.context.full_settings_version
            else:
                self.session.transactions.settings_changed()
            yield
        finally:
            for name, old, was_local in before:
                if name in own.replaced:
                    own.put_back(name, old, local=was_local)
            if path_version == self.context.full_settings_version:
                self.context.apply_search_path()
            else:
                self.session.transactions.settings_changed()

    @contextmanager
    def maintaining(self, catalog: Catalog, owner_id: int) -> Iterator[None]:
        """Run as the owner of another role's table or view while a command evaluates that relation's expressions.

        This keeps the owner's functions from gaining this session's privileges. They run with the owner's, their
        changes to settings are undone, and they may not write unless the owner is a superuser.
        """
        if owner_id == self.context.info.role_id:
            yield
            return
        settings = self.context.settings
        distrusted = not self.context.info.acl_checker(catalog).of(owner_id).superuser
        before = dict(settings.values), dict(settings.replaced)
        self.steady += distrusted
        try:
            with self.context.identity.acting_as(catalog, owner_id):
                yield
        finally:
            self.steady -= distrusted
            settings.values, settings.replaced = before
            self.session.transactions.settings_changed()

    @contextmanager
    def with_maintenance_path(self) -> Iterator[None]:
        """Evaluate the expressions of an index, or the query of a materialized view, regardless of the session's path.

        Otherwise the session would choose which routines run with the owner's privileges, and which keys an index
        gets. The session's temporary objects are hidden for the same reason, unless it acts as itself.
        """
        info = self.context.info
        temporary = info.temporary
        if info.role_id != self.context.identity.outer_user.id:
            info.temporary = ""
        try:
            with self.settings([("search_path", self.maintenance_path)]):
                yield
        except SqlError as error:
            if error.code in _NOT_FOUND:
                error.hint = (
                    f"Maintenance runs with search_path = {self.maintenance_path}. Qualify the names in the "
                    "routine, or run ALTER FUNCTION ... SET search_path."
                )
            raise
        finally:
            info.temporary = temporary
            self.session.transactions.settings_changed()

    @contextmanager
    def visiting(self, catalog: Catalog, database: DatabaseDesc) -> Iterator[None]:
        """Let functions run in a database that the statement is filling, with its `catalog`. They may not write."""
        info = self.context.info
        catalog_use = self.block.catalog_use
        before = info.database, info.database_id, catalog_use.catalog
        info.database, info.database_id = database.name, database.id
        catalog_use.set_catalog(catalog)
        self.context.use_catalog(catalog, self.block)
        self.steady += 1
        try:
            yield
        finally:
            self.steady -= 1
            info.database, info.database_id, catalog_use.catalog = before

    def attempt(self, work: Callable[[], T], catches: Callable[[TxndbError], bool]) -> T | TxndbError:
        """Run `work` in a subtransaction, for a PL/pgSQL block with an EXCEPTION clause, and return its result.

        If it raises an error that `catches` accepts, roll back its effects and return the error. An aborted transaction
        or a cancel is never caught. Nor is any error once the transaction is known to have lost a lock, because a
        rollback to a savepoint cannot undo that (rule K7). A lock loss that is not yet known makes the commit fail, as
        after any read.
        """
        if self.dry_run is not None:  # Any error ends it.
            return work()
        block = self.block
        transactions = self.session.transactions
        with transactions.subtransaction(block):
            try:
                return work()
            except _CATCHABLE as error:
                if isinstance(error, SessionTimeoutError) or not catches(error):
                    raise
                wait(self.block.catalog_use.confirm_lease())
                self.context.identity.redact_error(error)
                record_caught_error(self.context, error)
                mark = wait(transactions.rollback_to(block, UNNAMED))
                self.share_catalog()
                self.forget_checks()
                if block.txn is not None:
                    if block.txn.has_abandoned_requests:
                        wait(block.txn.release_abandoned_locks())
                    if not block.locks_reads and not self.session.queries.any_unfinished:
                        wait(block.txn.downgrade_locks(mark.locks))
                return error

    def next_transaction(self, *, commit: bool, chain: bool, isolation: str | None) -> None:
        """Run COMMIT or ROLLBACK in a procedure, and begin a new transaction. Cursors that FOR loops are reading stay
        open.
        """
        transactions = self.session.transactions
        queries = self.session.queries
        for cursor in self.looped:
            wait(cursor.read_to_end())
        going_on = {name: cursor for name, cursor in queries.cursors.items() if cursor in self.looped}
        wait(self.block.catalog_use.confirm_lease())
        wait(transactions.commit_implicit() if commit else transactions.drop_implicit())
        self.commits += commit
        ended = self.block
        ended.key_changes = None  # Its cursors can no longer change their rows.
        self.block = transactions.open_implicit(isolation or (ended.isolation if chain else None))
        if chain and ended.read_only:
            self.block.set_read_only(True)
        self.session.guard.restart_transaction_timeout()
        wait(self.block.catalog_use.expect_write())
        self.context.exec_context(self.block, self.catalog(), ())
        queries.cursors |= going_on

    def backtrace(self) -> str:
        """Return the CONTEXT text for an error: one line for each running function, innermost first."""
        return "\n".join(place() for place in self.places[: -CONTEXT_LINES_MAX - 1 : -1])


def in_use(what: str, table: str) -> SqlError:
    """Return the error (55006) for DDL on a table that a running statement is using."""
    return sql_error(
        SqlState.OBJECT_IN_USE,
        f'cannot {what} "{table}" because it is being used by active queries in this session',
    )


_CATCHABLE: Final = (SqlError, FeatureNotSupportedError, LockTimeoutError, ConcurrentUpdateError)
_NOT_IN_FUNCTIONS: Final = (*TRANSACTION_CONTROL, ast.Copy)
