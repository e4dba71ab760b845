"""pg_describe_object, pg_identify_object, pg_identify_object_as_address and pg_get_object_address.

An object's address is the oid of a system catalog, an oid in it, and the number of a column. All four functions derive
from one `Identity`, which is made from the object's row in that catalog.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction, added
from txndb.sql.system.lookup import (
    find_row,
    find_rows,
    is_visible,
    must_find_row,
    namespace_name,
)
from txndb.sql.system.relations import Row, catalog_oid, read_relations
from txndb.sql.types.core import (
    ACLITEM,
    DEFINITIONS,
    INT4,
    OID,
    TEXT,
    TEXT_ARRAY,
    SqlType,
    array_of,
    row_type,
)
from txndb.sql.types.nested.records import class_of
from txndb.sql.types.text.strings import quote_ident


class Identity(NamedTuple):
    """All the ways to name one object, as pg_describe_object and the pg_identify_object functions return them.

    `description` is meant for people, and depends on the search path. The other fields do not.
    """

    type: str
    description: str
    identity: str
    names: list[str]
    arguments: list[str]
    schema: str | None = None
    name: str | None = None
    """The object's name, if that and its schema identify it."""


_RELATION_TYPES: Final = {
    **{"r": "table", "p": "table", "i": "index", "I": "index", "S": "sequence"},
    **{"v": "view", "m": "materialized view", "c": "composite type"},
}
_ROUTINE_TYPES: Final = {"f": "function", "w": "function", "p": "procedure", "a": "aggregate"}
_DEFAULT_ACL_KINDS: Final = {
    "r": "tables",
    "S": "sequences",
    "f": "functions",
    "T": "types",
    "n": "schemas",
    "L": "large objects",
}


def _dotted(*names: str) -> str:
    return ".".join(map(quote_ident, names))


def _shown(context: CatalogContext, kind: str, oid: int) -> str:
    return CatalogNames(context).name_of(kind, oid) or "NONE"


def _qualified_type(context: CatalogContext, oid: int) -> str:
    """Return a type's schema-qualified name, or its plain SQL spelling if it has one, such as `integer`."""
    if (row := find_row(context, "pg_type", oid=oid)) is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"type with OID {oid} does not exist")
    if row["typelem"] and not row["typarray"]:
        return _qualified_type(context, row["typelem"]) + "[]"
    name = row["typname"]
    known = DEFINITIONS.get(oid)
    if known and (known.title or name in ("bit", "interval", "numeric")) and '"' not in known.title:
        return known.title or known.name
    return _dotted(namespace_name(context, row["typnamespace"]), name)


def _relation(context: CatalogContext, row: Row) -> Identity:
    kind = _RELATION_TYPES[row["relkind"]]
    schema = namespace_name(context, row["relnamespace"])
    names = [schema, row["relname"]]
    shown = CatalogNames(context).name_of("regclass", row["oid"]) or _dotted(*names[schema == "pg_catalog" :])
    return Identity(kind, f"{kind} {shown}", _dotted(*names), names, [], *names)


def _relation_at(context: CatalogContext, oid: int) -> Identity:
    return _relation(context, must_find_row(context, "pg_class", oid))


def _column(context: CatalogContext, oid: int, number: int) -> Identity | None:
    row = find_row(context, "pg_attribute", attrelid=oid, attnum=number)
    if row is None or row["attisdropped"]:
        return None
    owner = _relation_at(context, oid)
    name = row["attname"]
    return owner._replace(
        type=f"{owner.type} column",
        description=f"column {name} of {owner.description}",
        identity=f"{owner.identity}.{quote_ident(name)}",
        names=[*owner.names, name],
    )


def _default(context: CatalogContext, row: Row) -> Identity:
    column = _column(context, row["adrelid"], row["adnum"])
    assert column is not None
    return Identity(
        "default value", f"default value for {column.description}", f"for {column.identity}", column.names, []
    )


def _part(kind: str, name_column: str, owner_column: str, context: CatalogContext, row: Row) -> Identity:
    owner = _relation_at(context, row[owner_column])
    name = row[name_column]
    identity = f"{quote_ident(name)} on {owner.identity}"
    return Identity(kind, f"{kind} {name} on {owner.description}", identity, [*owner.names, name], [])


def _constraint(context: CatalogContext, row: Row) -> Identity:
    schema = namespace_name(context, row["connamespace"])
    name = row["conname"]
    if row["conrelid"]:
        return _part("constraint", "conname", "conrelid", context, row)._replace(
            type="table constraint", schema=schema
        )
    domain = _qualified_type(context, row["contypid"])
    return Identity(
        "domain constraint",
        f"constraint {name}",
        f"{quote_ident(name)} on {domain}",
        [domain],
        [name],
        schema,
    )


