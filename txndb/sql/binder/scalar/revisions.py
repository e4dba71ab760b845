"""Chooses between the results of PostgreSQL 15 and 18, for the built-ins whose results differ (`Revision`).

Invariants:
1. A statement has the results of 18, and so does a definition that has `Correction.RESULTS_OF_18`. Any other follows
   the option FUNCTION_VERSION of its database. All stored definitions read their input as that version does.
2. The body of an immutable routine, or of one that a stored definition calls, counts as a stored definition. Views,
   policies, defaults and checks count as statements.
3. If a call may have another value in a statement than in a stored definition, one of the two has
   `Call.is_unlike_stored`. The statement's call then matches no index expression and no partition key.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.binder.scope import BindContext
from txndb.sql.functions.definition import Function, Implementation, RevisionScope
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Const, Expr, Untyped
from txndb.sql.types.casts import Cast
from txndb.sql.types.context import EvalContext, Semantics, call_as_stored
from txndb.sql.types.core import (
    BPCHAR,
    CIDR,
    FLOAT4,
    FLOAT8,
    INET,
    INTERVAL,
    OID,
    TID,
    TSVECTOR,
    XID,
    SqlType,
    element_of,
)
from txndb.sql.types.corrections import Correction
from txndb.sql.types.json.pathtext import has_datetime_methods
from txndb.sql.types.postgres_versions import BY_MAJOR, PostgresVersion
from txndb.sql.types.textio import text_parser


def stored_version(st: BindContext) -> PostgresVersion:
    """Return the version whose results the stored definitions of the current database have."""
    return BY_MAJOR[st.catalog.database_versions(st.info.database_id).function_version]


def revised(st: BindContext, function: Function, args: Sequence[Expr]) -> tuple[Function, bool]:
    """Return the form of a built-in that a call must use, and the call's `is_unlike_stored`."""
    revision = function.revision
    if revision is None:
        return function, False
    decisive = args[revision.argument]
    if revision.concerns and isinstance(decisive, Const) and not revision.concerns(decisive.value or ""):
        return function, False
    is_stored = st.binds_definition or st.context.semantics.is_stored
    match revision.scope:
        case RevisionScope.RESULTS:
            is_revised = revision.is_in(stored_version(st)) or _has_results_of_18(st, is_stored=is_stored)
            is_unlike_stored = not is_revised
        case RevisionScope.ERRORS:
            is_revised = st.binds_definition or revision.is_in(st.context.semantics.postgres)
            is_unlike_stored = False
        case RevisionScope.SESSION:
            is_revised = is_unlike_stored = not is_stored
    return (function.revised_form() if is_revised else function), is_unlike_stored


def _has_results_of_18(st: BindContext, *, is_stored: bool) -> bool:
    if isinstance(st.expression, ast.Correctable):
        return st.corrects(st.expression, Correction.RESULTS_OF_18)
    return not is_stored


def with_bound_semantics(st: BindContext, fn: Implementation) -> Implementation:
    """Adapt a function that reads `EvalContext.semantics`, so that a stored definition follows its database."""
    return partial(call_as_stored, stored_version(st).major, fn) if st.binds_definition else fn


def reads_zone_names(st: BindContext, call: ast.FunctionCall, path: str | None) -> bool:
    """Whether a path of JSON_VALUE or the like reads times with zone names. `path` is None unless it is constant."""
    if path is not None and not has_datetime_methods(path):
        return False
    return stored_version(st).reads_zone_names_in_json_paths or st.corrects(call, Correction.RESULTS_OF_18)


def with_json_semantics(st: BindContext, call: Call, target: SqlType) -> Call:
    """Adapt a call of JSON_VALUE or the like, which turns invalid input of the type `target` into another value.

    An immutable call reads input as a stored definition does, so that it can match an index. For intervals, it matters
    more that a statement reads 'infinity'.
    """
    postgres = stored_version(st)
    if not st.binds_definition and (target.element or target.oid) == INTERVAL.oid:
        is_alike = postgres.has_infinite_intervals and postgres is st.context.semantics.postgres
        return replace(call, is_unlike_stored=not is_alike)
    if call.volatility == "i":
        return (
            replace(call, fn=partial(call_as_stored, postgres.major, call.fn))
            if _reads_semantics(target)
            else call
        )
    return replace(call, fn=with_bound_semantics(st, call.fn))


def _reads_semantics(target: SqlType) -> bool:
    """Whether the input function of a type that needs no session depends on `Semantics`."""
    return bool(target.element) or target.base in (
        CIDR,
        FLOAT4,
        FLOAT8,
        INET,
        INTERVAL,
        OID,
        TID,
        TSVECTOR,
        XID,
    )


def revised_input_cast(st: BindContext, text: Expr, target: SqlType, cast: Cast) -> Cast:
    """Adapt a cast from text to the semantics of the expression that is being bound."""
    element = element_of(target) or target
    if element.category in "DRC" and cast.fn and cast.needs and not isinstance(text, Untyped):
        return replace(cast, fn=with_bound_semantics(st, cast.fn))
    if cast.fn is None or cast.needs or not _reads_semantics(target):
        return cast
    semantics = st.context.semantics
    if st.binds_definition:  # It cannot catch the error, so no stored value relies on that.
        return cast
    if semantics == Semantics() or not (semantics.keeps_older_input or element.oid == INTERVAL.oid):
        return cast
    # The cast parses without a session, and may accept more than these semantics allow.
    check = text_parser(target if target.oid == INTERVAL.oid else target.base)
    context = EvalContext(semantics=semantics)
    convert = cast.fn

    def convert_checked(value: str) -> Datum:
        check(value, context)
        return convert(value)

    return replace(cast, fn=convert_checked, source=None)


def with_national_type(st: BindContext, expr: Expr) -> Expr:
    """Give a literal N'…' with trailing blanks the type character, and return any other expression as it is.

    Such a literal starts out untyped, unlike in PostgreSQL, because earlier releases accept it for every type.
    """
    if not (isinstance(expr, Untyped) and expr.is_national and expr.value.endswith(" ")):
        return expr
    # Without a session, this is a definition that an earlier release stored as text.
    if st.context.semantics.keeps_older_input or st.info.attached_backend is None:
        return expr
    return Const(BPCHAR, expr.value)
