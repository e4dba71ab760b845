"""The functions that take a type at run time and test input against it, such as `pg_input_is_valid`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.coerce import resolve_type_name
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import TypeDesc
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.rowtypes import fields_of
from txndb.sql.catalog.virtual import CatalogContext, session_of
from txndb.sql.executor.codegen import Codegen, row_tuple
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.functions.definition import CatalogFunction, Types, added, with_types
from txndb.sql.functions.json_records import populated
from txndb.sql.parse.parser import parse_type_name
from txndb.sql.plan.expr import Param, is_volatile
from txndb.sql.types import EvalContext, parse_text
from txndb.sql.types.core import (
    ANYELEMENT,
    BOOL,
    INT4,
    JSONB,
    RECORD,
    REGTYPE,
    ROW_TYPES,
    TEXT,
    USER_TYPES,
    SqlType,
    find_type,
    type_owner,
)
from txndb.sql.types.nested.records import class_of
from txndb.sql.types.textio import INPUT_ERRORS

_ERROR_COLUMNS: Final = tuple((TEXT, name) for name in ("message", "detail", "hint", "sql_error_code"))


def _bind_context(env: EvalContext) -> BindContext:
    session = session_of(env)
    return BindContext(session.catalog, session.info, session.virtual, [], env)


def _named_type(env: EvalContext, text: str) -> tuple[SqlType, int]:
    """Return the type of a name, and the id of its domain or 0."""
    st = _bind_context(env)
    name = parse_type_name(text)
    try:
        domain = find_domain(st, name)
        return resolve_type_name(st, name), domain.id if domain else 0
    except SqlError as error:
        error.position = 0
        raise


def _check_domains(env: EvalContext, value: Datum, type_: SqlType, domain_id: int) -> None:
    """Raise the error of the first domain constraint that a value, or a part of it, violates."""
    if not domain_id and type_.oid < ROW_TYPES:
        return
    session = session_of(env)
    derived: Any = session.catalog.derived
    key = ("domain checks", type_, domain_id, session.info.privileges_key)
    if key not in derived:
        st = _bind_context(env)
        checked = ExprBinder(st, Scope(), no_rows).in_domain(Param(type_, 0), domain_id)
        if st.calls:
            raise FeatureNotSupportedError(
                "input cannot be tested against a domain that calls a user-defined function"
            )
        derived[key] = row_tuple(Codegen({}, 1), (checked,)), is_volatile(checked)
    check, has_effects = derived[key]
    if has_effects:
        routines_of(env).call_stack.require_real_run()
    check((), (value,), env)


def _error_of(env: EvalContext, read: Callable[[], Datum], type_: SqlType, domain_id: int) -> SqlError | None:
    try:
        _check_domains(env, read(), type_, domain_id)
    except SqlError as error:
        if not error.code.startswith(INPUT_ERRORS):
            raise
        return error
    return None


def _input_error(env: EvalContext, text: str, type_name: str) -> SqlError | None:
    type_, domain_id = _named_type(env, type_name)
    return _error_of(env, lambda: parse_text(type_, text, env), type_, domain_id)


def _is_valid(env: EvalContext, text: str, type_name: str) -> bool:
    return _input_error(env, text, type_name) is None


def _error_info(env: EvalContext, text: str, type_name: str) -> list[tuple[str | None, ...]]:
    error = _input_error(env, text, type_name)
    if error is None:
        return [(None,) * len(_ERROR_COLUMNS)]
    return [(error.message, error.detail or None, error.hint or None, error.code)]


def _populates(types: Types, env: EvalContext, base: Datum, document: str | None) -> bool:
    """Implement jsonb_populate_record_valid."""
    fields = fields_of(session_of(env).catalog, types[0])
    if not fields and types[0].category != "C":
        raise FeatureNotSupportedError(
            "the first argument of jsonb_populate_record_valid must have a known row type"
        )
    row_class = class_of(fields)
    return not _error_of(
        env, lambda: populated("jsonb_populate_record", row_class, env, base, document), types[0], 0
    )


def _type_modifier(env: EvalContext, type_name: str) -> int | None:
    try:
        type_, domain_id = _named_type(env, type_name)
    except SqlError as error:
        if error.code not in (SqlState.UNDEFINED_OBJECT, SqlState.INVALID_SCHEMA_NAME):
            raise
        return None
    return -1 if domain_id else type_.typmod


def _base_type(context: CatalogContext, oid: int) -> int | None:
    if oid < USER_TYPES:
        return oid if find_type(oid) else None
    stored = by_oid(context, type_owner(oid))
    if isinstance(stored, TypeDesc) and stored.base_oid and stored.oid == oid:
        return stored.base_oid
    return oid if stored else None


def input_functions() -> list[CatalogFunction]:
    return [
        *added(
            16,
            CatalogFunction(
                "pg_input_is_valid", (TEXT, TEXT), BOOL, _is_valid, with_env=True, reads_semantics=True
            ),
            CatalogFunction(
                "pg_input_error_info",
                (TEXT, TEXT),
                RECORD,
                _error_info,
                with_env=True,
                reads_semantics=True,
                columns=_ERROR_COLUMNS,
                parameters="value type_name",
            ),
        ),
        *added(
            17,
            CatalogFunction("pg_basetype", (REGTYPE,), REGTYPE, _base_type),
            CatalogFunction("to_regtypemod", (TEXT,), INT4, _type_modifier, with_env=True),
            CatalogFunction(
                "jsonb_populate_record_valid",
                (ANYELEMENT, JSONB),
                BOOL,
                with_types(_populates),
                with_env=True,
                reads_semantics=True,
                strict=False,
            ),
        ),
    ]
