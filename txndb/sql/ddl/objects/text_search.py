"""CREATE and ALTER of text search configurations and dictionaries.

As in PostgreSQL, a change does not recompute the lexemes in existing columns and indexes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import must_be_here, target_schema_id
from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    SearchConfigurationDesc,
    SearchDesc,
    SearchDictionaryDesc,
    TokenMapping,
)
from txndb.sql.catalog.text_search import DESCRIPTORS, find_search_oid, undefined_search_object
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.parse import ast
from txndb.sql.parse.ast.definitions import (
    AlterSearchConfiguration,
    AlterSearchDictionary,
    CreateSearchObject,
    DefinitionOption,
    DropMapping,
    ReplaceDictionary,
    SetMapping,
)
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.types.search.configurations import (
    NAMES,
    NOUNS,
    SKIPPED_TYPES,
    TOKEN_TYPES,
    built_in_mappings,
)
from txndb.sql.types.search.dictionaries import LANGUAGES, STOP_WORD_LISTS

SEARCH_KINDS: Final = {
    ObjectKind.SEARCH_CONFIGURATION: "regconfig",
    ObjectKind.SEARCH_DICTIONARY: "regdictionary",
}
_TEMPLATE_OPTIONS: Final = {
    "simple": ("stopwords", "accept"),
    "snowball": ("language", "stopwords"),
    "unaccent": ("rules",),
}
_REQUIRED_OPTIONS: Final = {"snowball": "language", "unaccent": "rules"}
_FILE_TEMPLATES: Final = ("ispell", "synonym", "thesaurus")
_BUILT_IN_FILES: Final = {"stopwords": STOP_WORD_LISTS, "rules": ("unaccent",)}

Mappings = dict[str, tuple[int, ...]]


def _find_oid(c: DdlContext, kind: str, name: ast.Name) -> int:
    must_be_here(c.info, name)
    if (oid := find_search_oid(CatalogContext(c.catalog, c.info), kind, name.parts)) is None:
        if name.schema not in (None, "pg_catalog"):
            c.find_schema(name.parts[-2])
        raise undefined_search_object(kind, name.parts)
    return oid


def maybe_search_object(c: DdlContext, kind: ObjectKind, name: ast.Name) -> SearchDesc | None:
    """Return a user's configuration or dictionary, or None if there is none. Raise 42501 for a built-in one."""
    must_be_here(c.info, name)
    if (oid := find_search_oid(CatalogContext(c.catalog, c.info), SEARCH_KINDS[kind], name.parts)) is None:
        return None
    if not isinstance(stored := c.catalog.by_id(oid), SearchDesc):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE,
            f'permission denied: "{name.name}" is a built-in {kind.lower()}',
            hint="Create one of your own, and change that.",
        )
    return stored


def find_search_object(c: DdlContext, kind: ObjectKind, name: ast.Name) -> SearchDesc:
    _find_oid(c, SEARCH_KINDS[kind], name)
    stored = maybe_search_object(c, kind, name)
    assert stored is not None
    return stored


def _check_schema(c: DdlContext, schema_id: int) -> None:
    """Keep `pg_catalog` to superusers, because its objects hide those of every search path."""
    if schema_id == PG_CATALOG_OID and not c.acl_checker.superuser:
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied for schema pg_catalog")


def _is_taken(c: DdlContext, kind: str, name: str, schema_id: int) -> bool:
    if schema_id == PG_CATALOG_OID and name in NAMES[kind].values():
        return True
    return c.catalog.search_object(c.info.database_id, DESCRIPTORS[kind], name, schema_id) is not None


async def create_object(c: DdlContext, node: CreateSearchObject) -> str:
    must_be_here(c.info, node.name)
    is_in_catalog = node.name.schema == "pg_catalog"
    schema_id = PG_CATALOG_OID if is_in_catalog else target_schema_id(c.catalog, c.info, node.name)
    _check_schema(c, schema_id)
    place = c.info.database_id, schema_id, node.name.name
    made: SearchDesc
    if node.kind == ObjectKind.SEARCH_CONFIGURATION:
        made = SearchConfigurationDesc(0, *place, _stored_mappings(_first_mappings(c, node.options)))
    else:
        options = tuple((one.name, str(one.as_name())) for one in node.options if one.name != "template")
        made = SearchDictionaryDesc(0, *place, _template(node.options), options)
        _check_options(made, node.pos)
    kind = SEARCH_KINDS[node.kind]
    if _is_taken(c, kind, made.name, schema_id):
        # PostgreSQL reports this as a violation of its catalog's index, and scripts catch that error.
        raise sql_error(SqlState.UNIQUE_VIOLATION, f'{NOUNS[kind]} "{made.name}" already exists')
    c.apply([c.owned(replace(made, id=await c.new_oid()))])
    return f"CREATE {node.kind}"


def rename_search_object(c: DdlContext, node: ast.Rename) -> None:
    stored = find_search_object(c, node.kind, node.name)
    name, schema_id = node.new, stored.schema_id
    if node.schema:
        name = stored.name
        schema_id = PG_CATALOG_OID if node.new == "pg_catalog" else c.find_schema(node.new).id
    _check_schema(c, schema_id)
    stays = node.schema and schema_id == stored.schema_id
    if not stays and _is_taken(c, SEARCH_KINDS[node.kind], name, schema_id):
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'{stored.KIND.name} "{name}" already exists')
    c.apply([replace(stored, name=name, schema_id=schema_id)])


