"""Merges the columns and CHECKs that a table inherits from its parents with each other and with its own."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.printing import in_list_as_array
from txndb.sql.catalog.descriptors import CheckDesc, ColumnDesc, NotNullDesc, TableDesc, column_type, copied
from txndb.sql.catalog.inheritance import inheritable_checks, visible_columns
from txndb.sql.catalog.not_nulls import passes_on_not_null
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_check, draft_of, syntax_of
from txndb.sql.parse import ast
from txndb.sql.parse.walk import transform_tree


def inherited_column(c: DdlContext, parent: TableDesc, column: ColumnDesc) -> ColumnDesc:
    """Return the descriptor of a parent's column as a child table inherits it.

    A SERIAL column keeps its default, and so shares the parent's sequence. An identity column becomes an ordinary one.
    """
    default = None if column.identity else draft_of(c.catalog, column.default, parent)
    column = replace(column, default=default, generated=draft_of(c.catalog, column.generated, parent))
    column = replace(column, recorded=copied(column.recorded, "attcollation", "attstorage", "attcompression"))
    column = replace(column, not_null=passes_on_not_null(parent, column.name), not_null_constraint=None)
    return replace(column, missing=None, sequence_id=0, identity="", comment="", local=False, acl=())


def must_be_alike(one: ColumnDesc, other: ColumnDesc) -> None:
    """Raise 42804 unless two columns have the same type."""
    if not one.has_type_of(other) or one.domain_id != other.domain_id:
        raise sql_error(SqlState.DATATYPE_MISMATCH, f'column "{one.name}" has a type conflict')
    if column_type(one).ordering != column_type(other).ordering:
        raise sql_error(SqlState.COLLATION_MISMATCH, f'column "{one.name}" has a collation conflict')


def _generation(column: ColumnDesc) -> str:
    if column.generated is None:
        return ""
    return "VIRTUAL" if column.is_computed_on_read else "STORED"


def merged_columns(
    c: DdlContext, parents: Sequence[TableDesc], own: Sequence[ColumnDesc]
) -> list[ColumnDesc]:
    """Return the merged columns of a new table, with the inherited ones first."""
    made: dict[str, ColumnDesc] = {}
    decided = {column.name for column in own if column.default or column.generated}
    for column in [
        inherited_column(c, parent, one) for parent in parents for one in visible_columns(parent).values()
    ]:
        name = column.name
        known = made.setdefault(column.name, column)
        if known is column:
            continue
        c.note(f'merging multiple inherited definitions of column "{name}"')
        must_be_alike(known, column)
        if _generation(known) != _generation(column):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH, f'inherited column "{name}" has a generation conflict'
            )
        values = known.default or known.generated, column.default or column.generated
        if all(values) and len({syntax_of(c.catalog, one) for one in values}) > 1 and name not in decided:
            raise sql_error(
                SqlState.INVALID_COLUMN_DEFINITION, f'column "{name}" inherits conflicting default values'
            )
        made[name] = replace(
            known, not_null=known.not_null or column.not_null, default=known.default or column.default
        )
    for column in own:
        if column.name in made:
            moves = list(made).index(column.name) != column.position
            made[column.name] = _with_own(
                c, made[column.name], column, partition=bool(parents[0].strategy), moves=moves
            )
        elif parents[0].strategy:
            raise sql_error(SqlState.UNDEFINED_COLUMN, f'column "{column.name}" does not exist')
        else:
            made[column.name] = column
    return [replace(column, position=at) for at, column in enumerate(made.values())]


def _with_own(
    c: DdlContext, handed: ColumnDesc, own: ColumnDesc, *, partition: bool, moves: bool
) -> ColumnDesc:
    if not partition:
        c.note(f'{"moving and " * moves}merging column "{own.name}" with inherited definition')
        must_be_alike(handed, own)
    if handed.generated is not None and (own.default or _generation(own) not in ("", _generation(handed))):
        raise sql_error(
            SqlState.INVALID_COLUMN_DEFINITION,
            f'column "{own.name}" is generated in the parent, and cannot have a default or another kind of generation',
        )
    if own.generated and not handed.generated and (partition or own.is_computed_on_read or not c.loads_dump):
        raise sql_error(
            SqlState.INVALID_COLUMN_DEFINITION, f'column "{own.name}" is not generated in the parent'
        )
    not_null = own.not_null_constraint or (NotNullDesc() if own.not_null else None)
    if not_null and not_null.no_inherit and handed.not_null:
        message = f'the not-null constraint on column "{own.name}" is inherited, and cannot be NO INHERIT'
        raise sql_error(SqlState.DATATYPE_MISMATCH, message)
    return replace(
        handed if partition else own,
        not_null=handed.not_null or own.not_null,
        default=None if own.generated else own.default or handed.default,
        generated=own.generated or handed.generated,
        is_computed_on_read=handed.is_computed_on_read or own.is_computed_on_read,
        not_null_constraint=not_null,
        recorded=handed.recorded,
    )


def _condition(c: DdlContext, check: CheckDesc, table: TableDesc) -> ast.Node:
    """Return a CHECK's syntax in a form that a dump and a restore do not change."""
    syntax: ast.Node = syntax_of(c.catalog, check.expression, table)
    return transform_tree(syntax, lambda node: in_list_as_array(table, node))


