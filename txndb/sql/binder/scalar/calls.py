"""Binds calls of user-defined functions and procedures, and of `json_populate_record` and its variants.

SELECT add_tax(price) FROM t
=> a Call that runs the routine add_tax through the session, with the argument t.price
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.coerce import coerce, retype, type_display
from txndb.sql.binder.scalar.collations import input_collation, under_collation, with_derived_collation
from txndb.sql.binder.scalar.domains import domain_of
from txndb.sql.binder.scalar.fields import field_at
from txndb.sql.binder.scalar.function_bodies import inlined_value
from txndb.sql.binder.scalar.functions import CATALOG_ROWS, argument_names, make_range
from txndb.sql.binder.scalar.overloads import Overload, callable_functions, choose_overload, concrete_types
from txndb.sql.binder.scalar.revisions import stored_version
from txndb.sql.binder.scope import BindContext, BindsExprs
from txndb.sql.catalog.descriptors import ROWID, ArgumentDesc, FunctionDesc, TypeDesc
from txndb.sql.catalog.extensions import may_name_built_in
from txndb.sql.catalog.rowtypes import fields_of, use_type
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.visibility import find_user_type
from txndb.sql.functions.json_records import populated, populated_rows
from txndb.sql.functions.lookup import missing
from txndb.sql.functions.registry import AGGREGATES, FUNCTIONS
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, CheckElements, Expr, MakeArray, Operand, SetCall, walk
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.casts import Coercion, can_coerce, find_cast
from txndb.sql.types.collations import DEFAULT, INDETERMINATE, Collation
from txndb.sql.types.core import JSON, JSONB, RECORD, UNKNOWN, SqlType, row_type, type_by_oid
from txndb.sql.types.corrections import AS_STATEMENT
from txndb.sql.types.nested.records import class_of
from txndb.sql.types.representations import ValueKind


def result_type(function: FunctionDesc, concrete: Callable[[int], SqlType] = type_by_oid) -> SqlType:
    """Return a routine's result type. Several output parameters form a row."""
    outputs = function.outputs
    if len(outputs) > 1 or (outputs and function.procedure):
        return row_type((concrete(a.type_oid), a.name or f"column{at}") for at, a in enumerate(outputs, 1))
    return concrete(function.result.type_oid)


def _with_domain_collation(catalog: Catalog, type_: SqlType, declared: ArgumentDesc) -> SqlType:
    """Return `type_` with the collation of the domain that the parameter or result was declared with.

    The type is unchanged if there is no domain, or if the domain has the default collation.
    """
    domain = catalog.by_id(declared.domain_id) if declared.domain_id else None
    if isinstance(domain, TypeDesc) and domain.collation and domain.collation.name != DEFAULT.name:
        return under_collation(type_, domain.collation)
    return type_


def _collated_result(
    catalog: Catalog, function: FunctionDesc, result: SqlType, collation: Collation | None
) -> SqlType:
    """Return a routine's result type with its collation. A single result takes the collation of the arguments, or
    else of its domain. With several outputs, each takes the collation of its own domain.
    """
    outputs = function.outputs
    if len(outputs) > 1 or (outputs and function.procedure):
        return row_type(
            (_with_domain_collation(catalog, type_, output), name)
            for (name, type_), output in zip(result.fields, outputs, strict=True)
        )
    declared = outputs[0] if outputs else function.result
    return under_collation(_with_domain_collation(catalog, result, declared), collation)


