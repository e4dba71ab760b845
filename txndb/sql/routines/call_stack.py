"""Statements inside statements: what the functions of one session share while they run.

Invariants:
1. All run in the transaction of the outermost statement, on its task, and `bridged`.
2. Whatever they use of the catalogue is used in that transaction, as by any statement (rule D9).
3. A statement does not see what is written while it runs; nor do the functions it calls, unless they are volatile.
4. No definition of a table changes under a statement that is using it (55006).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple, TypeVar, cast

from txndb.errors import (
    FeatureNotSupportedError,
    LimitError,
    LockTimeoutError,
    SessionTimeoutError,
    SqlError,
    TxndbError,
    sql_error,
)
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import wait
from txndb.sql.catalog.descriptors import TableDesc, ViewDesc
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.executable import Executable
from txndb.sql.optimizer.routine_bodies import Declared
from txndb.sql.parse import ast
from txndb.sql.routines.compiled import Planned, converter
from txndb.sql.session.api import Result
from txndb.sql.session.block import Block
from txndb.sql.session.planning.source import Source
from txndb.sql.session.queries.cursors import Cursor
from txndb.sql.session.session import Session
from txndb.sql.session.settings import AUTHORIZATION, ROLE
from txndb.sql.types.core import RECORD, UNKNOWN, SqlType
from txndb.sql.types.nested.records import type_of_record
from txndb.txn.api import ReadView

T = TypeVar("T")

STEPS_A_TURN: Final = 500
"""Statements of PL/pgSQL before the node's other work, and a cancel, have a turn: about a millisecond."""
STEPS_OF_SQL: Final = 25
NOTICES_MAX: Final = 100_000
CONTEXT_LINES_MAX: Final = 50


class Running(NamedTuple):
    """A statement that is under way."""

    x: ExecContext
    relations: Collection[int] | None
    """What it reads or changes; None for DDL."""
    subqueries: dict[Any, Any]


