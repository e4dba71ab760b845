"""The interface to user-defined functions and triggers for the layers below `sql.routines`, which implements it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol, TypeVar, cast

from txndb.exceptions import TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import DatabaseDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.context import ExecContext, WriteWatcher
from txndb.sql.executor.statement_snapshot import WrittenRows
from txndb.sql.executor.trigger_events import TriggerEvent
from txndb.sql.optimizer.routine_bodies import DeclaredType
from txndb.sql.types.context import EvalContext, RoutineCalls
from txndb.sql.types.core import SqlType
from txndb.sql.types.nested.records import Record
from txndb.txn.api import ReadView

T = TypeVar("T")
Checkpoint = Callable[[], None]
"""Puts some state back as it was when the checkpoint was made."""


class NeedsRealRunError(Exception):
    """A routine is about to do something that a dry run cannot do (`routines.dry_runs`)."""


class ActiveCalls(Protocol):
    """The functions and statements that are running in a session. See `routines.call_stack.CallStack`."""

    places: list[Callable[[], str]]
    maintenance_path: str

    @property
    def view(self) -> ReadView | None: ...
    @property
    def may_share(self) -> bool: ...
    def convert(self, value: Datum, source: SqlType, target: DeclaredType) -> Datum: ...
    def settings(self, settings: Sequence[tuple[str, str]]) -> AbstractContextManager[None]: ...
    def without_effects(self, work: Callable[[], T]) -> T: ...
    def require_real_run(self) -> None: ...
    def present_view(self) -> ReadView | None: ...
    def visiting(self, catalog: Catalog, database: DatabaseDesc) -> AbstractContextManager[None]: ...
    def attempt(self, work: Callable[[], T], catches: Callable[[TxndbError], bool]) -> T | TxndbError: ...
    def notice(self, severity: str, error: TxndbError) -> None: ...
    def with_maintenance_path(self) -> AbstractContextManager[None]: ...
    def maintaining(self, catalog: Catalog, owner_id: int) -> AbstractContextManager[None]: ...


class RoutineRuntime(RoutineCalls, Protocol):
    """The interface for calling user-defined functions and triggers. `routines.runtime.Routines` implements it."""

    watchers: list[WriteWatcher]

    @property
    def call_stack(self) -> ActiveCalls: ...
    async def entered(
        self,
        x: ExecContext,
        work: Callable[[], Coroutine[Any, Any, T]],
        relations: Collection[int] | None = (),
    ) -> T: ...
    def fire(self, firing: TriggerEvent) -> Record | None: ...
    def run_rounds(
        self, items: Sequence[T], play: Callable[[T], None], save: Callable[[], Checkpoint]
    ) -> None: ...
    def holds(self, firing: TriggerEvent) -> bool: ...


def routines_of(env: EvalContext) -> RoutineRuntime:
    """Return the runtime of the session that `env` belongs to."""
    return cast(RoutineRuntime, env.routines)


@contextmanager
def watching_writes(x: ExecContext) -> Iterator[WrittenRows]:
    """Record the rows that a statement, its functions and its triggers write inside the `with` block."""
    written = WrittenRows(x)
    watchers = routines_of(x.env).watchers
    watchers.append(written)
    try:
        yield written
    finally:
        watchers.remove(written)


def written_rows(x: ExecContext) -> WrittenRows:
    """Return the record of the innermost `watching_writes`."""
    return next(
        watcher for watcher in reversed(routines_of(x.env).watchers) if isinstance(watcher, WrittenRows)
    )