def bind_routine(
    binder: BindsExprs,
    node: ast.FunctionCall,
    defined: SqlType | None = None,
    *,
    procedure: bool = False,
    is_from_item: bool = False,
) -> Expr | None:
    """Bind a call of a user-defined routine, as a `SetCall` if it returns a set. Return None for a built-in function.

    `defined` is the row type given by a column definition list, as in `FROM f() AS t(a int, b text)`. The
    call of a FROM item stays a call, because the function names the item's columns.
    """
    st = binder.st
    if node.name[-1] in _POPULATING and len(node.args) == 2 and node.oid <= 0:
        return _populate(binder, node, defined)
    elsewhere = (
        len(node.name) > 1 and not may_name_built_in(st.naming, node.name) and st.has_schema(node.name[-2])
    )
    is_built_in = not (elsewhere or node.oid) and (node.name[-1] in FUNCTIONS or node.name[-1] in AGGREGATES)
    constructed = None if procedure or is_built_in else _constructed_type(st, node)
    if not (callable_functions(st, node) or procedure or elsewhere or constructed):
        return None
    if not (procedure or elsewhere) and any(isinstance(arg, ast.JsonSyntax) for arg in node.args):
        return None
    subqueries = len(binder.applies)
    nodes = [arg.value if isinstance(arg, ast.NamedArg) else arg for arg in node.args]
    args = [binder.bind(arg) for arg in nodes]
    actual = [arg.type for arg in args]
    found = choose_overload(
        st, node, actual, [domain_of(st, *pair) for pair in zip(nodes, args, strict=True)]
    )
    if found is None and constructed is not None:
        return _construct(st, node, constructed, args)
    spelled = f"{'.'.join(node.name)}({', '.join(map(type_display, actual))})"
    if found is None and (procedure or not node.over):
        kind = "procedure" if procedure else "function"
        hint = (
            f"No {kind} matches the given name and argument types. You might need to add explicit type casts."
        )
        raise sql_error(
            SqlState.UNDEFINED_FUNCTION, f"{kind} {spelled} does not exist", hint=hint, position=node.pos
        )
    function = found.function if found is not None else None
    if procedure != (function is not None and function.procedure):
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f"{spelled} is {'not ' * procedure}a procedure", position=node.pos
        )
    if found is None or function is None:
        del binder.applies[subqueries:]
        return None
    of_groups = node.star or node.distinct or node.filter or node.order_by or node.over
    if node.within or (of_groups and function.aggregate is None):
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f"{function.name} is not an aggregate function", position=node.pos
        )
    st.relations[function.id] = None
    if resolver := st.resolving(node):
        casts = [
            None
            if arg.type.oid in (oid, UNKNOWN.oid) or type_by_oid(oid).category == "P"
            else type_by_oid(oid)
            for oid, arg in zip(found.args, args, strict=True)
        ]
        resolver.calls[node.pos] = function.id, casts
    if function.aggregate or node.pos:  # other calls check EXECUTE when they run
        st.required_privileges.functions.append(function)
    call = _call(binder, node, function, found, args, defined)
    if not is_from_item and (body := inlined_value(st, function, call, binder.applies)) is not None:
        return body
    st.calls = True
    st.may_write |= function.effective_volatility == "v"
    st.shares_snapshot |= function.effective_volatility != "v"
    return _as_set(call, node) if function.returns_set else call


def _constructed_type(st: BindContext, node: ast.FunctionCall) -> TypeDesc | None:
    """Return the user's range or multirange type that has the name of a called function, if there is one."""
    if node.oid:
        stored = None if node.oid == ast.BUILT_IN else st.catalog.by_id(node.oid)
    else:
        stored = find_user_type(st.naming_for(node.name, node.pos), node.name)
    return stored if isinstance(stored, TypeDesc) and stored.is_range else None


def _construct(st: BindContext, node: ast.FunctionCall, stored: TypeDesc, args: list[Expr]) -> Expr:
    """Bind a call of a range's constructor. A stored definition names it by the id of the type."""
    if node.star or node.distinct or node.filter or node.order_by or node.over or node.within:
        message = f"{stored.name} is not an aggregate function"
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, message, position=node.pos)
    if node.variadic or argument_names(node):
        message = "the constructor of a user's range type takes neither VARIADIC nor named arguments"
        raise FeatureNotSupportedError(message, position=node.pos)
    if resolver := st.resolving(node):
        resolver.calls[node.pos] = stored.id, [None] * len(args)
    if len(args) == 1 and args[0].type.oid in (UNKNOWN.oid, stored.oid):  # This is a cast.
        return coerce(st, args[0], type_by_oid(stored.oid), Coercion.EXPLICIT, position=node.pos)
    try:
        return make_range(st, stored, args)
    except SqlError as error:
        error.position = error.position or node.pos
        raise


def _call(
    binder: BindsExprs,
    node: ast.FunctionCall,
    function: FunctionDesc,
    found: Overload,
    args: list[Expr],
    defined: SqlType | None,
) -> Call:
    st = binder.st
    given = list(zip(found.places, found.args, args, strict=True))
    for at, argument in enumerate(function.arguments):
        if argument.default is not None and at not in found.places:
            given.append(
                (
                    at,
                    argument.type_oid,
                    binder.bind(
                        restore(st.catalog, argument.default, None, _corrections_of_defaults(st, function))
                    ),
                )
            )
    concrete = concrete_types([oid for _, oid, _ in given], [arg.type for *_, arg in given])
    inputs: list[Expr] = []
    for at, argument in enumerate(function.arguments):
        values = tuple(
            coerce(st, arg, concrete(oid), Coercion.ASSIGNMENT, position=node.pos)
            for place, oid, arg in given
            if place == at
        )
        if argument.mode in "ibv":
            value = (
                with_derived_collation(st, MakeArray(concrete(argument.type_oid), values))
                if argument.mode == "v" and found.spread
                else values[0]
            )
            if (in_domain := _with_domain_collation(st.catalog, value.type, argument)) != value.type:
                is_explicit = value.type.collation is not None and value.type.collation.explicit
                value = value if is_explicit else retype(value, in_domain)
            inputs.append(binder.in_domain(value, argument.domain_id))
    collation = input_collation(st, inputs)
    result = _collated_result(st.catalog, function, result_type(function, concrete), collation)
    result = _defined(result, defined)
    for declared in (function.result, *function.arguments):
        use_type(st.catalog, declared.type_oid)
    outputs = [at for at, a in enumerate(function.arguments) if function.procedure and a.mode in "ob"]
    written = tuple(found.places.index(at) if at in found.places else -1 for at in outputs)
    inherited = None
    if (
        collation and collation != INDETERMINATE and not function.sql_body_kind
    ):  # A SQL-standard body is bound at CREATE, so it cannot inherit a collation.
        inherited = collation.implicit
    types = tuple(
        under_collation(_with_domain_collation(st.catalog, concrete(a.type_oid), a), inherited)
        for a in function.arguments
    )
    function_version = stored_version(st).major if st.binds_definition or function.is_immutable else 0
    is_stable_sql = function.language == "sql" and function.effective_volatility == "s"
    is_lookup = is_stable_sql and not (function.returns_set or function_version)
    routine = RoutineCall(function.id, types, result, written, inherited, function_version, is_lookup)
    schema = st.catalog.by_id(function.schema_id)
    name = f"{schema.name if schema else ''}.{function.name}"
    return Call(
        result, name, tuple(inputs), routine, None, function.strict, function.effective_volatility, "session"
    )


