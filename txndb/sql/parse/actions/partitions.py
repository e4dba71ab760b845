"""Parser actions for partitions and inheritance."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, unsupported
from txndb.sql.parse.actions.tables import TableOption, column_def, create_table
from txndb.sql.parse.ast.partitions import ForValues, PartitionBy
from txndb.sql.parse.tokens import Token, capped_integer

values_default = NodeBuilder(ForValues, strategy="")
values_list = NodeBuilder(ForValues, "values", strategy="list")
values_range = NodeBuilder(ForValues, "values upper", strategy="range")
attach = NodeBuilder(ast.Attach, "name bound")
detach = NodeBuilder(ast.Detach, "name _concurrently")


def only(ctx: ParseContext, pos: int, name: ast.Name) -> ast.Name:
    return replace(name, only=True)


def create_partition(
    ctx: ParseContext,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    parent: ast.Name,
    elements: list[Any] | None,
    bound: ForValues,
    options: list[TableOption],
) -> ast.CreateTable:
    made = create_table(ctx, pos, persistence, if_not_exists, name, elements, options)
    if made.parents:
        raise ctx.fail(made.parents[0].pos)
    return replace(made, parents=(parent,), bound=bound)


def column_options(ctx: ParseContext, pos: int, name: Token, items: list[Any] | None) -> ast.ColumnDef:
    """Build a column definition of CREATE TABLE ... PARTITION OF, which has constraints but no type.

    The node gets `text` as a placeholder, because the real type is that of the parent's column.
    """
    made = column_def(ctx, pos, name, ast.TypeName(("text",)), storage=None, compression=None, items=items)
    if any(isinstance(one, ast.Generated) and one.expr is None for one in made.constraints):
        unsupported("identity columns defined on a partition are", pos)
    return made


def option_inherits(ctx: ParseContext, pos: int, parents: list[ast.Name]) -> TableOption:
    return TableOption([], parents=tuple(parents))


def option_partition(
    ctx: ParseContext, pos: int, strategy: str, elements: list[ast.IndexElement]
) -> TableOption:
    for element in elements:
        if element.descending or element.nulls:
            raise ctx.fail(element.pos)
    return TableOption([], partition_by=PartitionBy(strategy, tuple(elements), pos=pos))


def hash_option(ctx: ParseContext, pos: int, name: str, number: Token) -> tuple[str, int]:
    if capped_integer(number.value) >= 2**31:
        raise ctx.fail(number.start + 1)
    return name, capped_integer(number.value)


def values_hash(ctx: ParseContext, pos: int, options: list[tuple[str, int]]) -> ForValues:
    if sorted(name for name, _ in options) != ["modulus", "remainder"]:
        raise sql_error(
            SqlState.SYNTAX_ERROR, "a hash partition needs one MODULUS and one REMAINDER", position=pos
        )
    said = dict(options)
    return ForValues("hash", (), (), said["modulus"], said["remainder"], pos=pos)


def inherit(ctx: ParseContext, pos: int, no: Token | None, name: ast.Name) -> ast.AlterAction:
    return ast.Inherit(name, no is None, pos=pos)
