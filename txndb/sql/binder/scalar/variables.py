"""Resolves references to the variables of a function or procedure in its SQL statements.

Each variable becomes a statement parameter. Its index among the parameters is called its slot.

    SELECT * FROM t WHERE a = wanted, where wanted is the routine's first variable
    => SELECT * FROM t WHERE a = $1
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.fields import all_fields, named_field
from txndb.sql.binder.scope import BindContext, ScopeColumn
from txndb.sql.catalog.definitions import Node
from txndb.sql.catalog.descriptors import ArgumentDesc
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in, transform_tree
from txndb.sql.plan.expr import Call, Const, Expr, Param
from txndb.sql.types.core import OID, RECORD
from txndb.sql.types.corrections import ALL_CORRECTIONS
from txndb.sql.types.representations import ValueKind

Slots = Mapping[tuple[str, ...], int]
"""Maps each name of a variable to its parameter index.

A variable is listed by its bare name, and also qualified by its block's label or its routine's name.
"""
TRANSITION: Final = " transition"
"""The qualifier of the hidden array variables that hold a trigger's transition tables.

It starts with a space, so that no unquoted name can match it.
"""


class Variables(msgspec.Struct, frozen=True):
    """The variables that one statement sees."""

    slots: Slots
    numbered: int
    """The number of variables that can also be referenced as $1, $2 …"""
    conflict: str = "use_column"
    """How a name that matches both a variable and a column resolves: "use_column", "use_variable" or "error"."""
    corrections: int = ALL_CORRECTIONS
    """The last `Correction` that the routine's expressions have."""
    trigger_rows: tuple[tuple[int, int | None], ...] = ()
    """The slots of NEW and OLD, each with the slot of its table's oid, or with None if the row is not stored."""
    values: Sequence[Expr] | None = None
    """The arguments of a function that is inlined as a subquery. They stand for its variables."""

    def resolve(self, st: BindContext, node: ast.ColumnRef, column: Callable[[], Expr]) -> Expr:
        """Resolve a name to a variable or a column. `column` returns the column of that name, or raises."""
        found = self._find(st, node.parts)
        if found is None:
            return column()
        value, fields = found
        if self.conflict != "use_variable":
            try:
                named = column()
            except SqlError as error:
                if error.code not in (SqlState.UNDEFINED_COLUMN, SqlState.UNDEFINED_TABLE):
                    raise
            else:
                if self.conflict == "use_column" or _lacks(st, value, fields):
                    return named
                detail = "It could refer to either a PL/pgSQL variable or a table column."
                message = f'column reference "{".".join(node.parts)}" is ambiguous'
                raise sql_error(SqlState.AMBIGUOUS_COLUMN, message, detail=detail, position=node.pos)
        if fields and value.type == RECORD:
            raise not_assigned(node.parts[-2])
        if _lacks(st, value, fields):
            for row, table in self.trigger_rows if fields == ("tableoid",) else ():
                if isinstance(value, Param) and value.index == row:
                    oid = Const(OID, 0) if table is None else Param(OID, table)
                    return Call(OID, "tableoid", (value, oid), lambda _row, table_oid: table_oid, strict=True)
            raise sql_error(
                SqlState.UNDEFINED_COLUMN,
                f'record "{node.parts[-2]}" has no field "{fields[0]}"',
                position=node.pos,
            )
        if (resolver := st.resolving(node)) and isinstance(value, Param):
            stored = Node("parameter", (value.index + 1,))
            resolver.values[node.pos] = resolver.field(stored, value.type, fields[0]) if fields else stored
        return named_field(st, value, fields[0]) if fields else value

    def _find(self, st: BindContext, parts: tuple[str, ...]) -> tuple[Expr, tuple[str, ...]] | None:
        """Return the variable that a name begins with, and the field that follows, if any."""
        for count in (len(parts), len(parts) - 1):
            slot = self.slots.get(parts[:count])
            if slot is not None and self.values is not None:
                if count == len(parts) or self.values[slot].type.kind == ValueKind.RECORD:
                    return self.values[slot], parts[count:]
                continue
            type_ = None if slot is None else st.param_types[slot]
            if (
                slot is not None
                and type_ is not None
                and (count == len(parts) or type_.kind == ValueKind.RECORD)
            ):
                return Param(type_, slot), parts[count:]
        return None

    def prepared(self, st: BindContext, tree: ast.Statement) -> ast.Statement:
        """Rewrite a statement to expand `variable.*` and to read transition tables from their arrays."""
        tables = {name for node in nodes_in(tree) for name in _table_names(node)}
        common = {node.name for node in nodes_in(tree) if isinstance(node, ast.CommonTable)}

        def row(expr: ast.Node) -> Expr | None:
            if not isinstance(expr, ast.Star) or not expr.qualifier or expr.qualifier[-1] in tables:
                return None
            found = self._find(st, expr.qualifier)
            return None if found is None or found[1] else found[0]

        def fields(expr: ast.Expr) -> list[ast.Expr]:
            value = row(expr)
            if value is None or not isinstance(expr, ast.Star):
                return [expr]
            if value.type == RECORD:
                raise not_assigned(expr.qualifier[-1])
            names = [name for name, _ in all_fields(st, value)]
            if (resolver := st.resolving(expr)) and isinstance(value, Param):
                resolver.values[expr.pos] = stored = Node("parameter", (value.index + 1,))
                origins = ((name, resolver.field(stored, value.type, name)) for name in names)
                resolver.stars[expr.pos] = [ScopeColumn(name, "", value, origin=one) for name, one in origins]
            return [ast.ColumnRef((*expr.qualifier, name), pos=expr.pos) for name in names]

        def change(node: ast.Node) -> ast.Node:
            match node:
                case ast.Select():
                    return replace(
                        node, targets=tuple(replace(t, expr=e) for t in node.targets for e in fields(t.expr))
                    )
                case ast.Correctable() if node.corrections > self.corrections:
                    return replace(node, corrections=self.corrections)
                case ast.Values():
                    return replace(
                        node, rows=tuple(tuple(e for item in r for e in fields(item)) for r in node.rows)
                    )
                case ast.RowExpr():
                    return replace(node, items=tuple(e for item in node.items for e in fields(item)))
                case ast.Star() if row(node) is not None:
                    return ast.ColumnRef(node.qualifier, pos=node.pos)
                case ast.TableRef(name=name) if (
                    TRANSITION,
                    *name.parts,
                ) in self.slots and name.name not in common:
                    rows = ast.ColumnRef((TRANSITION, name.name), pos=node.pos)
                    call = ast.FunctionCall(("pg_catalog", "unnest"), (rows,), pos=node.pos)
                    return ast.FunctionRef(call, node.alias or ast.Alias(name.name), pos=node.pos)
            return node

        return transform_tree(tree, change) if tree.pos else tree  # a stored body has been resolved


def _table_names(node: ast.Node) -> tuple[str, ...]:
    match node:
        case ast.Alias():
            return (node.name,)
        case ast.TableRef(alias=None):
            return (node.name.name,)
        case ast.Insert() | ast.Update() | ast.Delete() | ast.Merge() if node.returning:
            return (node.alias or node.table.name, *(one.alias for one in node.row_aliases))
    return ()


def _lacks(st: BindContext, row: Expr, fields: tuple[str, ...]) -> bool:
    return bool(fields) and fields[0] not in dict(fields_of(st.catalog, row.type))


def not_assigned(name: str) -> SqlError:
    """Return the error for reading a field of a record variable that has not been assigned."""
    return sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'record "{name}" is not assigned yet')


def argument_slots(function: str, arguments: Sequence[ArgumentDesc]) -> dict[tuple[str, ...], int]:
    """Map each named parameter of a routine, as `name` and as `function.name`, to its index among the variables."""
    return {
        (*label, a.name): slot for slot, a in enumerate(arguments) if a.name for label in ((), (function,))
    }
