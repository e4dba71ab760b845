"""Applies ALTER TABLE on columns, CHECKs and NOT NULLs to child tables too, and rejects changes to inherited ones."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import CheckDesc, ColumnDesc, TableDesc
from txndb.sql.catalog.inheritance import (
    hierarchy_of,
    inheritable_checks,
    parents_with_check,
    parents_with_column,
    table_of,
    visible_columns,
)
from txndb.sql.catalog.not_nulls import (
    not_null_column,
    not_nulls_of,
    parents_with_not_null,
    passes_on_not_null,
    with_stored_not_nulls,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import Draft, define_check, draft_of
from txndb.sql.ddl.integrity.not_nulls import check_fit_for_primary_key, with_not_null_changed
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.partitioning.keys import key_columns
from txndb.sql.ddl.partitioning.merge_attributes import (
    inherited_column,
    must_be_alike,
    must_merge,
    note_merged,
)
from txndb.sql.ddl.relations.create import SERIAL
from txndb.sql.ddl.relations.unique_keys import key_column_names
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import EnableTrigger
from txndb.sql.types.core import type_by_oid

Perform = Callable[[DdlContext, TableDesc, ast.AlterAction], Awaitable[None]]
"""Applies an action to a single table."""


class AlterRecursion:
    """Applies the actions of one ALTER TABLE statement to a table and its descendants."""

    def __init__(self, c: DdlContext, perform: Perform, *, only: bool) -> None:
        self._c = c
        self._perform = perform
        self._only = only

    def _children(self, table: TableDesc) -> Iterator[TableDesc]:
        """Yield the table's children lazily, so that each descriptor reflects the changes so far."""
        return (table_of(self._c.catalog, one) for one in table.child_ids)

    async def _do(self, table: TableDesc, action: ast.AlterAction) -> None:
        self._c.check_no_pending_checks(table, "ALTER TABLE")
        await self._perform(self._c, self._c.current(table), action)

    async def _apply_to_hierarchy(self, table: TableDesc, action: ast.AlterAction) -> None:
        for one in [table] if self._only else reversed(self._expect_hierarchy(table)):
            await self._do(one, action)

    def _expect_hierarchy(self, table: TableDesc) -> list[TableDesc]:
        """Return a table and its descendants, to all of which the statement is about to do the same."""
        tables = hierarchy_of(self._c.catalog, table)
        self._c.concurrency.expect_tables(tables)
        return tables

    def _refuse_only(self, table: TableDesc) -> None:
        if self._only and table.child_ids:
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION,
                f'this change of "{table.name}" must be made to its children too',
                hint="Leave out ONLY.",
            )

    def _must_own(
        self, table: TableDesc, name: str, parents_with: Callable[[Catalog, TableDesc, str], list[TableDesc]]
    ) -> None:
        """Raise 42P16 if `table` or a descendant inherits the column or CHECK `name` from outside that subtree.

        Also raise it if the statement says ONLY and the table has children.
        """
        hierarchy = {one.id: one for one in hierarchy_of(self._c.catalog, table)}
        for one in hierarchy.values():
            if any(parent.id not in hierarchy for parent in parents_with(self._c.catalog, one, name)):
                raise _inherited(one, name)
        self._refuse_only(table)

    async def alter(self, table: TableDesc, action: ast.AlterAction) -> None:
        """Apply an action to the named table, and recurse to its children where the action requires it."""
        match action:
            case ast.AddColumn():
                await self._add_column(table, action)
            case ast.DropColumn(name=name) | ast.DropConstraint(name=name):
                parents_with = (
                    parents_with_column if isinstance(action, ast.DropColumn) else parents_with_check
                )
                if parents_with(self._c.catalog, table, name):
                    raise _inherited(table, name)
                await self._drop(table, action)
            case ast.SetType(column=name) | ast.RenameColumn(old=name) | ast.DropExpression(column=name):
                column_of(table, name)
                self._must_own(table, name, parents_with_column)
                for one in hierarchy_of(self._c.catalog, table) if isinstance(action, ast.SetType) else ():
                    _refuse_key_column(one, name)
                await self._apply_to_hierarchy(table, action)
            case ast.SetNotNull(not_null=True):
                await self._set_not_null(table, action)
            case ast.SetNotNull():
                await self._drop_not_null(table, action)
            case ast.RenameConstraint(old=name) if column := not_null_column(self._c.catalog, table, name):
                await self._rename_not_null(table, action, column)
            case ast.AlterConstraint(name=name) if column := not_null_column(self._c.catalog, table, name):
                await self._alter_not_null(table, action, column)
            case (
                ast.SetDefault()
                | ast.SetExpression()
                | ast.SetColumnProperty(name="STATISTICS" | "STORAGE")
                | ast.AcceptDataLoss()
            ):
                await self._apply_to_hierarchy(table, action)
            case ast.RenameConstraint(old=name) if name in inheritable_checks(table):
                self._must_own(table, name, parents_with_check)
                await self._apply_to_hierarchy(table, action)
            case ast.ValidateConstraint(name=name) if name in inheritable_checks(table):
                if not inheritable_checks(table)[name].valid:
                    self._refuse_only(table)
                await self._apply_to_hierarchy(table, action)
            case ast.AddConstraint():
                await self._add_constraint(table, action)
            case EnableTrigger(foreign_keys=True) if table.strategy:
                await self._apply_to_hierarchy(table, action)
            case EnableTrigger() if table.strategy and not self._only:
                await self._do(table, action)
                for trigger in table.triggers:
                    if trigger.for_each_row and action.name in (None, trigger.name):
                        await self._apply_to_hierarchy(table, EnableTrigger(trigger.name, action.state))
            case _:
                await self._do(table, action)

    def _store_not_nulls(self, table: TableDesc) -> None:
        """Store the NOT NULL constraints of a hierarchy, before a change of a parent could alter derived ones."""
        tables = hierarchy_of(self._c.catalog, self._c.current(table))
        stored = [with_stored_not_nulls(self._c.catalog, one) for one in tables]
        if changed := [new for old, new in zip(tables, stored, strict=True) if new is not old]:
            self._c.apply(changed)

    async def _set_not_null(self, table: TableDesc, action: ast.SetNotNull) -> None:
        column = column_of(table, action.column)
        if (
            self._only
            and not action.no_inherit
            and not all(column_of(child, column.name).not_null for child in self._children(table))
        ):
            if table.strategy or action.origin != "SET" or not action.valid:
                self._refuse_only(table)
            action = replace(action, no_inherit=not column.refuses_nulls)
        self._store_not_nulls(table)
        await self._do(table, action)
        if not self._only:
            await self._pass_on_not_null(table, column.name, valid=action.valid)

    async def _pass_on_not_null(self, table: TableDesc, column_name: str, *, valid: bool) -> None:
        table = self._c.current(table)
        constraint = not_nulls_of(self._c.catalog, table)[column_name]
        implied = ast.SetNotNull(
            column_name, not_null=True, origin="IMPLIED", name=constraint.name, valid=valid
        )
        for one in () if constraint.no_inherit else self._expect_hierarchy(table)[1:]:
            await self._do(one, implied)

    async def _drop_not_null(self, table: TableDesc, action: ast.SetNotNull) -> None:
        """Drop a NOT NULL constraint. A child keeps one that it also has for itself."""
        name = column_of(table, action.column).name
        if parents_with_not_null(self._c.catalog, table, name):
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION, f'column "{name}" is marked NOT NULL in parent table'
            )
        self._store_not_nulls(table)
        await self._do(table, action)
        for child in self._children(table) if passes_on_not_null(table, name) else ():
            own = column_of(child, name).not_null_constraint
            if own is not None and self._only:
                self._c.apply([with_not_null_changed(self._c, child, name, local=True)])
            elif (
                own is not None and not own.local and not parents_with_not_null(self._c.catalog, child, name)
            ):
                await self._drop_not_null(child, action)

    async def _rename_not_null(
        self, table: TableDesc, action: ast.RenameConstraint, column_name: str
    ) -> None:
        if parents_with_not_null(self._c.catalog, table, column_name):
            raise _inherited(table, action.old)
        self._store_not_nulls(table)
        renamed = [table]
        if passes_on_not_null(table, column_name):
            self._refuse_only(table)
            renamed = hierarchy_of(self._c.catalog, table)
        for one in renamed:
            if not_null_column(self._c.catalog, self._c.current(one), action.old) == column_name:
                await self._do(one, action)

    async def _alter_not_null(self, table: TableDesc, action: ast.AlterConstraint, column_name: str) -> None:
        """Run ALTER CONSTRAINT … [NO] INHERIT. With NO INHERIT, the children keep the constraint as their own."""
        if action.no_inherit and parents_with_not_null(self._c.catalog, table, column_name):
            message = f'cannot alter inherited constraint "{action.name}" on relation "{table.name}"'
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        self._store_not_nulls(table)
        await self._do(table, action)
        await self._pass_on_not_null(table, column_name, valid=column_of(table, column_name).not_null)
        for child in self._children(table) if action.no_inherit else ():
            if column_of(child, column_name).refuses_nulls:
                self._c.apply([with_not_null_changed(self._c, child, column_name, local=True)])

    async def _add_column(self, table: TableDesc, action: ast.AddColumn) -> None:
        if table.bound is not None:
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, "cannot add column to a partition")
        self._expect_hierarchy(table)
        await self._do(table, action)
        if action.column.name in visible_columns(table) or not table.child_ids:
            return
        self._refuse_only(table)
        column = column_of(self._c.current(table), action.column.name)
        if column.identity:
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION,
                "cannot add an identity column to a table that has children",
            )
        await self._add_column_to_children(
            table,
            column,
            _definition(inherited_column(self._c, self._c.current(table), column), action.column),
        )
        # A child may have had the column already.
        if column.not_null:
            await self._pass_on_not_null(table, column.name, valid=True)
        await self._add_checks_to_children(table)

    async def _add_column_to_children(
        self, table: TableDesc, column: ColumnDesc, definition: ast.ColumnDef
    ) -> None:
        for child in self._children(table):
            if own := visible_columns(child).get(column.name):
                must_be_alike(own, column)
                if own.is_computed_on_read != column.is_computed_on_read:
                    message = f'column "{own.name}" of child "{child.name}" has a generation conflict'
                    raise sql_error(SqlState.DATATYPE_MISMATCH, message)
                self._c.note(f'merging definition of column "{own.name}" for child "{child.name}"')
                continue
            await self._do(child, ast.AddColumn(definition))
            child = self._c.current(child)
            self._c.apply([child.with_column(replace(column_of(child, column.name), local=False))])
            await self._add_column_to_children(child, column, definition)

    async def _add_constraint(self, table: TableDesc, action: ast.AddConstraint) -> None:
        node = action.constraint
        known = inheritable_checks(table).get(node.name or "")
        if isinstance(node, ast.Check) and not node.no_inherit:
            self._expect_hierarchy(table)
        if isinstance(node, ast.Check) and known is not None and not known.local and table.bound is None:
            given = CheckDesc(
                known.name,
                define_check(self._c.statement(), table, node.expr),
                no_inherit=node.no_inherit,
                enforced=node.enforced,
            )
            must_merge(self._c, table, given, table, known)
            if known.enforced:
                must_merge(self._c, table, known, table, replace(known, valid=node.valid))
            note_merged(self._c, known)
            self._c.apply([table.with_constraint(known.name, local=True)])
            if node.enforced and not known.enforced:
                await self._enforce_check(self._c.current(table), known.name, validates=node.valid)
            return
        if table.strategy and isinstance(node, ast.ForeignKey) and self._only:
            raise sql_error(
                SqlState.WRONG_OBJECT_TYPE,
                f'cannot use ONLY for foreign key on partitioned table "{table.name}"',
            )
        if table.strategy and isinstance(node, ast.PrimaryKey | ast.Unique) and node.using_index:
            raise FeatureNotSupportedError("USING INDEX is not supported on partitioned tables")
        if isinstance(node, ast.PrimaryKey):
            names = key_column_names(self._c, table, node)
            check_fit_for_primary_key(table, names)
            for name in names:
                await self._set_not_null(
                    self._c.current(table), ast.SetNotNull(name, not_null=True, origin="IMPLIED")
                )
        await self._do(table, action)
        await self._add_checks_to_children(table)

    async def _enforce_check(self, table: TableDesc, name: str, *, validates: bool) -> None:
        self._c.apply([table.with_constraint(name, enforced=True)])
        if validates:
            await self._do(self._c.current(table), ast.ValidateConstraint(name))
        for child in self._children(table):
            await self._enforce_check(child, name, validates=validates)

    async def _add_checks_to_children(self, before: TableDesc) -> None:
        for name, check in inheritable_checks(self._c.current(before)).items():
            if name in inheritable_checks(before):
                continue
            self._refuse_only(before)
            for child in self._children(before):
                own = next((one for one in child.checks if one.name == name), None)
                if own is None:
                    draft = draft_of(self._c.catalog, check.expression, self._c.current(before))
                    copy = ast.Check(name, draft.syntax, valid=check.valid, enforced=check.enforced)
                    await self._do(child, ast.AddConstraint(copy))
                else:
                    must_merge(self._c, child, own, self._c.current(before), check)
                    note_merged(self._c, own)
                if own is None or child.bound is not None:
                    self._c.apply([self._c.current(child).with_constraint(name, local=False)])
                await self._add_checks_to_children(child)

    async def _drop(self, table: TableDesc, action: ast.DropColumn | ast.DropConstraint) -> None:
        """Drop a column or constraint from a table and its descendants.

        A child keeps it if the child also defines it itself, or inherits it from another parent too.
        """
        if isinstance(action, ast.DropColumn):
            _refuse_key_column(table, action.name)
        await self._do(table, action)
        now = self._c.current(table)
        checks = [name for name in inheritable_checks(table) if name not in inheritable_checks(now)]
        columns = [name for name in visible_columns(table) if name not in visible_columns(now)]
        if table.strategy and columns:
            self._refuse_only(table)
        for name in checks:
            for child in self._children(table):
                check = inheritable_checks(child).get(name)
                if check and self._only:
                    self._c.apply([child.with_constraint(name, local=True)])
                elif check and not check.local and not parents_with_check(self._c.catalog, child, name):
                    await self._drop(child, ast.DropConstraint(name))
        for name in columns:
            for child in self._children(table):
                column = visible_columns(child).get(name)
                if column and self._only:
                    self._c.apply([child.with_column(replace(column, local=True))])
                elif column and not column.local and not parents_with_column(self._c.catalog, child, name):
                    await self._drop(child, ast.DropColumn(name, cascade=action.cascade))


def _inherited(table: TableDesc, name: str) -> SqlError:
    return sql_error(
        SqlState.INVALID_TABLE_DEFINITION,
        f'"{name}" of relation "{table.name}" is inherited, and can only be changed on the parent',
    )


def _refuse_key_column(table: TableDesc, name: str) -> None:
    if name in key_columns(table):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            f'column "{name}" is part of the partition key of relation "{table.name}"',
        )


def _definition(column: ColumnDesc, written: ast.ColumnDef) -> ast.ColumnDef:
    """Build the column definition with which ADD COLUMN on a parent table is repeated on its children."""
    said: list[ast.Constraint] = [ast.NotNull(None, not column.not_null)]
    if isinstance(column.default, Draft):
        said.append(ast.DefaultValue(None, column.default.syntax))
    if isinstance(column.generated, Draft):
        said.append(ast.Generated(None, True, column.generated.syntax, is_virtual=column.is_computed_on_read))
    serial = written.type.name in SERIAL
    return ast.ColumnDef(
        column.name,
        ast.TypeName((type_by_oid(column.type_oid).name,)) if serial else written.type,
        tuple(said),
        written.collation,
        written.storage,
        written.compression,
    )