def _routine(context: CatalogContext, row: Row) -> Identity:
    names = [namespace_name(context, row["pronamespace"]), row["proname"]]
    arguments = [_qualified_type(context, oid) for oid in row["proargtypes"]]
    description = f"function {_shown(context, 'regprocedure', row['oid'])}"
    identity = f"{_dotted(*names)}({','.join(arguments)})"
    return Identity(_ROUTINE_TYPES[row["prokind"]], description, identity, names, arguments, names[0])


def _operator(context: CatalogContext, row: Row) -> Identity:
    schema = namespace_name(context, row["oprnamespace"])
    name = row["oprname"]
    arguments = [_qualified_type(context, oid) for oid in (row["oprleft"], row["oprright"]) if oid]
    identity = f"{quote_ident(schema)}.{name}({','.join(['NONE', *arguments][-2:])})"
    description = f"operator {_shown(context, 'regoperator', row['oid'])}"
    return Identity("operator", description, identity, [schema, name], arguments, schema)


def _type(context: CatalogContext, row: Row) -> Identity:
    name = _qualified_type(context, row["oid"])
    schema = namespace_name(context, row["typnamespace"])
    shown = CatalogNames(context).name_of("regtype", row["oid"]) or row["typname"]
    return Identity("type", f"type {shown}", name, [name], [], schema, row["typname"])


def _cast(context: CatalogContext, row: Row) -> Identity:
    oids = row["castsource"], row["casttarget"]
    source, target = (_qualified_type(context, oid) for oid in oids)
    description = "cast from " + " to ".join(_shown(context, "regtype", oid) for oid in oids)
    return Identity("cast", description, f"({source} AS {target})", [source], [target])


def _global(kind: str, column: str, context: CatalogContext, row: Row) -> Identity:
    name = row[column]
    return Identity(kind, f"{kind} {name}", quote_ident(name), [name], [], None, name)


def _in_schema(kind: str, relation: str, prefix: str, context: CatalogContext, row: Row) -> Identity:
    names = [namespace_name(context, row[f"{prefix}namespace"]), row[f"{prefix}name"]]
    shown = _dotted(*names[bool(is_visible(relation, prefix, context, row["oid"])) :])
    if f"{prefix}method" not in row:
        return Identity(kind, f"{kind} {shown}", _dotted(*names), names, [], *names)
    method = must_find_row(context, "pg_am", row[f"{prefix}method"])["amname"]
    description = f"{kind} {shown} for access method {method}"
    identity = f"{_dotted(*names)} USING {method}"
    return Identity(kind, description, identity, [method, *names], [], *names)


def _default_acl(context: CatalogContext, row: Row) -> Identity:
    role = must_find_row(context, "pg_roles", row["defaclrole"])["rolname"]
    objects = _DEFAULT_ACL_KINDS[row["defaclobjtype"]]
    schemas = [namespace_name(context, row["defaclnamespace"])] if row["defaclnamespace"] else []
    description = (
        f"default privileges on new {objects.replace('tables', 'relations')} belonging to role {role}"
    )
    description += "".join(f" in schema {one}" for one in schemas)
    place = "".join(f" in schema {quote_ident(one)}" for one in schemas)
    identity = f"for role {quote_ident(role)}{place} on {objects}"
    return Identity("default acl", description, identity, [role, *schemas], [row["defaclobjtype"]])


def _membership(context: CatalogContext, row: Row) -> Identity:
    member, role = (
        must_find_row(context, "pg_roles", row[column])["rolname"] for column in ("member", "roleid")
    )
    description = f"membership of role {member} in role {role}"
    return Identity("role membership", description, description, [], [])


def _in_publication(context: CatalogContext, kind: str, member: Identity, publication_oid: int) -> Identity:
    name = must_find_row(context, "pg_publication", publication_oid)["pubname"]
    description = f"publication of {member.description} in publication {name}"
    return Identity(kind, description, f"{member.identity} in publication {name}", member.names, [name])


def _published_table(context: CatalogContext, row: Row) -> Identity:
    return _in_publication(
        context, "publication relation", _relation_at(context, row["prrelid"]), row["prpubid"]
    )


def _published_schema(context: CatalogContext, row: Row) -> Identity:
    schema = _global("schema", "nspname", context, must_find_row(context, "pg_namespace", row["pnnspid"]))
    return _in_publication(context, "publication namespace", schema, row["pnpubid"])


