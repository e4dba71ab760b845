"""The interface to user-defined functions and triggers for the layers below `sql.routines`, which implements it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Protocol, TypeVar, cast

from txndb.datum import Datum
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.read_committed import read_committed_view
from txndb.sql.executor.statement_snapshot import StatementSnapshot
from txndb.sql.executor.trigger_events import TriggerEvent
from txndb.sql.optimizer.routine_bodies import DeclaredType
from txndb.sql.types.context import EvalContext, RoutineCalls
from txndb.sql.types.core import SqlType
from txndb.sql.types.nested.records import Record

T = TypeVar("T")


class ActiveCalls(Protocol):
    """The functions and statements that are running in a session. See `routines.call_stack.CallStack`."""

    places: list[Callable[[], str]]

    def convert(self, value: Datum, source: SqlType, target: DeclaredType) -> Datum: ...
    def settings(self, settings: Sequence[tuple[str, str]]) -> AbstractContextManager[None]: ...
    def maintaining(self, catalog: Catalog, owner_id: int) -> AbstractContextManager[None]: ...


class RoutineRuntime(RoutineCalls, Protocol):
    """The interface for calling user-defined functions and triggers. `routines.runtime.Routines` implements it."""

    watchers: list[StatementSnapshot]

    @property
    def call_stack(self) -> ActiveCalls: ...
    async def entered(
        self,
        x: ExecContext,
        work: Callable[[], Coroutine[Any, Any, T]],
        relations: Collection[int] | None = (),
    ) -> T: ...
    def fire(self, firing: TriggerEvent) -> Record | None: ...
    def holds(self, firing: TriggerEvent) -> bool: ...


def routines_of(env: EvalContext) -> RoutineRuntime:
    """Return the runtime of the session that `env` belongs to."""
    return cast(RoutineRuntime, env.routines)


@contextmanager
def statement_snapshot(x: ExecContext) -> Iterator[StatementSnapshot]:
    """Provide a view of the tables as the statement sees them on entry, which hides all writes inside the
    `with` block.
    """
    read_committed = read_committed_view(x.view)
    snapshot = StatementSnapshot(x.view, x.work, restores_rows=read_committed is None)
    watchers = routines_of(x.env).watchers
    watchers.append(snapshot)
    try:
        with nullcontext() if read_committed is None else read_committed.hiding_writes():
            yield snapshot
    finally:
        watchers.remove(snapshot)
