"""CREATE TYPE … AS RANGE."""

from __future__ import annotations

from typing import Final

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.coerce import resolve_type_name
from txndb.sql.binder.scalar.collations import find_collation
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.binder.scalar.overloads import visible_functions
from txndb.sql.catalog.acl.lists import EXECUTE
from txndb.sql.catalog.descriptors import Callee, TypeDesc
from txndb.sql.catalog.oids import oid_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import unlocated
from txndb.sql.ddl.objects.types import new_type_place
from txndb.sql.functions.lookup import missing
from txndb.sql.functions.registry import FUNCTIONS
from txndb.sql.parse import ast
from txndb.sql.parse.ast.definitions import CreateRange, DefinitionOption
from txndb.sql.parse.tokens import truncate_identifier
from txndb.sql.system.builtin import OPERATOR_CLASSES, btree_class
from txndb.sql.types.collations import Collation
from txndb.sql.types.core import FLOAT8, REG_OIDS, SqlType
from txndb.sql.types.ordering import compares
from txndb.sql.types.safeguards import is_storable

_OPTIONS: Final = (
    "subtype",
    "subtype_opclass",
    "collation",
    "canonical",
    "subtype_diff",
    "multirange_type_name",
)


async def create_range(c: DdlContext, node: CreateRange) -> str:
    place = new_type_place(c, node.name)
    options = _by_name(node.options)
    subtype = _subtype(c, options)
    if "canonical" in options:
        raise FeatureNotSupportedError(
            "range types with a canonical function are not supported", position=options["canonical"].pos
        )
    range_id, multirange_id = map(oid_of, await c.new_storage_ids(2))
    range_ = TypeDesc(
        range_id,
        *place,
        subtype_oid=subtype.oid,
        collation=_collation(c, subtype, options.get("collation")),
        subtype_diff=_difference(c, subtype, options["subtype_diff"]) if "subtype_diff" in options else None,
    )
    c.apply([c.owned(range_)])
    if "multirange_type_name" in options:
        name = options["multirange_type_name"].as_name()
    else:
        name = ast.Name((c.catalog.descriptors[range_.schema_id].name, _multirange_name(range_.name)))
    multirange = TypeDesc(multirange_id, *new_type_place(c, name), range_id=range_id)
    c.apply([c.owned(multirange)])
    return "CREATE TYPE"


def _by_name(options: tuple[DefinitionOption, ...]) -> dict[str, DefinitionOption]:
    by_name: dict[str, DefinitionOption] = {}
    for option in options:
        if option.name not in _OPTIONS:
            raise sql_error(SqlState.SYNTAX_ERROR, f'type attribute "{option.name}" not recognized')
        if option.name in by_name:
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options", position=option.pos)
        by_name[option.name] = option
    return by_name


def _subtype(c: DdlContext, options: dict[str, DefinitionOption]) -> SqlType:
    if "subtype" not in options:
        raise sql_error(SqlState.SYNTAX_ERROR, 'type attribute "subtype" is required')
    option = options["subtype"]
    name = option.value if isinstance(option.value, ast.TypeName) else ast.TypeName(option.as_name().parts)
    with unlocated():
        subtype = resolve_type_name(c.statement(), name).base
    if subtype.category in "PX":
        raise sql_error(SqlState.DATATYPE_MISMATCH, f"range subtype cannot be {subtype}")
    if not compares(subtype):
        message = f'data type {subtype} has no default operator class for access method "btree"'
        raise sql_error(SqlState.UNDEFINED_OBJECT, message)
    is_scalar = subtype.category not in "ACR" and subtype.oid not in REG_OIDS and is_storable(subtype)
    if not is_scalar or find_domain(c.statement(), name):
        raise FeatureNotSupportedError(
            "the subtype of a range must be a built-in scalar type or an enum", position=option.pos
        )
    if (chosen := options.get("subtype_opclass")) is not None:
        default_name = next(name for oid, name, *_ in OPERATOR_CLASSES if oid == btree_class(subtype.oid))
        if chosen.as_name().name != default_name:
            raise FeatureNotSupportedError(
                "a range type can only use the default operator class of its subtype", position=chosen.pos
            )
    return subtype


def _collation(c: DdlContext, subtype: SqlType, option: DefinitionOption | None) -> Collation | None:
    default = c.catalog.default_collation(c.info.database_id)
    if option is None:
        return default if subtype.is_collatable else None
    if not subtype.is_collatable:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, "range collation specified but subtype does not support collation"
        )
    return find_collation(c.statement(), option.as_name()).implicit


def _difference(c: DdlContext, subtype: SqlType, option: DefinitionOption) -> Callee:
    """Look up and check the function of SUBTYPE_DIFF, which is only recorded."""
    name = option.as_name()
    wanted = (subtype.oid, subtype.oid)
    candidates: list[tuple[Callee, int, str]] = [
        (Callee(name=one.name), one.result.oid, one.volatility)
        for one in FUNCTIONS.get(name.name, ())
        if one.args == wanted and name.schema in (None, "pg_catalog")
    ]
    for _, function in visible_functions(c.statement(), name.parts):
        if tuple(argument.type_oid for argument in function.inputs) == wanted:
            c.acl_checker.must_have(function, EXECUTE)
            candidates.append((Callee(function.id), function.result.type_oid, function.volatility))
    if not candidates:
        raise missing(str(name), (subtype, subtype))
    callee, result_oid, volatility = candidates[0]
    if result_oid != FLOAT8.oid or volatility != "i":
        message = f"range subtype diff function {name} must be immutable and return type double precision"
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message)
    return callee


def _multirange_name(range_name: str) -> str:
    if "range" in range_name:
        return truncate_identifier(range_name.replace("range", "multirange", 1))
    return range_name.encode()[:52].decode(errors="ignore") + "_multirange"