def must_merge(
    c: DdlContext,
    table: TableDesc,
    own: CheckDesc,
    parent: TableDesc,
    handed: CheckDesc,
    code: str = SqlState.DUPLICATE_OBJECT,
) -> None:
    """Raise unless a table's CHECK can be merged with its parent's CHECK of the same name."""
    of = f'constraint "{own.name}" of relation "{table.name}"'
    if _condition(c, own, table) != _condition(c, handed, parent):
        raise sql_error(code, f"{of} differs from the inherited one")
    if own.no_inherit or handed.valid > own.valid or handed.enforced > own.enforced:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f"{of} is NO INHERIT, NOT VALID or NOT ENFORCED, and the inherited one is not",
        )


def note_merged(c: DdlContext, check: CheckDesc) -> None:
    c.note(f'merging constraint "{check.name}" with inherited definition')


def with_inherited_checks(c: DdlContext, table: TableDesc, parents: Sequence[TableDesc]) -> TableDesc:
    """Return a newly created table with its parents' CHECKs added. They need no validation, as the table is empty."""
    made = {check.name: check for check in table.checks}
    for parent, check in [(t, one) for t in parents for one in inheritable_checks(t).values()]:
        expression = define_check(c.statement(), table, draft_of(c.catalog, check.expression, parent).syntax)
        own = made.get(check.name)
        if own is None or not (own.local or own.enforced):
            own = CheckDesc(check.name, expression, check.enforced, local=False, enforced=check.enforced)
            made[check.name] = own
        must_merge(c, table, own, parent, check)
        if own.local:
            note_merged(c, own)
    return replace(table, checks=tuple(made.values()))


def must_fit(c: DdlContext, child: TableDesc, parent: TableDesc) -> None:
    """Raise 42804 unless a table has all the columns and CHECKs that it would inherit from the parent."""
    columns = visible_columns(child)
    checks = {check.name: check for check in child.checks}
    if parent.strategy and (more := columns.keys() - visible_columns(parent).keys()):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            f'table "{child.name}" has column "{min(more)}", which "{parent.name}" lacks',
        )
    for name, column in visible_columns(parent).items():
        own = columns.get(name)
        if own is None:
            raise sql_error(SqlState.DATATYPE_MISMATCH, f'child table is missing column "{name}"')
        must_be_alike(own, column)
        if passes_on_not_null(parent, name):
            if not own.refuses_nulls:
                raise sql_error(
                    SqlState.DATATYPE_MISMATCH, f'column "{name}" in child table must be marked NOT NULL'
                )
            if column.not_null > own.not_null or not passes_on_not_null(child, name):
                message = f'the not-null constraint on column "{name}" of the child table is NO INHERIT or NOT VALID'
                raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message)
        # A query on the parent would read NULL from a column that is virtual only in the child.
        must_match = column.generated or own.is_computed_on_read or not c.loads_dump
        if must_match and _generation(own) != _generation(column):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f'column "{name}" in child table must be generated as in the parent',
            )
    for name, check in inheritable_checks(parent).items():
        if name not in checks:
            raise sql_error(SqlState.DATATYPE_MISMATCH, f'child table is missing constraint "{name}"')
        must_merge(c, child, checks[name], parent, check, SqlState.DATATYPE_MISMATCH)
