"""Binds the bodies of functions and procedures: parses their statements, and resolves the types of their variables.

This is used both to run a routine and to validate it at CREATE.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from txndb.exceptions import FeatureNotSupportedError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.resolver import name_stored_columns
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.query.virtual_columns import expand_virtual_columns
from txndb.sql.binder.scalar.calls import result_type
from txndb.sql.binder.scalar.coerce import resolve_type_name
from txndb.sql.binder.scalar.collations import find_collation, under_collation
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scalar.fields import place_of_field
from txndb.sql.binder.scalar.variables import TRANSITION, Slots, Variables, argument_slots
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import (
    FunctionDesc,
    SequenceDesc,
    TableDesc,
    TriggerDesc,
    TypeDesc,
    ViewDesc,
    column_type,
)
from txndb.sql.catalog.rowtypes import as_fields, attributes_of, row_type_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.catalog.visibility import find_user_type
from txndb.sql.functions import resolve
from txndb.sql.optimizer.planner import plan_statement
from txndb.sql.parse import ast, parse
from txndb.sql.parse.ast.routines import Body, TypeOfColumn
from txndb.sql.parse.deparse import deparse
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.statements import Returns, parse_body
from txndb.sql.plan.expr import Col, Expr
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.collations import Collation
from txndb.sql.types.core import (
    BOOL,
    INT4,
    NAME,
    OID,
    RECORD,
    TEXT,
    TRIGGER,
    VOID,
    SqlType,
    array_of,
    row_type,
    type_by_oid,
)
from txndb.sql.types.corrections import ALL_CORRECTIONS, AS_STATEMENT

TRIGGER_VARIABLES: Final = {
    "tg_name": NAME,
    "tg_when": TEXT,
    "tg_level": TEXT,
    "tg_op": TEXT,
    "tg_relid": OID,
    "tg_relname": NAME,
    "tg_table_name": NAME,
    "tg_table_schema": NAME,
    "tg_nargs": INT4,
    "tg_argv": array_of(TEXT),
}


class DeclaredType(NamedTuple):
    """The type of a variable, a field or a result."""

    type: SqlType
    domain_id: int = 0


class BoundBody(NamedTuple):
    """A parsed routine body, with the declared type of each variable.

    Variables are numbered, starting with the parameters (in SQL functions, only the input parameters). In PL/pgSQL,
    FOUND comes next. A trigger function then has NEW, OLD, the new and the old transition table, and
    `TRIGGER_VARIABLES`.
    """

    code: pl.Routine | list[pl.Sql]
    declared: list[DeclaredType]
    given: Variables


def declared_type(bind_context: BindContext, node: ast.TypeName | TypeOfColumn) -> DeclaredType:
    """The type that a declaration names."""
    if isinstance(node, ast.TypeName):
        domain = find_domain(bind_context, node)
        return DeclaredType(resolve_type_name(bind_context, node), domain.id if domain is not None else 0)
    *table, name = node.parts
    if not table:
        raise sql_error(SqlState.SYNTAX_ERROR, f'invalid type name "{name}%TYPE"', position=node.pos)
    stored = find_user_type(bind_context.naming, table)
    owner = (
        stored
        if isinstance(stored, TypeDesc) and stored.composite
        else bind_context.find_relation(ast.Name(tuple(table)))
    )
    if isinstance(owner, SequenceDesc):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'relation "{owner.name}" does not have a composite type')
    if isinstance(owner, VirtualTable):
        rows = row_type(
            (type_by_oid(column.type_oid), column.name) for column in owner.columns if not column.hidden
        )
    else:
        rows = row_type_of(owner)
    return _field_type(bind_context, rows, name) if name else DeclaredType(rows)


def declared_fields(catalog: Catalog, rows: SqlType) -> list[DeclaredType]:
    """The fields of a row type, with their domains."""
    if rows.category != "C":
        return [DeclaredType(type_) for _, type_ in rows.fields]
    return [
        DeclaredType(
            column_type(column),
            column.domain_id,
        )
        for column in attributes_of(catalog, rows.oid)
    ]


def _field_type(bind_context: BindContext, rows: SqlType, name: str) -> DeclaredType:
    return declared_fields(bind_context.catalog, rows)[place_of_field(bind_context, rows, name, 0)[0]]


def bind_body(
    bind_context: BindContext, function: FunctionDesc, call: RoutineCall, trigger: TriggerDesc | None = None
) -> BoundBody:
    """Parse a routine's body, and resolve the types of its variables for the argument and result types of one call.

    For a trigger function, the call's result type is the row type of the trigger's table.
    """
    declared = [
        DeclaredType(type_, argument.domain_id)
        for type_, argument in zip(call.types, function.arguments, strict=True)
    ]
    is_stored = function.is_immutable or bind_context.context.semantics.is_stored
    corrections = function.corrections if is_stored else ALL_CORRECTIONS
    if function.language == "sql":
        inputs = function.inputs
        text = function.body
        slots = argument_slots(function.name, inputs)
        if function.sql_body is None:
            code = [pl.Sql(node, text[node.pos - 1 : node.end], slots) for node in parse(text)]
        else:
            of_trees = function.last_correction if is_stored else AS_STATEMENT
            code = [
                pl.Sql(node, deparse(node), slots)
                for node in restore(bind_context.catalog, function.sql_body, None, of_trees)
            ]
        declared = [
            input_type
            for input_type, argument in zip(declared, function.arguments, strict=True)
            if argument.mode in "ibv"
        ]
        return BoundBody(code, declared, Variables(slots, len(inputs), corrections=corrections))
    names = [argument.name for argument in function.arguments]
    slots = argument_slots(function.name, function.arguments) | {
        (f"${at + 1}",): at for at in range(len(names))
    }
    for name, type_ in _special_variables(function, call.result, trigger):
        slots[name] = slots[function.name, *name] = len(names)
        names.append(name[-1])
        declared.append(DeclaredType(type_))
    has_value = not function.outputs and function.result.type_oid != VOID.oid
    routine = parse_body(function.body, names, slots, Returns(function.returns_set, has_value))
    for variable in routine.variables[len(names) :]:
        declared.append(_variable_type(bind_context, variable, declared, call.collation))
    return BoundBody(
        routine,
        declared,
        Variables(
            slots, len(function.arguments), routine.conflict, corrections, _trigger_rows(slots, trigger)
        ),
    )


def _trigger_rows(slots: Slots, trigger: TriggerDesc | None) -> tuple[tuple[int, int | None], ...]:
    if trigger is None:
        return ()
    table = slots[("tg_relid",)]
    return (
        (slots[("new",)], table if trigger.timing == "AFTER" else None),
        (slots[("old",)], table if trigger.timing in ("BEFORE", "AFTER") else None),
    )


def _variable_type(
    bind_context: BindContext,
    variable: pl.Variable,
    earlier: Sequence[DeclaredType],
    inherited: Collation | None,
) -> DeclaredType:
    """Return a local variable's type. Its collation comes from its COLLATE clause, from %TYPE, or from the call."""
    assert variable.type is not None
    if variable.like is None:
        declared = declared_type(bind_context, variable.type)
    elif variable.type.parts:
        declared = _field_type(bind_context, earlier[variable.like].type, variable.type.parts[0])
    else:
        declared = earlier[variable.like]
    if variable.is_array and not declared.type.element:
        declared = DeclaredType(array_of(declared.type).with_typmod(declared.type.typmod), declared.domain_id)
    collation = inherited if isinstance(variable.type, ast.TypeName) else None
    if variable.collation is not None:
        collation = find_collation(bind_context, variable.collation)
        if not declared.type.is_collatable:
            message = f"collations are not supported by type {declared.type}"
            raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=variable.collation.pos)
    return DeclaredType(under_collation(declared.type, collation), declared.domain_id)


