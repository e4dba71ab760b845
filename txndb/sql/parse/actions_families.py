"""Parser actions for partitions and inheritance."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions_ddl import DdlActions, TableOption
from txndb.sql.parse.actions_expr import unsupported
from txndb.sql.parse.familytree import ForValues, PartitionBy
from txndb.sql.parse.tokens import Token


class FamilyActions(DdlActions):
    def only(self, pos: int, name: ast.Name) -> ast.Name:
        return replace(name, only=True)

    def create_partition(
        self,
        pos: int,
        persistence: Any,
        if_not_exists: bool | None,
        name: ast.Name,
        parent: ast.Name,
        elements: list[Any] | None,
        bound: ForValues,
        options: list[TableOption],
    ) -> ast.CreateTable:
        made = self.create_table(pos, persistence, if_not_exists, name, elements, options)
        if made.parents:
            raise self.fail(made.parents[0].pos)
        return replace(made, parents=(parent,), bound=bound)

    def column_options(self, pos: int, name: Token, items: list[Any] | None) -> ast.ColumnDef:
        """The type stands in for the parent's."""
        made = self.column_def(pos, name, ast.TypeName(("text",)), items)
        if any(isinstance(one, ast.Generated) for one in made.constraints):
            unsupported("identity and generated columns of a partition's own are", pos)
        return made

    def option_inherits(self, pos: int, parents: list[ast.Name]) -> TableOption:
        return TableOption([], parents=tuple(parents))

    def option_partition(self, pos: int, strategy: str, elements: list[ast.IndexElement]) -> TableOption:
        for element in elements:
            if element.descending or element.nulls:
                raise self.fail(element.pos)
        return TableOption([], partition_by=PartitionBy(strategy, tuple(elements), pos=pos))

    def values_default(self, pos: int) -> ForValues:
        return ForValues("", pos=pos)

    def values_list(self, pos: int, values: list[ast.Expr]) -> ForValues:
        return ForValues("list", tuple(values), pos=pos)

    def values_range(self, pos: int, lower: list[ast.Expr], upper: list[ast.Expr]) -> ForValues:
        return ForValues("range", tuple(lower), tuple(upper), pos=pos)

    def hash_option(self, pos: int, name: str, number: Token) -> tuple[str, int]:
        if int(number.value) >= 2**31:
            raise self.fail(number.start + 1)
        return name, int(number.value)

    def values_hash(self, pos: int, options: list[tuple[str, int]]) -> ForValues:
        if sorted(name for name, _ in options) != ["modulus", "remainder"]:
            raise sql_error("42601", "a hash partition needs one MODULUS and one REMAINDER", position=pos)
        said = dict(options)
        return ForValues("hash", (), (), said["modulus"], said["remainder"], pos=pos)

    def attach(self, pos: int, name: ast.Name, bound: ForValues | None) -> ast.AlterAction:
        return ast.Attach(name, bound, pos=pos)

    def detach(self, pos: int, name: ast.Name, _concurrently: bool | None) -> ast.AlterAction:
        return ast.Detach(name, pos=pos)

    def inherit(self, pos: int, no: Token | None, name: ast.Name) -> ast.AlterAction:
        return ast.Inherit(name, no is None, pos=pos)