class CallStack:
    """One session's."""

    block: Block
    """The transaction, while anything runs."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.context = session.context
        self.running: list[Running] = []
        self.view: ReadView | None = None
        """What a function that is not volatile reads; None: the transaction as it is."""
        self.places: list[Callable[[], str]] = []
        """Where each of the functions under way is."""
        self.steady = 0
        """How many of those are not volatile."""
        self.cursors_named = 0
        self.looped: list[Cursor] = []
        """The cursors that loops are going through."""
        self.commits = 0
        """Those that procedures have made."""
        self._steps = 0

    def step(self, count: int = 1) -> None:
        """Count work that waits for nothing."""
        self._steps += count
        if self._steps >= STEPS_A_TURN:
            self._steps = 0
            wait(asyncio.sleep(0))
            if self.block.txn is not None:
                self.block.check_not_ended()

    def notice(self, severity: str, error: TxndbError) -> None:
        """RAISE of less than an exception. They are kept until the statement ends."""
        if len(self.session.notices) >= NOTICES_MAX:
            raise LimitError(f"a statement may raise at most {NOTICES_MAX} notices")
        self.session.notice(severity, error.code, error.message, error.hint, error.detail)

    # --- the catalogue

    def catalog(self) -> Catalog:
        """As it is now, and noting."""
        return self.context.look_into(self.block.bound() or wait(self.block.current_catalog()), self.block)

    def kept(self, key: object, make: Callable[[BindContext], T]) -> T:
        """What `make` gives, made once for a catalogue and role; what it has looked up is used from here on."""
        block, context = self.block, self.context
        while True:
            catalog = block.bound() or wait(block.current_catalog())
            found: Any = catalog.derived.get((key, context.info.rights_key))
            if found is None:
                uses: set[LookupKey] = set()
                st = BindContext(
                    catalog.tracking(uses), context.info, context.services.virtual, [], context.env
                )
                try:
                    found = make(st), frozenset(uses)
                except TxndbError:
                    if block.may_use(frozenset(uses)):
                        raise
                if found is not None and key is not None:
                    catalog.derived[key, context.info.rights_key] = found
            if found is not None and block.may_use(found[1]):
                return cast(T, found[0])
            wait(block.renew())

    def convert(self, value: Any, source: SqlType, target: Declared) -> Any:
        """A value as it is assigned to something of that type."""
        wanted = target.type
        if value is None:
            if not target.domain_id:
                return None
            source = UNKNOWN
        elif source == wanted and not target.domain_id and not wanted.fields:
            return value
        elif source.kind == "record":
            if wanted == RECORD:
                return value
            source = type_of_record(value)
        elif wanted == RECORD:
            raise sql_error("42804", "cannot assign non-composite value to a record variable")
        return self.kept((source, target), lambda st: converter(st, source, target))(value, self.context.env)

    def plan(self, source: Source) -> Planned:
        """A statement's plan, which may run at once."""
        catalog, found = wait(self.session.planner.planned(source, self.block))
        if found.plan.as_of is not None:
            raise FeatureNotSupportedError("AS OF SYSTEM TIME is not supported in a function")
        return Planned(found, catalog, self.context.info)

    def is_current(self, planned: Planned) -> bool:
        """Whether a plan that was kept may run."""
        catalog, found = self.block.bound(), planned.found
        return (
            catalog is not None
            and catalog.derived is planned.derived
            and planned.search_path == self.context.info.search_path
            and planned.rights_key == self.context.info.rights_key
            and not found.uses_more
            and self.block.may_use(found.uses)
        )

    # --- statements

    def run(self, found: Executable, values: Sequence[Any], wanted: int = 0) -> tuple[int, list[Any]]:
        """A planned statement; of a query the `wanted` first rows are enough."""
        if found.locks:
            self.block.write_txn(found.kind if found.kind != "SELECT" else "SELECT FOR UPDATE")
        self.step(STEPS_OF_SQL)
        x = self.context.exec_context(self.block, self.catalog(), found.parameters(values))
        x.view = self.view or x.view
        return wait(found.first(x, wanted) if wanted else found.run(x))

    def utility(self, source: Source, values: Sequence[Any]) -> Result:
        """Any other statement."""
        node, session = source.node, self.session
        assert node is not None
        if isinstance(node, _NOT_IN_FUNCTIONS):
            raise FeatureNotSupportedError(f"{source.text.split()[0].upper()} is not allowed in a function")
        self.step(STEPS_OF_SQL)
        before = self.catalog()
        result = wait(session.utilities.run(session, node, source, values, self.block))
        if isinstance(node, ast.DeclareCursor):
            wait(session.queries.cursors[node.name].settle())
        if self.block.own_ddl and (after := self.catalog()).descriptors is not before.descriptors:
            self._must_not_disturb(before, after, result.tag)
            self.share_catalog()
        return result

    def _must_not_disturb(self, before: Catalog, after: Catalog, what: str) -> None:
        for running in self.running:
            if running.relations is None:
                raise FeatureNotSupportedError(f"{what} is not supported in a function that DDL calls")
            for old in map(before.descriptors.get, running.relations):
                if isinstance(old, TableDesc | ViewDesc) and after.descriptors.get(old.id) != old:
                    raise in_use(what, old.name)

    def share_catalog(self) -> None:
        """The statements under way go on with the catalogue as it is now."""
        catalog = self.catalog()
        for running in self.running:
            if running.relations is not None:
                running.x.catalog = catalog

    @contextmanager
    def settings(self, settings: Sequence[tuple[str, str]]) -> Iterator[None]:
        """A function's SET clauses. A plain SET inside outlasts them, SET LOCAL does not."""
        own = self.context.settings
        names = [name.lower() for name, _ in settings]
        names += [ROLE] * (AUTHORIZATION in names)
        before = [(name, own.values.get(name), name in own.replaced) for name in names]
        try:
            for name, value in settings:
                own.set_for(name, value, local=True)
            self.session.transactions.settings_changed()
            yield
        finally:
            for name, old, was_local in before:
                if name in own.replaced:
                    own.put_back(name, old, local=was_local)
            self.session.transactions.settings_changed()

    @contextmanager
    def maintaining(self, catalog: Catalog, owner_id: int) -> Iterator[None]:
        """Work on another role's table or view. Its functions run with its rights, and leave nothing behind that would
        run with this session's: they do not write, and what they set is undone."""
        if owner_id == self.context.info.role_id:
            yield
            return
        settings, distrusted = (
            self.context.settings,
            not self.context.info.authority(catalog).of(owner_id).superuser,
        )
        before = dict(settings.values), dict(settings.replaced)
        self.steady += distrusted
        try:
            with self.context.identity.acting_as(catalog, owner_id):
                yield
        finally:
            self.steady -= distrusted
            settings.values, settings.replaced = before
            self.session.transactions.settings_changed()

    def attempt(self, work: Callable[[], T], catches: Callable[[TxndbError], bool]) -> T | TxndbError:
        """What `work` gives; or its error if that is caught, with all that it did undone. That the transaction is lost
        or the statement cancelled is never caught. Nor is any error once a lock is known to be lost (rule K7); a loss
        that is not known yet fails the commit, as after any read."""
        block = self.block
        with self.savepoint() as undo:
            locks = block.savepoints[-1].locks
            try:
                return work()
            except _CATCHABLE as error:
                if isinstance(error, SessionTimeoutError) or not catches(error):
                    raise
                self.block.check_lease()
                self.context.identity.withhold(error)
                undo()
                if (
                    block.reads_committed
                    and block.txn is not None
                    and not self.session.queries.any_unfinished
                ):
                    wait(block.txn.loosen(locks))
                return error

    @contextmanager
    def savepoint(self) -> Iterator[Callable[[], None]]:
        """One without a name, and what goes back to it."""
        block, settings, queries = self.block, self.context.settings, self.session.queries
        depth = len(block.savepoints)

        def undo() -> None:
            mark = block.rollback_to("")
            if (settings.values, settings.replaced) != (mark.settings, mark.local_settings):
                settings.values, settings.replaced = dict(mark.settings), dict(mark.local_settings)
                self.session.transactions.settings_changed()
            wait(queries.drop_after(depth))
            wait(block.released())
            self.share_catalog()

        block.savepoint("", settings.values, settings.replaced)
        try:
            yield undo
        finally:
            del block.savepoints[depth:]
            queries.keep_released(depth)

    def next_transaction(self, *, commit: bool) -> None:
        """COMMIT or ROLLBACK in a procedure. The cursors of its loops go on."""
        transactions, queries = self.session.transactions, self.session.queries
        going_on = {name: cursor for name, cursor in queries.cursors.items() if cursor in self.looped}
        self.block.check_lease()
        wait(transactions.commit_implicit() if commit else transactions.drop_implicit())
        self.commits += commit
        self.block = transactions.open_implicit()
        self.context.exec_context(self.block, self.catalog(), ())
        queries.cursors |= going_on

    def backtrace(self) -> str:
        """Where the functions under way are, the innermost first."""
        return "\n".join(place() for place in self.places[: -CONTEXT_LINES_MAX - 1 : -1])


def in_use(what: str, table: str) -> SqlError:
    """Invariant 4."""
    return sql_error(
        "55006", f'cannot {what} "{table}" because it is being used by active queries in this session'
    )


_CATCHABLE: Final = (SqlError, FeatureNotSupportedError, LockTimeoutError)
_NOT_IN_FUNCTIONS: Final = (
    ast.Begin,
    ast.Commit,
    ast.Rollback,
    ast.Savepoint,
    ast.Release,
    ast.RollbackTo,
    ast.Copy,
)