# --- dictionaries


def _template(options: Sequence[DefinitionOption]) -> str:
    option = next((one for one in options if one.name == "template"), None)
    if option is None:
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, "text search template is required")
    name = option.as_name()
    if name.name in _FILE_TEMPLATES:
        raise FeatureNotSupportedError(
            f'text search template "{name.name}" is not supported, because it reads files on the server',
            hint=f"The available templates are {', '.join(_TEMPLATE_OPTIONS)}.",
            position=option.pos,
        )
    if name.name not in _TEMPLATE_OPTIONS:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search template "{name}" does not exist')
    return name.name


def _check_options(dictionary: SearchDictionaryDesc, position: int) -> None:
    template = dictionary.template
    names = [name for name, _ in dictionary.options]
    for name, value in dictionary.options:
        if name not in _TEMPLATE_OPTIONS[template]:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized {template} parameter: "{name}"')
        if names.count(name) > 1:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"multiple {name} parameters")
        if name == "accept" and value.lower() not in ("true", "false", "on", "off", "0", "1"):
            raise sql_error(SqlState.SYNTAX_ERROR, "accept requires a Boolean value")
        if name == "language" and value.lower() not in (*LANGUAGES, "porter"):
            message = f'no Snowball stemmer available for language "{value}" and encoding "UTF8"'
            raise sql_error(SqlState.UNDEFINED_OBJECT, message)
        if name in _BUILT_IN_FILES and value not in _BUILT_IN_FILES[name]:
            raise FeatureNotSupportedError(
                f'{name} = "{value}" is not supported, because it names a file on the server',
                hint=f"The built-in choices are {', '.join(_BUILT_IN_FILES[name])}.",
                position=position,
            )
    if (required := _REQUIRED_OPTIONS.get(template)) and required not in names:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"missing {required} parameter")


async def alter_dictionary(c: DdlContext, node: AlterSearchDictionary) -> str:
    """Set options of a dictionary. An option without a value is removed."""
    stored = find_search_object(c, ObjectKind.SEARCH_DICTIONARY, node.name)
    assert isinstance(stored, SearchDictionaryDesc)
    options = dict(stored.options)
    for option in node.options:
        options.pop(option.name, None)
        if option.value is not None:
            options[option.name] = str(option.as_name())
    changed = replace(stored, options=tuple(options.items()))
    _check_options(changed, node.pos)
    c.apply([changed])
    return "ALTER TEXT SEARCH DICTIONARY"


# --- configurations


def _stored_mappings(mappings: Mapping[str, tuple[int, ...]]) -> tuple[TokenMapping, ...]:
    return tuple(TokenMapping(name, mappings[name]) for name in TOKEN_TYPES if name in mappings)


def _first_mappings(c: DdlContext, options: Sequence[DefinitionOption]) -> Mappings:
    names = {option.name: option.as_name() for option in options}
    for name in names:
        if name not in ("parser", "copy"):
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'text search configuration parameter "{name}" not recognized'
            )
    if len(names) > 1:
        raise sql_error(SqlState.SYNTAX_ERROR, "cannot specify both PARSER and COPY options")
    if "copy" in names:
        source = c.catalog.by_id(oid := _find_oid(c, "regconfig", names["copy"]))
        return source.by_token_type if isinstance(source, SearchConfigurationDesc) else built_in_mappings(oid)
    if names["parser"].parts not in (("default",), ("pg_catalog", "default")):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search parser "{names["parser"]}" does not exist')
    return {}


async def alter_configuration(c: DdlContext, node: AlterSearchConfiguration) -> str:
    stored = find_search_object(c, ObjectKind.SEARCH_CONFIGURATION, node.name)
    assert isinstance(stored, SearchConfigurationDesc)
    for name in node.change.token_types:
        if name not in TOKEN_TYPES:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'token type "{name}" does not exist')
    mappings = stored.by_token_type
    match node.change:
        case SetMapping():
            _set_mapping(c, mappings, node.change)
        case ReplaceDictionary(old=old_name, new=new_name, token_types=token_types):
            old, new = (_find_oid(c, "regdictionary", name) for name in (old_name, new_name))
            for name, oids in mappings.items():
                if name in token_types or not token_types:
                    mappings[name] = tuple(new if oid == old else oid for oid in oids)
        case DropMapping(token_types=token_types, if_exists=if_exists):
            for name in dict.fromkeys(token_types):
                if mappings.pop(name, None) is None:
                    c.missing(SqlState.UNDEFINED_OBJECT, f'mapping for token type "{name}"', if_exists)
    c.apply([replace(stored, mappings=_stored_mappings(mappings))])
    return "ALTER TEXT SEARCH CONFIGURATION"


def _set_mapping(c: DdlContext, mappings: Mappings, change: SetMapping) -> None:
    oids = tuple(_find_oid(c, "regdictionary", name) for name in change.dictionaries)
    for name in dict.fromkeys(change.token_types):
        if name in SKIPPED_TYPES:
            raise FeatureNotSupportedError(f'tokens of type "{name}" cannot be indexed', position=change.pos)
        if name in mappings and not change.overrides:
            raise sql_error(SqlState.UNIQUE_VIOLATION, f'mapping for token type "{name}" already exists')
        mappings[name] = oids
