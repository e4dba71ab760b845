"""The NOT NULL constraints of tables and domains, which have names since PostgreSQL 18.

Most columns store only the flag `not_null`. Their constraint is that of the parent's column if that is inherited, and
otherwise a local one with the default name. DDL that would change such a derived constraint, such as a RENAME of its
table, stores it first.

A name that another constraint of the table has counts as not given. Releases up to 0.22 could store that.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import NotNullDesc, TableDesc, TypeDesc
from txndb.sql.catalog.generated_names import generated_name
from txndb.sql.catalog.inheritance import parents_of, visible_columns
from txndb.sql.catalog.snapshot import Catalog


def not_nulls_of(catalog: Catalog, table: TableDesc) -> dict[str, NotNullDesc]:
    """Return a table's NOT NULL constraints with their actual names, by the names of their columns."""
    inherited: dict[str, NotNullDesc] = {}
    for parent in reversed(parents_of(catalog, table)):
        for name, constraint in not_nulls_of(catalog, parent).items():
            if not constraint.no_inherit:
                inherited[name] = NotNullDesc(constraint.name, local=False)
    constraints = {
        name: column.not_null_constraint or inherited.get(name, NotNullDesc())
        for name, column in visible_columns(table).items()
        if column.refuses_nulls
    }
    taken = table.constraint_names
    for name, constraint in sorted(constraints.items(), key=lambda item: not item[1].name):
        if not constraint.name or constraint.name in taken:
            default = generated_name([table.name, name], "not_null", taken.__contains__)
            constraints[name] = replace(constraint, name=default)
        taken.add(constraints[name].name)
    return constraints


def not_null_column(catalog: Catalog, table: TableDesc, constraint_name: str) -> str | None:
    """Return the name of the column whose NOT NULL constraint has this name, if any."""
    constraints = not_nulls_of(catalog, table)
    return next((name for name, one in constraints.items() if one.name == constraint_name), None)


def with_stored_not_nulls(catalog: Catalog, table: TableDesc) -> TableDesc:
    """Return the table with all its NOT NULL constraints stored in their columns."""
    constraints = not_nulls_of(catalog, table)
    columns = tuple(
        column if column.hidden else replace(column, not_null_constraint=constraints.get(column.name))
        for column in table.columns
    )
    return table if columns == table.columns else replace(table, columns=columns)


def with_numbered_not_nulls(catalog: Catalog, table: TableDesc) -> TableDesc:
    """Give a number to each new constraint whose default name a renamed table of the schema still has."""
    constraints = not_nulls_of(catalog, table)
    own_names = {constraint.name for constraint in constraints.values()} | table.constraint_names
    is_held = partial(catalog.has_not_null, table.database_id, table.schema_id)
    for column in visible_columns(table).values():
        constraint = constraints.get(column.name)
        is_named = column.not_null_constraint is not None and column.not_null_constraint.name
        if constraint is not None and constraint.local and not is_named and is_held(constraint.name):
            name = generated_name(
                [table.name, column.name], "not_null", lambda one: one in own_names or is_held(one)
            )
            table = table.with_column(replace(column, not_null_constraint=replace(constraint, name=name)))
    return table


def parents_with_not_null(catalog: Catalog, table: TableDesc, column_name: str) -> list[TableDesc]:
    """Return the parents from which a column inherits a NOT NULL constraint."""
    return [parent for parent in parents_of(catalog, table) if passes_on_not_null(parent, column_name)]


def passes_on_not_null(table: TableDesc, column_name: str) -> bool:
    """Whether a table has a column with a NOT NULL constraint that its children inherit."""
    column = table.column(column_name)
    if column is None or column.hidden:
        return False
    constraint = column.not_null_constraint
    return column.not_null if constraint is None else not constraint.no_inherit


def domain_not_null(domain: TypeDesc) -> NotNullDesc | None:
    """Return a domain's NOT NULL constraint with its actual name, or None if it has none."""
    if not domain.not_null:
        return None
    constraint = domain.not_null_constraint or NotNullDesc()
    taken = {check.name for check in domain.checks}
    if constraint.name and constraint.name not in taken:
        return constraint
    return replace(constraint, name=generated_name([domain.name], "not_null", taken.__contains__))