class _Catalog(NamedTuple):
    """How to name the objects of one system catalog.

    `identify` builds the `Identity` for one of its rows. `types` lists the object types that it holds, such as "table"
    and "index" for pg_class. The first is the generic type, which is reported for an object that does not exist.
    """

    identify: Callable[[CatalogContext, Row], Identity]
    types: tuple[str, ...]


_CATALOGS: Final = {
    "pg_class": _Catalog(_relation, ("relation", *_RELATION_TYPES.values())),
    "pg_attrdef": _Catalog(_default, ("default value",)),
    "pg_constraint": _Catalog(_constraint, ("constraint", "table constraint", "domain constraint")),
    "pg_proc": _Catalog(_routine, ("routine", *_ROUTINE_TYPES.values())),
    "pg_operator": _Catalog(_operator, ("operator",)),
    "pg_type": _Catalog(_type, ("type",)),
    "pg_cast": _Catalog(_cast, ("cast",)),
    "pg_publication_rel": _Catalog(_published_table, ("publication relation",)),
    "pg_publication_namespace": _Catalog(_published_schema, ("publication namespace",)),
    "pg_auth_members": _Catalog(_membership, ("role membership",)),
    "pg_default_acl": _Catalog(_default_acl, ("default acl",)),
    **{
        relation: _Catalog(partial(_part, kind, name, owner), (kind,))
        for relation, kind, name, owner in (
            ("pg_trigger", "trigger", "tgname", "tgrelid"),
            ("pg_policy", "policy", "polname", "polrelid"),
            ("pg_rewrite", "rule", "rulename", "ev_class"),
        )
    },
    **{
        relation: _Catalog(partial(_global, kind, name), (kind,))
        for relation, kind, name in (
            ("pg_namespace", "schema", "nspname"),
            ("pg_authid", "role", "rolname"),
            ("pg_database", "database", "datname"),
            ("pg_tablespace", "tablespace", "spcname"),
            ("pg_language", "language", "lanname"),
            ("pg_extension", "extension", "extname"),
            ("pg_publication", "publication", "pubname"),
            ("pg_subscription", "subscription", "subname"),
            ("pg_am", "access method", "amname"),
        )
    },
    **{
        relation: _Catalog(partial(_in_schema, kind, relation, prefix), (kind,))
        for relation, kind, prefix in (
            ("pg_collation", "collation", "coll"),
            ("pg_statistic_ext", "statistics object", "stx"),
            ("pg_ts_config", "text search configuration", "cfg"),
            ("pg_ts_dict", "text search dictionary", "dict"),
            ("pg_ts_parser", "text search parser", "prs"),
            ("pg_ts_template", "text search template", "tmpl"),
            ("pg_opclass", "operator class", "opc"),
            ("pg_opfamily", "operator family", "opf"),
        )
    },
}


_ACL_COLUMNS: Final = {
    "pg_class": "relacl",
    "pg_database": "datacl",
    "pg_language": "lanacl",
    "pg_namespace": "nspacl",
    "pg_proc": "proacl",
    "pg_tablespace": "spcacl",
    "pg_type": "typacl",
}


def _unsupported(relation: str) -> SqlError:
    return sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"objects of {relation} are not supported")


def _rows(context: CatalogContext, relation: str, **key: int) -> dict[int, Row]:
    return {row["oid"]: row for row in find_rows(context, relation.replace("pg_authid", "pg_roles"), **key)}


def _identify(context: CatalogContext, class_oid: int, oid: int, number: int) -> Identity | str:
    """Return the `Identity` of the object with the address (catalog oid, object oid, column number).

    If the object does not exist, return only the name of its object type, such as "relation".
    """
    relation = next((one.name for one in read_relations() if one.oid == class_oid), None)
    if relation is None:
        raise sql_error(SqlState.INTERNAL_ERROR, f"unrecognized object class: {class_oid}")
    if relation not in _CATALOGS:
        raise _unsupported(relation)
    identify, types = _CATALOGS[relation]
    row = _rows(context, relation, oid=oid).get(oid)
    if row is not None and number and relation == "pg_class":
        return _column(context, oid, number) or f"{identify(context, row).type} column"
    return types[0] if row is None else identify(context, row)


def _acl(context: CatalogContext, class_oid: int, oid: int, number: int) -> Datum:
    """Implement `pg_get_acl`."""
    relation = next((name for name in _ACL_COLUMNS if catalog_oid(name) == class_oid), None)
    if relation is None:
        return None
    if relation == "pg_class" and number:
        return (find_row(context, "pg_attribute", attrelid=oid, attnum=number) or {}).get("attacl")
    return (find_row(context, relation, oid=oid) or {}).get(_ACL_COLUMNS[relation])


