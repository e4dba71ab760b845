"""Functions that read the catalog: pg_get_indexdef, format_type, *_is_visible, has_*_privilege, …

Each takes the session's `CatalogContext` first.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.acl.lists import MAINTAIN, item_text
from txndb.sql.catalog.descriptors import (
    AclItem,
    IndexDesc,
    PublicationDesc,
    RoleDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.names import CatalogNames, by_oid, relation_by_oid, relation_name, stored_type_name
from txndb.sql.catalog.parameters import SETTINGS, boolean
from txndb.sql.catalog.part_oids import check_part
from txndb.sql.catalog.virtual import CatalogContext, session_of
from txndb.sql.catalog.visibility import relation_is_visible, type_is_visible, type_prefix
from txndb.sql.functions.definition import CatalogFunction, added
from txndb.sql.functions.lookup import by_name_or_oid
from txndb.sql.parse.keywords import KEYWORDS, RESERVED, TYPE_OR_FUNCTION, words
from txndb.sql.system.builtin import Builtins, type_names
from txndb.sql.system.extensions import available_extensions
from txndb.sql.system.lookup import (
    find_row,
    is_visible,
    namespace_name,
    require_column,
)
from txndb.sql.system.names import built_in_qualifier
from txndb.sql.system.objects import (
    BOUND_OF,
    DEFAULT_TABLESPACE,
    SCHEMA_OIDS,
    check_definition,
    constraint_definition,
    default_text,
    held_text,
    index_column,
    index_definition,
    not_null_constraints,
    not_null_definition,
    view_text,
)
from txndb.sql.system.partitions import bound_definition
from txndb.sql.system.publications import filter_text
from txndb.sql.system.triggers import trigger_definition_by_oid
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    ACLITEM,
    ANY,
    ANYARRAY,
    ANYELEMENT,
    BIT,
    BOOL,
    CHAR_INTERNAL,
    INET,
    INT4,
    INT8,
    NAME,
    OID,
    OIDVECTOR,
    RECORD,
    REGCLASS,
    REGCOLLATION,
    REGNAMESPACE,
    REGOPER,
    REGOPERATOR,
    REGPROC,
    REGPROCEDURE,
    REGROLE,
    REGTYPE,
    TEXT,
    TEXT_ARRAY,
    TIMESTAMPTZ,
    USER_TYPES,
    array_of,
    find_type,
    format_type,
    type_owner,
)
from txndb.sql.types.encodings import ENCODINGS, character_bytes_max, find_encoding
from txndb.sql.types.network import parse_inet
from txndb.sql.types.numeric import decimals
from txndb.sql.types.text.strings import quote_ident

_EPOCH_2000_US: Final = 946_684_800_000_000


def table_is_visible(context: CatalogContext, oid: int) -> bool | None:
    """Implement pg_table_is_visible. Return None if no relation has this oid."""
    parts = relation_by_oid(context, oid)
    return None if parts is None else relation_is_visible(context, parts[1], oid)


def _type_is_visible(context: CatalogContext, oid: int) -> bool | None:
    exists = by_oid(context, type_owner(oid)) if oid >= USER_TYPES else find_type(oid)
    return (
        None
        if exists is None and find_row(context, "pg_type", oid=oid) is None
        else type_is_visible(context, oid)
    )


# --- definitions


def _view_definition(context: CatalogContext, view: int | str, form: int | str = False) -> str | None:
    """Implement pg_get_viewdef. `form` is either the `pretty` flag or a line width, which implies `pretty`."""
    pretty = boolean(form) if isinstance(form, str) else form is not False
    found = by_oid(context, CatalogNames(context).oid_of("regclass", str(view)))
    if not isinstance(found, TableDesc | ViewDesc) or not found.query:
        return None
    return view_text(context, found, bool(pretty))


def _rule_definition(context: CatalogContext, oid: int | str, pretty: bool = False) -> str | None:
    """Implement pg_get_ruledef. The only rules are those of views, which have the same oids."""
    relation = relation_by_oid(context, int(oid)) if re.fullmatch("[0-9]{1,10}", str(oid)) else None
    query = relation and _view_definition(context, oid, pretty)
    if not relation or not query:
        return None
    name = relation_name(context, int(oid)) if pretty else ".".join(map(quote_ident, relation))
    return f'CREATE RULE "_RETURN" AS\n    ON SELECT TO {name} DO INSTEAD {query}'


def find_index(context: CatalogContext, oid: int) -> tuple[TableDesc, IndexDesc] | None:
    found = relation_by_oid(context, oid)
    schema = context.catalog.schema(found[0], context.info.database_id) if found is not None else None
    if found is None or schema is None:
        return None
    return context.catalog.index(context.info.database_id, found[1], schema.id)


def _index_definition(context: CatalogContext, oid: int, column: int = 0, pretty: bool = False) -> str | None:
    if (found := find_index(context, oid)) is None:
        return None
    table, index = found
    if column == 0:
        schema = (
            "" if pretty and table_is_visible(context, table.id) else namespace_name(context, table.schema_id)
        )
        return index_definition(context, table, index, schema, pretty)
    exists = 0 < column <= len(index.columns + index.include)
    return index_column(context, table, index, column - 1, pretty) if exists else ""


def _constraint(context: CatalogContext, oid: int, pretty: bool = False) -> str | None:
    row = find_row(context, "pg_constraint", oid=oid)
    owner = row and context.catalog.by_id(row["conrelid"] or type_owner(row["contypid"]))
    if isinstance(owner, TableDesc):
        return constraint_definition(context, owner, oid, partial(relation_name, context), pretty)
    if not isinstance(owner, TypeDesc):
        return None
    for place, check in enumerate(owner.checks):
        if check_part(owner, place).id == oid:
            return check_definition(context, owner, check, pretty)
    _, constraint, column = next(not_null_constraints(context.catalog, owner))
    return not_null_definition(constraint, column)


def _serial_sequence(context: CatalogContext, table_name: str, column_name: str) -> str | None:
    oid = CatalogNames(context).oid_of("regclass", table_name)
    table = by_oid(context, oid)
    column = table.column(column_name) if isinstance(table, TableDesc) else None
    if column is None or column.hidden:
        require_column(context, oid, column_name)
        return None
    sequence = context.catalog.by_id(column.sequence_id)
    if not isinstance(sequence, SequenceDesc) or column.has_parent_identity:
        return None
    return f"{quote_ident(namespace_name(context, sequence.schema_id))}.{quote_ident(sequence.name)}"


def _text_itself(env: EvalContext, expression: str, relation: int, pretty: bool = False) -> str | None:
    oid = expression.removeprefix(BOUND_OF)
    if expression.startswith(BOUND_OF) and re.fullmatch("[0-9]{1,10}", oid):
        return bound_definition(env, int(oid))
    match = re.fullmatch(r"\{([A-Z]+) (\d{1,10}) (\d{1,10})\}", expression)
    owner = match and by_oid(session_of(env), int(match[2]))
    if match is None or owner is None:
        return None if match else expression
    return _stored_expression(session_of(env), owner, match[1], int(match[3]), pretty)


def _stored_expression(
    context: CatalogContext, owner: object, kind: str, key: int, pretty: bool
) -> str | None:
    """Return the SQL of an expression that belongs to a catalog object, or None if the object no longer has it."""
    if kind == "FILTER" and isinstance(owner, PublicationDesc):
        return filter_text(context, owner, key, pretty=pretty)
    if kind == "CHECK" and isinstance(owner, TableDesc | TypeDesc) and key < len(owner.checks):
        return definition_sql(context, owner.checks[key].expression, owner, pretty)
    if not isinstance(owner, TableDesc | ViewDesc):
        return None
    columns = {column.position: column for column in owner.columns}
    if kind == "DEFAULT" and key in columns:
        return default_text(context, owner, columns[key], pretty)
    if not isinstance(owner, TableDesc):
        return None
    if kind == "PREDICATE" and key in columns:
        return held_text(context, owner, key, pretty)
    indexes = {index.oid: index for index in owner.indexes}
    if kind == "INDEX" and key in indexes:
        return ", ".join(
            held_text(context, owner, at, pretty) for at in indexes[key].columns if columns[at].hidden
        )
    policy = {policy.id: policy for policy in owner.policies}.get(key)
    if kind not in ("USING", "WITHCHECK") or policy is None:
        return None
    definition = policy.using if kind == "USING" else policy.check
    return None if definition is None else definition_sql(context, definition, owner, pretty)


def _role_name(context: CatalogContext, oid: int) -> str:
    role = by_oid(context, oid)
    return role.name if isinstance(role, RoleDesc) else f"unknown (OID={oid})"


# --- names to oids


def _to_reg(kind: str, context: CatalogContext, name: str) -> int | None:
    try:
        return CatalogNames(context).oid_of(kind, name)
    except SqlError:
        return None


# --- privileges

_DEFAULT_PRIVILEGES: Final = {
    **{
        "r": ("", "arwdDxt"),
        "s": ("", "rwU"),
        "c": ("", ""),
        "n": ("", "UC"),
        "d": ("Tc", "CTc"),
        "t": ("", "C"),
    },
    **{"f": ("X", "X"), "l": ("U", "U"), "T": ("U", "U"), "L": ("", "rw"), "F": ("", "U"), "S": ("", "U")},
}
"""The default privileges of PUBLIC and of the owner, by the letter of the object kind."""


def _default_acl(context: CatalogContext, kind: str, owner: int) -> list[str]:
    if kind not in _DEFAULT_PRIVILEGES:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"unrecognized object type abbreviation: {kind}")
    maintain = MAINTAIN * (kind == "r")
    return [
        item_text(AclItem(who, owner, privileges + maintain), partial(_role_name, context))
        for who, privileges in zip((0, owner), _DEFAULT_PRIVILEGES[kind], strict=True)
        if privileges
    ]


# --- the session


def _current_schema(context: CatalogContext) -> str | None:
    if context.info.creates_temporary(context.catalog, None):
        return context.info.temporary or "pg_temp"
    return next(iter(_current_schemas(context, implicit=False)), None)


def _my_temporary(context: CatalogContext) -> int:
    found = context.catalog.schema(context.info.temporary, context.info.database_id)
    return 0 if found is None else found.id


def _other_temporary(context: CatalogContext, oid: int) -> bool:
    found = by_oid(context, oid)
    return (
        isinstance(found, SchemaDesc)
        and found.name.startswith("pg_temp_")
        and found.name != context.info.temporary
    )


def _current_schemas(context: CatalogContext, implicit: bool) -> list[str]:
    info = context.info
    implied = {info.temporary: "pg_temp", "pg_catalog": "pg_catalog"}
    unlisted = {name for name, listed in implied.items() if not implicit and listed not in info.search_path}
    return [
        name
        for name in dict.fromkeys(info.schemas_to_search(context.catalog, None))
        if name not in unlisted and (name in SCHEMA_OIDS or context.catalog.schema(name, info.database_id))
    ]


def _setting(context: CatalogContext, name: str, missing_ok: bool = False) -> str | None:
    parameters = context.info.parameters
    if parameters is not None:
        try:
            return parameters.show(name)
        except SqlError:
            if missing_ok:
                return None
            raise
    if missing_ok:
        return None
    raise sql_error(SqlState.UNDEFINED_OBJECT, f'unrecognized configuration parameter "{name}"')


def _set_config(
    context: CatalogContext, name: str | None, value: str | None, local: bool | None
) -> str | None:
    parameters = context.info.parameters
    if name is None or parameters is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "SET requires parameter name")
    return parameters.set_config(name, value, bool(local))


def _version(context: CatalogContext) -> str:
    number = _setting(context, "server_version", True) or "15.0"
    return f"PostgreSQL {number} (txndb)" if "txndb" not in number else f"PostgreSQL {number}"


_SIZES: Final = tuple((name, 1024**at) for at, name in enumerate(("bytes", "kB", "MB", "GB", "TB", "PB")))


def size_of_text(text: str, context: EvalContext | None = None) -> int:
    """Implement `pg_size_bytes`."""
    found = re.fullmatch(r"([+-]?(?:\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?)\s*+([a-z]*)", text.strip().lower())
    units = _SIZES if context and context.semantics.keeps_older_input else (*_SIZES, ("B", 1))
    unit = next((size for name, size in units if found and name.lower() == (found[2] or "bytes")), 0)
    if found is None or not unit:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid size: "{text}"')
    size = decimals.multiply(decimals.parse_numeric(found[1]), Decimal(unit))
    return decimals.to_int(size, -(2**63), 2**63 - 1, "bigint")


def size_text(size: int) -> str:
    """Implement pg_size_pretty: format a number of bytes as text such as "12 MB".

    It uses the smallest unit in which the number is below 10240, and rounds half away from zero.
    """
    magnitude = abs(size)
    sign = "-" if size < 0 else ""
    for name, unit in _SIZES:
        if unit == 1:
            if magnitude < 10 * 1024:
                return f"{sign}{magnitude} {name}"
            continue
        rounded = (magnitude * 2 // unit + 1) // 2
        if rounded < 10 * 1024 or name == "PB":
            return f"{sign}{rounded} {name}"
    raise AssertionError("unreachable: the largest unit fits every size")


def _constant(value: Datum) -> Callable[..., Datum]:
    return lambda context, *args: value


Rows = Iterator[CatalogFunction]


_VISIBLE_KINDS: Final = {
    **{"operator": "opr", "opclass": "opc", "opfamily": "opf", "collation": "coll", "conversion": "con"},
    **{
        "statistics_obj": "stx",
        "ts_config": "cfg",
        "ts_dict": "dict",
        "ts_parser": "prs",
        "ts_template": "tmpl",
    },
}
"""The object kinds that have a generic `pg_<kind>_is_visible` function.

