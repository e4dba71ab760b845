"""The system catalogs of text search: configurations with their mappings, dictionaries, templates and the parser."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    ROOT_ROLE_ID,
    SearchConfigurationDesc,
    SearchDictionaryDesc,
)
from txndb.sql.parse.deparse import quote_literal
from txndb.sql.system.extensions import member_namespace
from txndb.sql.system.relations import Row, View
from txndb.sql.types.search.configurations import (
    DEFAULT_PARSER,
    NAMES,
    TOKEN_NUMBERS,
    built_in_mappings,
)
from txndb.sql.types.search.dictionaries import DICTIONARIES, TEMPLATES, UNACCENT


def _configurations(view: View) -> list[SearchConfigurationDesc]:
    stored = view.catalog.search_objects(view.info.database_id)
    return [one for one in stored if isinstance(one, SearchConfigurationDesc)]


def pg_ts_config(view: View) -> Iterator[Row]:
    rows = [(oid, name, PG_CATALOG_OID, ROOT_ROLE_ID) for oid, name in NAMES["regconfig"].items()]
    rows += [(one.id, one.name, one.schema_id, one.owner_id) for one in _configurations(view)]
    for oid, name, schema_id, owner_id in rows:
        yield {
            "oid": oid,
            "cfgname": name,
            "cfgnamespace": schema_id,
            "cfgowner": owner_id,
            "cfgparser": DEFAULT_PARSER,
        }


def pg_ts_config_map(view: View) -> Iterator[Row]:
    mappings = {oid: built_in_mappings(oid) for oid in NAMES["regconfig"]}
    mappings |= {one.id: one.by_token_type for one in _configurations(view)}
    for oid, by_token_type in mappings.items():
        for name, dictionary_oids in by_token_type.items():
            for at, dictionary_oid in enumerate(dictionary_oids, 1):
                yield {
                    "mapcfg": oid,
                    "maptokentype": TOKEN_NUMBERS[name],
                    "mapseqno": at,
                    "mapdict": dictionary_oid,
                }


def _options_text(options: Iterable[tuple[str, str]]) -> str | None:
    written = (f"{name} = {value if value.isdigit() else quote_literal(value)}" for name, value in options)
    return ", ".join(written) or None


def _dictionaries(view: View) -> Iterator[SearchDictionaryDesc]:
    """Yield the users' dictionaries, and the built-in ones in the same form."""
    here = view.info.database_id
    for oid, name in NAMES["regdictionary"].items():
        built_in = DICTIONARIES[oid]
        options = (("language", built_in.language), ("stopwords", built_in.stop_words))
        given = tuple(option for option in options if option[1])
        yield SearchDictionaryDesc(oid, here, PG_CATALOG_OID, name, built_in.template, given)
    if "unaccent" not in view.unlisted:
        schema_id = member_namespace(view, "unaccent")
        yield SearchDictionaryDesc(
            UNACCENT, here, schema_id, "unaccent", "unaccent", (("rules", "unaccent"),)
        )
    yield from (one for one in view.catalog.search_objects(here) if isinstance(one, SearchDictionaryDesc))


def pg_ts_dict(view: View) -> Iterator[Row]:
    for dictionary in _dictionaries(view):
        yield {
            "oid": dictionary.id,
            "dictname": dictionary.name,
            "dictnamespace": dictionary.schema_id,
            "dictowner": dictionary.owner_id,
            "dicttemplate": TEMPLATES[dictionary.template],
            "dictinitoption": _options_text(dictionary.options),
        }


def pg_ts_template(view: View) -> Iterator[Row]:
    for name, oid in TEMPLATES.items():
        if name not in view.unlisted:
            extension = name if name == "unaccent" else ""
            yield {"oid": oid, "tmplname": name, "tmplnamespace": member_namespace(view, extension)}


def pg_ts_parser(view: View) -> Iterator[Row]:
    yield {"oid": DEFAULT_PARSER, "prsname": "default", "prsnamespace": PG_CATALOG_OID}
