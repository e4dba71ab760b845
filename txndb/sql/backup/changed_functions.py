"""Makes restored tables agree with functions that have been replaced since their rows were written.

A restored table uses the functions that its database has now, but its index entries, generated values and places in
partitions were computed with those of the source. Where the two may differ, indexes and generated columns are computed
again. Checks, domains and partition bounds are tested again, and the restore fails if a row violates one.

A body that is a string has no recorded dependencies, so it counts as calling each function whose name it contains.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.sql.backup.in_database import Step, run_in_database
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import definitions_in
from txndb.sql.catalog.descriptors import FunctionDesc, TableDesc
from txndb.sql.catalog.inheritance import ancestors_of
from txndb.sql.catalog.renumber import renumbered
from txndb.sql.catalog.routine_calls import RoutineCalls
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.derived_types.domains import tables_that_use, test_values
from txndb.sql.ddl.expressions.definitions import syntax_of
from txndb.sql.ddl.partitioning.attach import test_bounds
from txndb.sql.ddl.relations.columns import set_expression
from txndb.sql.ddl.relations.constraints import test_check
from txndb.sql.ddl.relations.exclusions import test_exclusions
from txndb.sql.ddl.relations.indexes import rebuild_indexes
from txndb.sql.parse import ast

_HINT = (
    'A function that table "{}" uses has changed since that time. Put the earlier function back, or restore '
    "the table into an empty database: WITH into_db = '…'."
)


class ChangedFunctions:
    """Tells which definitions of a database may give other results than they gave in the source of a restore."""

    def __init__(self, earlier: Iterable[FunctionDesc], here: Catalog, database_id: int) -> None:
        """The functions in `earlier` have the ids of the objects that stand for them in `here`."""
        self._here = here
        self._calls = RoutineCalls(here, database_id)
        self._known = {
            (key, _behavior(function)) for function in earlier for key in (function.id, function.name)
        }

    def affect(self, definition: Definition | None) -> bool:
        """Whether a definition may call a function that has changed, directly or through other functions."""
        return any(map(self._differs, sorted(self._calls.of(definition))))

    def _differs(self, function_id: int) -> bool:
        function = self._here.descriptors[function_id]
        assert isinstance(function, FunctionDesc)
        return all((key, _behavior(function)) not in self._known for key in (function.id, function.name))


def _behavior(function: FunctionDesc) -> tuple[object, ...]:
    """Return all that decides a function's results, and whether an index may use it."""
    return (
        function.language,
        function.body,
        function.strict,
        function.effective_volatility,
        function.settings,
        function.corrections,
        tuple(argument.type_oid for argument in (*function.arguments, function.result)),
        tuple(definition.tree for definition in definitions_in(function)),
    )


async def follow_changed_functions(
    c: DdlContext, source: Catalog, ids: Mapping[int, int], tables: Sequence[TableDesc]
) -> None:
    """Bring tables in line with today's functions. They are given as in `source`, and belong to one database."""
    if not tables:
        return
    present = [c.current(replace(table, id=ids.get(table.id, table.id))) for table in tables]
    database_id = present[0].database_id
    earlier = [
        renumbered(function, lambda old_id: ids.get(old_id, old_id))
        for function in source.functions(tables[0].database_id)
    ]
    changed = ChangedFunctions(earlier, c.catalog, database_id)
    for table in present:
        holders = (table, *ancestors_of(c.catalog, table))
        if not table.strategy and any(
            changed.affect(one) for holder in holders for one in definitions_in(holder)
        ):
            await _run_as_owner(c, table, partial(_compute_again, c, changed, table))
    await _test_domains(c, changed, present)


async def follow_changed_domains(c: DdlContext, past: Catalog, refilled: Sequence[TableDesc]) -> None:
    """Test the domains of refilled tables. Inserting their rows has computed and tested everything else."""
    if refilled:
        database_id = refilled[0].database_id
        await _test_domains(
            c, ChangedFunctions(past.functions(database_id), c.catalog, database_id), refilled
        )


async def _compute_again(c: DdlContext, changed: ChangedFunctions, table: TableDesc) -> None:
    for column in table.columns:
        if not column.hidden and changed.affect(column.generated):
            expression = syntax_of(c.catalog, column.generated, table)
            await set_expression(c, c.current(table), ast.SetExpression(column.name, expression))
            c.warn(
                f'column "{column.name}" of table "{table.name}" was computed again, '
                "because its function has changed"
            )
    await _rebuild_indexes(c, changed, c.current(table))
    table = c.current(table)
    for check in table.checks:
        if check.valid and changed.affect(check.expression):
            await test_check(c, table, check)
    keys = [part for above in ancestors_of(c.catalog, table) for part in above.partition_key]
    if any(changed.affect(part.expression) for part in keys):
        await test_bounds(c, table)


async def _rebuild_indexes(c: DdlContext, changed: ChangedFunctions, table: TableDesc) -> None:
    outdated = {
        column.position for column in table.columns if column.hidden and changed.affect(column.generated)
    }
    indexes = [index for index in table.indexes if index.valid and not outdated.isdisjoint(index.inputs)]
    await rebuild_indexes(c, table, indexes)
    table = c.current(table)
    names = {index.name for index in indexes}
    await test_exclusions(c, table, [index for index in table.indexes if index.name in names])


async def _test_domains(c: DdlContext, changed: ChangedFunctions, tables: Sequence[TableDesc]) -> None:
    table_ids = {table.id for table in tables}
    for domain in c.catalog.tracking(None).types(tables[0].database_id):
        checks = tuple(check for check in domain.checks if check.valid and changed.affect(check.expression))
        for table in tables_that_use(c, domain.id) if checks else ():
            if table.id in table_ids:
                test = partial(test_values, c, replace(domain, checks=checks, not_null=False), [table])
                await _run_as_owner(c, table, test)


async def _run_as_owner(c: DdlContext, table: TableDesc, step: Step) -> None:
    """Run a step that evaluates a table's definitions, and tell the user what to do if it fails."""

    async def run() -> None:
        with c.maintaining(table):
            await step()

    try:
        await run_in_database(c, table.database_id, run)
    except SqlError as error:
        error.hint = _HINT.format(table.name)
        raise