Each maps to the prefix of the column names in its system catalog, such as "opr" for pg_operator.oprname.
"""


def _described() -> Rows:
    f = CatalogFunction
    yield f("format_type", (OID, INT4), TEXT, _format_type, strict=False)
    yield f("pg_get_userbyid", (OID,), NAME, _role_name)
    yield f("pg_get_expr", (TEXT, OID, BOOL), TEXT, _text_itself, with_env=True, optional=1)
    yield f("pg_get_indexdef", (OID,), TEXT, _index_definition)
    yield f("pg_get_indexdef", (OID, INT4, BOOL), TEXT, _index_definition)
    yield f("pg_get_constraintdef", (OID, BOOL), TEXT, _constraint, optional=1)
    yield f("pg_get_serial_sequence", (TEXT, TEXT), TEXT, _serial_sequence)
    yield f(
        "pg_get_viewdef", (ANY, ANY), TEXT, by_name_or_oid("pg_get_viewdef", _view_definition), optional=1
    )
    yield f("pg_get_triggerdef", (OID, BOOL), TEXT, trigger_definition_by_oid, optional=1)
    yield f(
        "pg_get_ruledef", (ANY, BOOL), TEXT, by_name_or_oid("pg_get_ruledef", _rule_definition), optional=1
    )
    for name in ("pg_get_function_sqlbody", "pg_get_functiondef"):
        yield f(name, (OID,), TEXT, _constant(None))
    yield f("pg_relation_is_publishable", (REGCLASS,), BOOL, _publishable)
    yield f("pg_table_is_visible", (OID,), BOOL, table_is_visible)
    yield f("pg_type_is_visible", (OID,), BOOL, _type_is_visible)
    yield f("acldefault", (CHAR_INTERNAL, OID), array_of(ACLITEM), _default_acl)
    yield f("oidvectortypes", (OIDVECTOR,), TEXT, _type_list)
    for kind, prefix in _VISIBLE_KINDS.items():
        relation = f"pg_{kind}".replace("statistics_obj", "statistic_ext")
        yield f(f"pg_{kind}_is_visible", (OID,), BOOL, partial(is_visible, relation, prefix))


def _type_list(context: CatalogContext, oids: list[int]) -> str:
    return ", ".join(str(_format_type(context, oid, None)) for oid in oids)


def _format_type(context: CatalogContext, oid: int | None, typmod: int | None) -> str | None:
    if oid is None:
        return None
    stored = stored_type_name(context, oid) if oid >= USER_TYPES else None
    if typmod == -1 and oid in (BIT.oid, array_of(BIT).oid):  # Without quotes, the name would mean bit(1).
        return format_type(oid).replace("bit", '"bit"')
    return stored or type_prefix(context, oid) + format_type(oid, typmod)


def _publishable(context: CatalogContext, oid: int) -> bool | None:
    if relation_by_oid(context, oid) is None:
        return None
    return isinstance(by_oid(context, oid), TableDesc)


def _endpoint(side: str, part: int, context: CatalogContext) -> str | int | None:
    """Implement inet_client_addr, inet_server_port and their relatives.

    `side` is "client" or "server". `part` is 0 for the address of that end of the TCP connection, and 1 for its port.
    """
    found = getattr(context.info.connection, side)
    return found and (found[1] if part else parse_inet(found[0].partition("%")[0]))


_COUNTED: Final = words(
    "numscans tuples_returned tuples_fetched tuples_hot_updated dead_tuples blocks_fetched blocks_hit"
)
"""The per-relation counters that txndb does not collect. They read as if pg_stat_reset() had just run."""


def _of_session() -> Rows:
    f = CatalogFunction
    yield f("current_database", (), NAME, lambda context: context.info.database, reads_catalog=False)
    yield from added(
        16,
        f("system_user", (), TEXT, lambda context: context.info.connection.system_user, reads_catalog=False),
    )
    yield f("current_schema", (), NAME, _current_schema)
    yield f("current_schemas", (BOOL,), array_of(NAME), _current_schemas)
    yield f("version", (), TEXT, _version, reads_catalog=False)
    yield f("pg_backend_pid", (), INT4, lambda context: context.info.backend_pid, reads_catalog=False)
    yield f("current_setting", (TEXT, BOOL), TEXT, _setting, optional=1, reads_catalog=False)
    yield f("set_config", (TEXT, TEXT, BOOL), TEXT, _set_config, strict=False, volatility="v")
    yield f("current_query", (), TEXT, lambda context: context.info.query(), reads_catalog=False)
    yield f(
        "pg_postmaster_start_time",
        (),
        TIMESTAMPTZ,
        lambda context: context.info.node_started_us - _EPOCH_2000_US,
    )
    yield f("pg_current_logfile", (TEXT,), TEXT, _constant(None), optional=1)
    yield f("pg_jit_available", (), BOOL, _constant(False))
    yield f("pg_safe_snapshot_blocking_pids", (INT4,), array_of(INT4), _constant([]))
    yield f("pg_settings_get_flags", (TEXT,), TEXT_ARRAY, _setting_flags)
    yield f(
        "pg_is_in_recovery",
        (),
        BOOL,
        lambda context: context.info.on_standby,
        volatility="v",
        reads_catalog=False,
    )
    yield f("pg_my_temp_schema", (), OID, _my_temporary)
    yield f("pg_is_other_temp_schema", (OID,), BOOL, _other_temporary)
    for what in sorted(_COUNTED):
        yield f(f"pg_stat_get_{what}", (OID,), INT8, _constant(0))
    yield f(
        "pg_trigger_depth",
        (),
        INT4,
        lambda env: env.routines.trigger_depth,
        with_env=True,
        reads_catalog=False,
    )
    yield f("pg_blocking_pids", (INT4,), array_of(INT4), _constant([]))
    yield f("pg_tablespace_location", (OID,), TEXT, _constant(""))
    yield f(
        "pg_encoding_to_char", (INT4,), NAME, lambda context, code: dict(enumerate(ENCODINGS)).get(code, "")
    )
    yield f("pg_encoding_max_length", (INT4,), INT4, lambda context, code: character_bytes_max(code))
    yield f("pg_char_to_encoding", (NAME,), INT4, _encoding_number)
    yield f("getdatabaseencoding", (), NAME, _constant("UTF8"))
    yield f(
        "pg_client_encoding", (), NAME, lambda context: _setting(context, "client_encoding", True) or "UTF8"
    )
    for side in ("client", "server"):
        yield f(f"inet_{side}_addr", (), INET, partial(_endpoint, side, 0))
        yield f(f"inet_{side}_port", (), INT4, partial(_endpoint, side, 1))
    for result in (
        REGCLASS,
        REGTYPE,
        REGPROC,
        REGPROCEDURE,
        REGNAMESPACE,
        REGROLE,
        REGOPER,
        REGOPERATOR,
        REGCOLLATION,
    ):
        yield f(f"to_{result.name}", (TEXT,), result, partial(_to_reg, result.name))


def _encoding_number(context: CatalogContext, name: str) -> int:
    found = find_encoding(name)
    return 0 if re.fullmatch("(?i)sql.?ascii", name) else ENCODINGS.index(found.name) if found else -1


def _setting_flags(context: CatalogContext, name: str) -> list[str] | None:
    key = name.lower()
    return ["NO_RESET_ALL"] * (key in ("role", "session_authorization")) if key in SETTINGS else None


def _sizes() -> Rows:
    yield CatalogFunction(
        "pg_size_bytes", (TEXT,), INT8, lambda context, text: size_of_text(text, context), with_env=True
    )
    yield CatalogFunction("pg_size_pretty", (INT8,), TEXT, lambda context, size: size_text(size))


def _options(context: CatalogContext, options: list[str]) -> list[tuple[str, str | None]]:
    parts = [option.partition("=") for option in options]
    return [(name, value if given else None) for name, given, value in parts]


def _expanded(context: CatalogContext, items: list[Datum]) -> list[tuple[Datum, int]]:
    return [(None if isinstance(item, list) else item, at) for at, item in enumerate(items, 1)]


def _databases_in(context: CatalogContext, tablespace: int) -> list[tuple[int]]:
    return [(one.id,) for one in context.catalog.databases() if tablespace == DEFAULT_TABLESPACE]


def _keywords(context: CatalogContext) -> list[tuple[str, str, bool, str]]:
    words = {"U": "unreserved", "C": "unreserved (cannot be function or type name)"}
    words |= {"T": "reserved (can be function or type name)", "R": "reserved"}
    codes = {
        word: "R" if word in RESERVED else "T" if word in TYPE_OR_FUNCTION else "U"
        for word in sorted(KEYWORDS)
    }
    return [(word.lower(), code, True, words[code]) for word, code in codes.items()]


def _sets() -> Rows:
    """Return the set-returning catalog functions."""
    f = CatalogFunction
    options = (TEXT, "option_name"), (TEXT, "option_value")
    words = (TEXT, "word"), (CHAR_INTERNAL, "catcode"), (BOOL, "barelabel"), (TEXT, "catdesc")
    extensions = (NAME, "name"), (TEXT, "default_version"), (TEXT, "comment")
    yield f("pg_options_to_table", (TEXT_ARRAY,), RECORD, _options, columns=options)
    yield f(
        "pg_tablespace_databases", (OID,), OID, _databases_in, columns=((OID, "pg_tablespace_databases"),)
    )
    yield f("pg_get_keywords", (), RECORD, _keywords, columns=words)
    yield f("pg_available_extensions", (), RECORD, available_extensions, columns=extensions)
    yield f("_pg_expandarray", (ANYARRAY,), RECORD, _expanded, columns=((ANYELEMENT, "x"), (INT4, "n")))


def general_functions() -> list[CatalogFunction]:
    """Return this module's functions, except those of `function_functions`."""
    return [*_described(), *_of_session(), *_sizes(), *_sets()]


def function_functions(builtins: Builtins) -> list[CatalogFunction]:
    """Return the SQL functions that describe a built-in function, such as pg_get_function_arguments."""

    def result(context: CatalogContext, oid: int) -> str | None:
        found = builtins.by_oid.get(oid)
        if found is None:
            return None
        return ("SETOF " if found.returns_set else "") + type_names((found.result,))

    def arguments(context: CatalogContext, oid: int) -> str | None:
        found = builtins.by_oid.get(oid)
        if found is None:
            return None
        if not found.variadic:
            return type_names(found.args)
        return ", ".join(
            part for part in (type_names(found.args[:-1]), f"VARIADIC {type_names(found.args[-1:])}") if part
        )

    def function_is_visible(context: CatalogContext, oid: int) -> bool | None:
        found = builtins.by_oid.get(oid)
        return None if found is None else not built_in_qualifier(context, found)

    return [
        CatalogFunction("pg_function_is_visible", (OID,), BOOL, function_is_visible),
        CatalogFunction("pg_get_function_result", (OID,), TEXT, result),
        CatalogFunction("pg_get_function_arguments", (OID,), TEXT, arguments),
        CatalogFunction("pg_get_function_identity_arguments", (OID,), TEXT, arguments),
    ]
