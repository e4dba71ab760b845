"""CREATE, ALTER and DROP of functions and procedures."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.calls import gives_whole_result, result_type
from txndb.sql.binder.scalar.overloads import is_determined, visible_functions
from txndb.sql.binder.scalar.revisions import stored_version
from txndb.sql.binder.scope import must_be_here
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import Address
from txndb.sql.catalog.descriptors import ArgumentDesc, FunctionDesc
from txndb.sql.catalog.name_lists import setting_text
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.visibility import signature_of, type_name
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import drop_objects
from txndb.sql.ddl.expressions.definitions import define_argument_default, define_body
from txndb.sql.ddl.owners import hand_over
from txndb.sql.ddl.privileges import owns_schema
from txndb.sql.ddl.role_names import find_role
from txndb.sql.ddl.temporary import schema_for
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.functions import resolve
from txndb.sql.optimizer.routine_bodies import (
    bind_body,
    check_language,
    declared_call,
    declared_type,
    located_in,
    plan_sql_body,
)
from txndb.sql.parse import ast, parse
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.routines import (
    AlterRoutine,
    Body,
    CreateRoutine,
    DropRoutine,
    Formal,
    RoutineOption,
    Signature,
    TypeOfColumn,
)
from txndb.sql.types.context import call_as_stored
from txndb.sql.types.core import RECORD, TRIGGER, VOID, type_by_oid
from txndb.sql.types.representations import ValueKind

ARGUMENTS_MAX: Final = 100
_WORDS: Final = {"parallel": ("safe", "restricted", "unsafe"), "security": ("definer", "invoker")}
_OF_FUNCTIONS: Final = ("volatility", "strict", "leakproof", "parallel", "cost", "rows")
_PSEUDO_ARGUMENTS: Final = frozenset((RECORD.oid, VOID.oid, *resolve.POLYMORPHIC))


def _invalid(message: str, position: int = 0) -> SqlError:
    return sql_error(SqlState.INVALID_FUNCTION_DEFINITION, message, position=position)


async def create_routine(c: DdlContext, node: CreateRoutine) -> str:
    """Run CREATE [OR REPLACE] FUNCTION or PROCEDURE."""
    must_be_here(c.info, node.name)
    schema_id = await schema_for(c, replace(node.name, pos=0))
    arguments = tuple(argument_of(c, formal) for formal in node.formals)
    made = FunctionDesc(
        0,
        c.info.database_id,
        schema_id,
        node.name.name,
        arguments,
        _result(c, node, arguments),
        node.returns_set,
        node.kind == ObjectKind.PROCEDURE,
    )
    made = _with_options(c, made, node.options)
    body = next((option.value for option in node.options if option.name == "body"), None)
    if not made.language and not made.sql_body_kind:
        raise _invalid("no language specified")
    made = replace(made, language=made.language or "sql")
    check_language(made.language)
    if body is None:
        raise _invalid("no function body specified")
    _check_arguments(made, node.formals)
    _check_types(made)
    old = _same_signature(c, made)
    made = await store_routine(c, made, or_replace=node.or_replace)
    if made.sql_body_kind or not c.loads_dump:
        with located_in(body), routines_of(c.env).call_stack.settings(made.settings):
            if made.is_immutable and not made.sql_body_kind:  # Its names must resolve as when it runs.
                major = stored_version(c.statement()).major
                call_as_stored(major, lambda env: _check_body(c, made, old), c.env)
            else:
                _check_body(c, made, old)
    return f"CREATE {node.kind}"


async def store_routine(c: DdlContext, made: FunctionDesc, *, or_replace: bool) -> FunctionDesc:
    """Store a routine under a new id, or under the id of the routine that it replaces."""
    old = _same_signature(c, made)
    if old is not None and old.body == made.body:  # The same body keeps its results.
        made = made.with_corrections(old.corrections)
    else:
        made = made.with_corrections(c.catalog.corrections_of(made.database_id, c.kv.version_in_use))
    if old is not None:
        if not or_replace:
            raise sql_error(
                SqlState.DUPLICATE_FUNCTION, f'function "{made.name}" already exists with same argument types'
            )
        c.acl_checker.must_own(old)
        _check_replacement(old, made)
        made = replace(made, id=old.id, comment=old.comment, owner_id=old.owner_id, acl=old.acl)
        made = replace(made, has_immutable_body=old.has_immutable_body)
    else:
        made = c.owned(replace(made, id=await c.new_oid()))
    c.apply([made])
    return made


def _typed(c: DdlContext, node: ast.TypeName | TypeOfColumn) -> ArgumentDesc:
    type_, domain_id = declared_type(c.statement(), node)
    if isinstance(node, TypeOfColumn):
        c.note(f"type reference {'.'.join(node.parts)}%TYPE converted to {type_.base}")
    return ArgumentDesc("", type_.oid, domain_id)


def _typed_without_position(c: DdlContext, node: ast.TypeName | TypeOfColumn) -> ArgumentDesc:
    with nullcontext() if isinstance(node, TypeOfColumn) else located_in(Body("")):
        return _typed(c, node)


def argument_of(c: DdlContext, formal: Formal) -> ArgumentDesc:
    made = replace(_typed(c, formal.type), name=formal.name, mode=formal.mode)
    if formal.default is None:
        return made
    if formal.mode in "ot":
        raise _invalid("only input parameters can have default values", formal.pos)
    return replace(made, default=define_argument_default(c.statement(), made, formal.default))


def _result(c: DdlContext, node: CreateRoutine, arguments: Sequence[ArgumentDesc]) -> ArgumentDesc:
    outputs = [ArgumentDesc("", a.type_oid, a.domain_id) for a in arguments if a.mode in "obt"]
    if node.kind == ObjectKind.PROCEDURE:
        return ArgumentDesc("", RECORD.oid if outputs else VOID.oid)
    implied = ArgumentDesc("", RECORD.oid) if len(outputs) > 1 else next(iter(outputs), None)
    said = implied if node.returns is None else _typed_without_position(c, node.returns)
    if said is None:
        raise _invalid("function result type must be specified")
    if implied is not None and said != implied:
        raise _invalid(f"function result type must be {_type_name(c, implied)} because of OUT parameters")
    return said


def _with_options(c: DdlContext, function: FunctionDesc, options: Sequence[RoutineOption]) -> FunctionDesc:
    for at, option in enumerate(options):
        name = option.name
        value = option.value
        if name != "set" and any(name == other.name for other in options[:at]):
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=option.pos)
        if function.procedure and name in _OF_FUNCTIONS:
            raise _invalid("invalid attribute in procedure definition", option.pos)
        if name in _WORDS and value not in _WORDS[name]:
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'parameter "{name}" must be one of {", ".join(_WORDS[name])}'
            )
        function = replace(function, **_fields(c, function, name, value))
    return function


def _fields(c: DdlContext, function: FunctionDesc, name: str, value: Any) -> dict[str, Any]:
    """Return the descriptor fields that an option sets."""
    match name:
        case "body":
            return {"body": value.text, "sql_body_kind": value.form}
        case "set":
            return {"settings": _settings(c, dict(function.settings), *value)}
        case "schema":
            return {"schema_id": c.find_schema(value).id}
        case "leakproof" if value:
            c.acl_checker.must_be_superuser("define a leakproof function")
        case "rows" if not function.returns_set:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "ROWS is not applicable when function does not return a set"
            )
        case "cost" | "rows":
            if float(value) <= 0:
                raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"{name.upper()} must be positive")
            return {name: float(value)}
    return {name: value}


def _settings(
    c: DdlContext, settings: dict[str, str], name: str, values: tuple[str, ...] | None
) -> tuple[tuple[str, str], ...]:
    if values == ():
        return tuple(pair for pair in settings.items() if name and pair[0] != name)
    assert c.info.parameters is not None
    if values is None:
        settings[name] = c.info.parameters.show(name)
    else:
        settings[name] = setting_text(name, values)
    with routines_of(c.env).call_stack.settings([(name, settings[name])]):  # raises for an invalid setting
        return tuple(settings.items())


def _check_arguments(function: FunctionDesc, formals: Sequence[Formal]) -> None:
    if len(function.inputs) > ARGUMENTS_MAX:
        raise sql_error(
            SqlState.TOO_MANY_ARGUMENTS, f"functions cannot have more than {ARGUMENTS_MAX} arguments"
        )
    sides = [function.arguments] if function.language == "plpgsql" else [function.inputs, function.outputs]
    for side in sides:
        names = [argument.name for argument in side if argument.name]
        for name in names:
            if names.count(name) > 1:
                raise _invalid(f'parameter name "{name}" used more than once')
    given = [
        (argument, formal.pos)
        for argument, formal in zip(function.arguments, formals, strict=True)
        if function.procedure or argument.mode in "ibv"
    ]
    for at, (argument, position) in enumerate(given):
        if at and argument.default is None and given[at - 1][0].default is not None:
            raise _invalid(
                "input parameters after one with a default value must also have defaults", position
            )
        if argument.mode == "v" and at < len(given) - 1:
            raise _invalid("VARIADIC parameter must be the last input parameter", position)
        if argument.mode == "v" and type_by_oid(argument.type_oid).kind != ValueKind.ARRAY:
            raise _invalid("VARIADIC parameter must be an array", position)


def _check_types(function: FunctionDesc) -> None:
    inputs = [argument.type_oid for argument in function.inputs]
    is_sql = function.language == "sql"
    if not all(is_determined(one.type_oid, inputs) for one in (function.result, *function.outputs)):
        raise _invalid("cannot determine result data type")
    if function.sql_body_kind and (not is_sql or not resolve.POLYMORPHIC.isdisjoint(inputs)):
        raise _invalid("an unquoted function body needs language SQL, and no polymorphic arguments")
    if function.result.type_oid == TRIGGER.oid and not is_sql:
        if function.arguments or function.returns_set:
            raise _invalid("trigger functions cannot have declared arguments")
        return
    for one in (*function.arguments, function.result):
        type_ = type_by_oid(one.type_oid)
        if (type_.category in "PX" and type_.oid not in _PSEUDO_ARGUMENTS) or (
            is_sql and RECORD.oid in inputs
        ):
            raise sql_error(
                SqlState.INVALID_FUNCTION_DEFINITION if is_sql else SqlState.FEATURE_NOT_SUPPORTED,
                f"{function.language} functions cannot use type {type_}",
            )


def _types(arguments: Iterable[ArgumentDesc]) -> list[tuple[int, int]]:
    return [(argument.type_oid, argument.domain_id) for argument in arguments]


def _same_signature(c: DdlContext, function: FunctionDesc) -> FunctionDesc | None:
    for other in c.catalog.overloads(c.info.database_id, function.name, function.schema_id):
        if _types(other.inputs) == _types(function.inputs):
            return other
    return None


def _check_replacement(old: FunctionDesc, new: FunctionDesc) -> None:
    """Reject a replacement that would break callers of the old routine."""
    if old.kind != new.kind:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, "cannot change routine kind", detail=f'"{old.name}" is a {old.kind}.'
        )
    if (old.result, old.returns_set, result_type(old)) != (new.result, new.returns_set, result_type(new)):
        raise _invalid("cannot change return type of existing function")
    for before, after in zip(old.inputs, new.inputs, strict=True):
        if before.name and before.name != after.name:
            raise _invalid(f'cannot change name of input parameter "{before.name}"')
        if before.default is not None and after.default is None:
            raise _invalid("cannot remove parameter defaults from existing function")


def _check_body(c: DdlContext, function: FunctionDesc, old: FunctionDesc | None) -> None:
    """Validate the body of a new function or procedure.

    A PL/pgSQL body is parsed and its declarations are resolved. A SQL body is also planned, unless the function has
    polymorphic arguments.
    """
    st = c.statement()
    if function.language != "sql" or any(a.type_oid in resolve.POLYMORPHIC for a in function.arguments):
        bind_body(st, function, declared_call(function))
        return
    statements = tuple(parse(function.body))
    if function.sql_body_kind:
        body = define_body(st, function, function.body)
        if old is not None and old.sql_body is not None and _is_same_body(c, old.sql_body, body):
            body = old.sql_body  # The same body keeps its results.
            function = function.with_corrections(old.corrections)
        c.apply([replace(function, body="", sql_body=body)])
    types = plan_sql_body(st, function, statements)
    if function.result.type_oid != VOID.oid:
        gives_whole_result(c.catalog, types, result_type(function))


def _is_same_body(c: DdlContext, old: Definition, new: Definition) -> bool:
    """Whether two SQL-standard bodies differ at most in which of their expressions have a corrected meaning."""
    if old.tree is None or old.references != new.references:
        return False
    return bool(restore(c.catalog, old) == restore(c.catalog, new))


def find_routine(
    c: DdlContext, kind: ObjectKind, which: Signature, *, or_aggregate: bool = False
) -> FunctionDesc:
    """Return the routine that ALTER or DROP names."""
    kinds: tuple[str, ...] = (
        ("function", "procedure", "aggregate") if kind == ObjectKind.ROUTINE else (kind.lower(),)
    )
    if or_aggregate and kind == ObjectKind.FUNCTION:
        kinds += ("aggregate",)
    word = "function" if kind == ObjectKind.ROUTINE else kind.lower()
    st = c.statement()
    if which.name.schema is not None and not st.has_schema(which.name.schema):
        c.find_schema(which.name.schema)
    found = [function for _, function in visible_functions(st, which.name.parts)]
    if which.formals is None:
        found = [function for function in found if function.kind in kinds]
        if not found:
            raise sql_error(SqlState.UNDEFINED_FUNCTION, f'could not find a {word} named "{which.name}"')
        if any(_types(function.inputs) != _types(found[0].inputs) for function in found):
            raise sql_error(SqlState.AMBIGUOUS_FUNCTION, f'{word} name "{which.name}" is not unique')
        return found[0]
    given = [_typed_without_position(c, formal.type) for formal in which.formals if formal.mode != "o"]
    spelled = f"{which.name}({', '.join(_type_name(c, one) for one in given)})"
    for function in found:
        if _types(given) in (_types(function.inputs), function.procedure and _types(function.arguments)):
            if function.kind not in kinds:
                raise sql_error(SqlState.WRONG_OBJECT_TYPE, f"{spelled} is not a {word}")
            return function
    raise sql_error(SqlState.UNDEFINED_FUNCTION, f"{word} {spelled} does not exist")


async def alter_routine(c: DdlContext, node: AlterRoutine) -> str:
    """Run ALTER or COMMENT ON for a routine."""
    found = find_routine(c, node.kind, node.signature)
    c.acl_checker.must_own(found)
    if node.options[0].name == "owner":
        hand_over(c, found, find_role(c, node.options[0].value))
        return f"ALTER {node.kind}"
    changed = _with_options(c, found, node.options)
    other = _same_signature(c, changed)
    if other is not None and other.id != changed.id:
        raise sql_error(
            SqlState.DUPLICATE_FUNCTION, f"function {signature_of(c.naming, other)} already exists"
        )
    c.apply([changed])
    return "COMMENT" if node.options[0].name == "comment" else f"ALTER {node.kind}"


async def drop_routines(c: DdlContext, node: DropRoutine) -> str:
    """Run DROP FUNCTION, PROCEDURE, ROUTINE or AGGREGATE."""
    found = []
    for which in node.signatures:
        try:
            function = find_routine(c, node.kind, which)
            if not owns_schema(c, function.schema_id):
                c.acl_checker.must_own(function)
            found.append(Address(function.id))
        except SqlError as error:
            if not node.if_exists or error.code not in (
                SqlState.UNDEFINED_FUNCTION,
                SqlState.UNDEFINED_OBJECT,
                SqlState.INVALID_SCHEMA_NAME,
            ):
                raise
            c.note(f"{error.message}, skipping")
    await drop_objects(c, found, cascade=node.cascade)
    return f"DROP {node.kind}"


def _type_name(c: DdlContext, argument: ArgumentDesc) -> str:
    return type_name(c.naming, argument_oid(c.catalog, argument))