def _special_variables(
    function: FunctionDesc, result: SqlType, trigger: TriggerDesc | None
) -> Iterator[tuple[tuple[str, ...], SqlType]]:
    yield ("found",), BOOL
    if function.result.type_oid in resolve.POLYMORPHIC:
        yield ("$0",), result
    if function.result.type_oid == TRIGGER.oid:
        rows = RECORD if trigger is None else result
        yield ("new",), rows
        yield ("old",), rows
        for table in (trigger.new_table, trigger.old_table) if trigger is not None else ("", ""):
            yield (TRANSITION, table), array_of(rows)
        yield from (((name,), type_) for name, type_ in TRIGGER_VARIABLES.items())


def check_language(name: str) -> None:
    """Raise 42501 or 42704 for a language other than SQL and PL/pgSQL.

    Hosted PostgreSQL services refuse C with 42501 too, on which some migrations fall back to SQL.
    """
    if name in ("c", "internal"):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE,
            f"permission denied for language {name}",
            detail="txndb runs only functions in SQL and PL/pgSQL.",
        )
    if name not in ("sql", "plpgsql"):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'language "{name}" does not exist')


@contextmanager
def located_in(body: Body) -> Iterator[None]:
    """Convert the position of an error in a body to a position in the enclosing statement."""
    try:
        yield
    except TxndbError as error:
        error.position = error.position + body.pos - 1 if error.position and body.pos else 0
        raise


def bind_when(bind_context: BindContext, table: TableDesc | ViewDesc, condition: ast.Expr) -> Expr:
    """Bind a trigger's WHEN condition. Its column ids are positions in NEW followed by OLD."""
    fields = as_fields(column for column in table.columns if not column.hidden)
    scope = Scope()
    for side, first in (("new", 0), ("old", len(fields))):
        columns = [Col(type_, at, name) for at, (name, type_) in enumerate(fields, first)]
        scope.add_table(side, [column.name for column in columns], columns)
        name_stored_columns(scope.listed(side), table, side, 0)
        if isinstance(table, TableDesc):
            expand_virtual_columns(bind_context, table, scope.listed(side))
    return ExprBinder(bind_context, scope, no_rows, clause="trigger WHEN conditions").bind_condition(
        condition, "WHEN"
    )


def declared_call(function: FunctionDesc) -> RoutineCall:
    """Return a call with exactly the types that the function declares."""
    return RoutineCall(
        function.id,
        tuple(type_by_oid(argument.type_oid) for argument in function.arguments),
        result_type(function),
    )


def plan_sql_body(
    bind_context: BindContext, function: FunctionDesc, statements: Sequence[ast.Statement]
) -> list[SqlType] | None:
    """Plan the statements of an SQL function, to check them. Return the last one's column types."""
    types: list[SqlType | None] = [type_by_oid(argument.type_oid) for argument in function.inputs]
    output = None
    for statement in statements:
        output = None
        if isinstance(statement, ast.Query | ast.Insert | ast.Update | ast.Delete | ast.Merge):
            statement_context = bind_context.with_parameters(list(types))
            statement_context.variables = Variables(
                argument_slots(function.name, function.inputs), len(types)
            )
            output = plan_statement(statement_context, statement, to_run=False).output
        elif function.sql_body_kind:
            raise FeatureNotSupportedError("only queries and DML are supported in an unquoted function body")
    return None if output is None else [column.type for column in output]