def _as_set(call: Expr, node: ast.FunctionCall) -> SetCall:
    """Wrap a call that returns a list of one-column rows as a set-returning call."""
    return SetCall(call.type, CATALOG_ROWS, (call,), ((call.type, node.name[-1]),), node.pos)


def _defined(result: SqlType, defined: SqlType | None) -> SqlType:
    return defined if defined is not None and result == RECORD else result


_POPULATING: Final = {
    f"{name}_populate_record{more}": oid
    for name, oid in (("json", JSON.oid), ("jsonb", JSONB.oid))
    for more in ("", "set")
}


def _populate(binder: BindsExprs, node: ast.FunctionCall, defined: SqlType | None) -> Expr:
    """Bind json_populate_record, json_populate_recordset and their jsonb variants."""
    name = node.name[-1]
    base, text = (binder.bind(arg) for arg in node.args)
    if not can_coerce(text.type.oid, _POPULATING[name]):
        raise missing(name, [base.type, text.type])
    if base.type.kind != ValueKind.RECORD:
        raise sql_error(SqlState.DATATYPE_MISMATCH, f"first argument of {name} must be a row type")
    result = _defined(base.type, defined)
    if result == RECORD:
        raise FeatureNotSupportedError(f"could not determine row type for result of {name}")
    several = name.endswith("set")
    fn = partial(
        populated_rows if several else populated, name, class_of(fields_of(binder.st.catalog, result))
    )
    args = (base, coerce(binder.st, text, type_by_oid(_POPULATING[name]), Coercion.IMPLICIT))
    call = Call(result, name, args, fn, None, False, "s", "session")
    domain_id = domain_of(binder.st, node.args[0], base)
    if not several:
        return binder.in_domain(call, domain_id)
    row = field_at(Operand(RECORD), 0, result)
    tested = binder.in_domain(row, domain_id)
    return _as_set(call if tested is row else CheckElements(result, call, tested), node)


def has_side_effects(exprs: Iterable[Expr]) -> bool:
    """Return whether the expressions call a volatile function that is user-defined or uses the session, like nextval.

    The call that generates the hidden row id of a table without a primary key does not count.
    """
    calls = (node for expr in exprs for node in walk(expr) if isinstance(node, Call))
    return any(call.volatility == "v" and call.needs == "session" and call.name != ROWID for call in calls)


def gives_whole_result(catalog: Catalog, output: Sequence[SqlType] | None, result: SqlType) -> bool:
    """Check that the columns of a SQL function's last statement (`output`) fit its result type, or raise 42P13.

    Return True if a single column holds the whole result, and False if each column holds one field of a result row.
    """

    def mismatch(detail: str) -> SqlError:
        return sql_error(
            SqlState.INVALID_FUNCTION_DEFINITION,
            f"return type mismatch in function declared to return {result}",
            detail=detail,
        )

    def fits(given: SqlType, wanted: SqlType) -> bool:
        return can_coerce(given.oid, wanted.oid) or find_cast(given, wanted, "assignment") is not None

    if output is None:
        raise mismatch("Function's final statement must be SELECT or INSERT/UPDATE/DELETE/MERGE RETURNING.")
    wanted = (
        [type_ for _, type_ in fields_of(catalog, result)] if result.kind == ValueKind.RECORD else [result]
    )
    if len(output) == 1 and fits(output[0], result) and not (result.fields and len(wanted) == 1):
        return True
    if result != RECORD and len(output) != len(wanted):
        raise mismatch(
            f"Final statement returns too {'few' if len(output) < len(wanted) else 'many'} columns."
        )
    for at, (column, type_) in enumerate(zip(output, wanted, strict=False), 1):
        if not fits(column, type_):
            raise mismatch(f"Final statement returns {column} instead of {type_} at column {at}.")
    return False


def _corrections_of_defaults(st: BindContext, function: FunctionDesc) -> int:
    """An index may hold the results of a call that leaves out an argument, as it may hold those of the body."""
    is_stored = function.is_immutable or st.binds_definition or st.context.semantics.is_stored
    return function.last_correction if is_stored else AS_STATEMENT