def _description(context: CatalogContext, class_oid: int, oid: int, number: int) -> str | None:
    found = _identify(context, class_oid, oid, number) if class_oid or oid else ""
    return None if isinstance(found, str) else found.description


def _identity(context: CatalogContext, class_oid: int, oid: int, number: int) -> tuple[Datum, ...]:
    found = _identify(context, class_oid, oid, number)
    if isinstance(found, str):
        return found, None, None, None
    return found.type, *(one and quote_ident(one) for one in (found.schema, found.name)), found.identity


def _as_address(context: CatalogContext, class_oid: int, oid: int, number: int) -> tuple[Datum, ...]:
    found = _identify(context, class_oid, oid, number)
    return (found, None, None) if isinstance(found, str) else (found.type, found.names, found.arguments)


def _address(
    context: CatalogContext, kind: str, names: list[Datum], arguments: list[Datum]
) -> tuple[int, int, int]:
    """Implement `pg_get_object_address`."""
    if not names or not all(isinstance(one, str) for one in (*names, *arguments)):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "name or argument lists must be lists of texts, with at least one name",
        )
    if kind == "table column" and len(names) > 1:
        class_oid, oid, _ = _address(context, "table", names[:-1], [])
        row = find_row(context, "pg_attribute", attrelid=oid, attname=names[-1])
        if row is None:
            raise sql_error(
                SqlState.UNDEFINED_COLUMN, f'column "{names[-1]}" of relation "{names[-2]}" does not exist'
            )
        return class_oid, oid, row["attnum"]
    relation = next((name for name, one in _CATALOGS.items() if kind in one.types), None)
    if relation is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized object type "{kind}"')

    def types(texts: list[str]) -> list[str]:
        return [_qualified_type(context, CatalogNames(context).oid_of("regtype", one)) for one in texts]

    names = types(names) if kind in ("type", "cast", "domain constraint") else names
    arguments = types(arguments) if relation in ("pg_proc", "pg_operator", "pg_cast") else arguments
    known = _addresses(context, relation)
    at = int(relation in ("pg_opclass", "pg_opfamily"))
    path = context.info.schemas_to_search(
        context.catalog, None, finds_temporary=relation in ("pg_class", "pg_type")
    )
    for candidate in (names, *([*names[:at], schema, *names[at:]] for schema in path)):
        if (found := known.get((kind, *candidate, "", *arguments))) is not None:
            return catalog_oid(relation), found, 0
    codes = {
        "pg_class": SqlState.UNDEFINED_TABLE,
        "pg_proc": SqlState.UNDEFINED_FUNCTION,
        "pg_operator": SqlState.UNDEFINED_FUNCTION,
        "pg_namespace": SqlState.INVALID_SCHEMA_NAME,
    }
    code = (
        SqlState.INVALID_CATALOG_NAME
        if kind == "database"
        else codes.get(relation, SqlState.UNDEFINED_OBJECT)
    )
    raise sql_error(code, f'{kind} "{".".join(names)}" does not exist')


def _addresses(context: CatalogContext, relation: str) -> dict[tuple[str, ...], int]:
    """Return an index of one system catalog for pg_get_object_address: (type, *names, "", *arguments) to oid."""
    key = ("pgcatalog addresses", context.info.database_id, relation)
    found: Any = context.catalog.derived.get(key)
    if found is None:
        identities = (
            (_CATALOGS[relation].identify(context, row), oid) for oid, row in _rows(context, relation).items()
        )
        found = {(one.type, *one.names, "", *one.arguments): oid for one, oid in identities}
        context.catalog.derived[key] = found
    return found  # type: ignore[no-any-return]


def _of_record(
    name: str, given: tuple[SqlType, ...], fn: Callable[..., Datum], /, **fields: SqlType
) -> CatalogFunction:
    result = row_type((type_, field) for field, type_ in fields.items())
    record = class_of(result.fields)
    return CatalogFunction(name, given, result, lambda *args: record(fn(*args)))


def identity_functions() -> Iterator[CatalogFunction]:
    address = (OID, OID, INT4)
    texts = TEXT_ARRAY
    yield CatalogFunction("pg_describe_object", address, TEXT, _description)
    yield from added(18, CatalogFunction("pg_get_acl", address, array_of(ACLITEM), _acl))
    yield _of_record(
        "pg_identify_object", address, _identity, type=TEXT, schema=TEXT, name=TEXT, identity=TEXT
    )
    yield _of_record(
        "pg_identify_object_as_address",
        address,
        _as_address,
        type=TEXT,
        object_names=texts,
        object_args=texts,
    )
    yield _of_record(
        "pg_get_object_address", (TEXT, texts, texts), _address, classid=OID, objid=OID, objsubid=INT4
    )
