"""Parser actions for INSERT, UPDATE and DELETE."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.tokens import Token

Place = Callable[[ast.Expr], ast.Expr]
"""A function that wraps an assignment's target in one subscript, slice or field access.

For example, the `[1]` of `SET a[1] = 0` becomes a function that turns the expression `a` into `a[1]`.
"""


class _Part(ast.Name, frozen=True, eq=False, kw_only=True):
    """An entry of INSERT's column list that names an array element or a field of the column."""

    target: ast.Expr


class InsertSource(NamedTuple):
    """The column list and the source query of an INSERT."""

    columns: list[ast.Name]
    query: ast.Query | None
    overriding: Any = None


class ConflictTarget(NamedTuple):
    elements: list[ast.IndexElement]
    where: ast.Expr | None
    constraint: str | None


class Returning(NamedTuple):
    targets: tuple[ast.Target, ...]
    aliases: tuple[ast.RowAlias, ...]


def returning(
    ctx: ParseContext, pos: int, aliases: list[ast.RowAlias] | None, targets: list[ast.Target]
) -> Returning:
    return Returning(tuple(targets), tuple(aliases or ()))


def row_alias(ctx: ParseContext, pos: int, row: str, alias: str) -> ast.RowAlias:
    if row not in ("old", "new"):
        raise ctx.fail(pos)
    return ast.RowAlias(row, alias, pos=pos)


def insert(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    table: ast.Name,
    alias: Token | None,
    source: InsertSource,
    on_conflict: ast.OnConflict | None,
    returning: Returning | None,
) -> ast.Insert:
    return ast.Insert(
        table,
        alias.value if alias else None,
        tuple(column.name for column in source.columns),
        tuple(column.pos for column in source.columns),
        source.query,
        on_conflict,
        returning.targets if returning else (),
        tuple(with_ or ()),
        source.overriding,
        pos=pos,
        parts=_parts_of(source.columns),
        row_aliases=returning.aliases if returning else (),
    )


def _parts_of(columns: list[ast.Name]) -> tuple[ast.Expr | None, ...]:
    """Return the part of each column that a list names, or () if it names only whole columns."""
    parts = tuple(column.target if isinstance(column, _Part) else None for column in columns)
    return parts if any(parts) else ()


def insert_source(ctx: ParseContext, pos: int, overriding: str | None, query: ast.Query) -> InsertSource:
    return InsertSource([], query, overriding)


def insert_part(ctx: ParseContext, pos: int, name: str, places: list[Place]) -> ast.Name:
    return _Part((name,), target=_part_of(name, places, pos), pos=pos)


def _part_of(column: str, places: list[Place], pos: int) -> ast.Expr:
    target: ast.Expr = ast.ColumnRef((column,), pos=pos)
    for place in places:
        target = place(target)
    return target


def field_place(ctx: ParseContext, pos: int, name: str) -> Place:
    return lambda base: ast.FieldSelect(base, name, pos=base.pos)


def insert_column(ctx: ParseContext, pos: int, name: str) -> ast.Name:
    return ast.Name((name,), pos=pos)


def insert_columns(
    ctx: ParseContext, pos: int, columns: list[ast.Name], overriding: str | None, query: ast.Query
) -> InsertSource:
    return InsertSource(columns, query, overriding)


def insert_default(ctx: ParseContext, pos: int) -> InsertSource:
    return InsertSource([], None)


def conflict_nothing(ctx: ParseContext, pos: int, target: ConflictTarget | None) -> ast.OnConflict:
    elements, where, constraint = target or ConflictTarget([], None, None)
    return ast.OnConflict("NOTHING", tuple(elements), where, constraint, pos=pos)


def conflict_update(
    ctx: ParseContext,
    pos: int,
    target: ConflictTarget | None,
    assignments: list[ast.Assignment],
    where: ast.Expr | None,
) -> ast.OnConflict:
    if target is None:
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            hint="For example, ON CONFLICT (column_name).",
            position=pos,
        )
    elements, target_where, constraint = target
    return ast.OnConflict(
        "UPDATE", tuple(elements), target_where, constraint, tuple(assignments), where, pos=pos
    )


def conflict_elements(
    ctx: ParseContext, pos: int, elements: list[ast.IndexElement], where: ast.Expr | None
) -> ConflictTarget:
    return ConflictTarget(elements, where, None)


def conflict_constraint(ctx: ParseContext, pos: int, name: Token) -> ConflictTarget:
    return ConflictTarget([], None, name.value)


def update(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    table: ast.Name,
    alias: str | None,
    assignments: list[ast.Assignment],
    from_: list[ast.FromItem] | None,
    where: ast.Expr | None,
    returning: Returning | None,
) -> ast.Update:
    return ast.Update(
        table,
        alias,
        tuple(assignments),
        tuple(from_ or ()),
        where,
        returning.targets if returning else (),
        tuple(with_ or ()),
        row_aliases=returning.aliases if returning else (),
        pos=pos,
    )


def assign_one(ctx: ParseContext, pos: int, column: Token, value: ast.Expr) -> ast.Assignment:
    return ast.Assignment((column.value,), value, pos=pos)


def element_place(ctx: ParseContext, pos: int, index: ast.Expr) -> Place:
    return lambda base: ast.Subscript(base, index, pos=base.pos)


def slice_place(ctx: ParseContext, pos: int, lower: ast.Expr | None, upper: ast.Expr | None) -> Place:
    return lambda base: ast.Slice(base, lower, upper, pos=base.pos)


def assign_element(
    ctx: ParseContext, pos: int, column: Token, places: list[Place], value: ast.Expr
) -> ast.Assignment:
    return ast.Assignment((column.value,), value, target=_part_of(column.value, places, pos), pos=pos)


def assign_many(ctx: ParseContext, pos: int, columns: list[ast.Name], value: ast.Expr) -> ast.Assignment:
    if not isinstance(value, ast.RowExpr | ast.ScalarSubquery):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression",
            position=value.pos,
        )
    return ast.Assignment(
        tuple(column.name for column in columns), value, True, parts=_parts_of(columns), pos=pos
    )


def delete(
    ctx: ParseContext,
    pos: int,
    with_: list[ast.CommonTable] | None,
    table: ast.Name,
    alias: str | None,
    using: list[ast.FromItem] | None,
    where: ast.Expr | None,
    returning: Returning | None,
) -> ast.Delete:
    return ast.Delete(
        table,
        alias,
        tuple(using or ()),
        where,
        returning.targets if returning else (),
        tuple(with_ or ()),
        row_aliases=returning.aliases if returning else (),
        pos=pos,
    )
