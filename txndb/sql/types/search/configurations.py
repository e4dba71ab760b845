"""Text search configurations, which choose the dictionaries for each type of token, and the built-in objects' names."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import LONG_INPUT_LENGTH
from txndb.sql.types.search import dictionaries
from txndb.sql.types.search.dictionaries import DICTIONARIES, LANGUAGES, Dictionary, stem_oid

DEFAULT_PARSER: Final = 3722
TOKEN_TYPES: Final = {
    "asciiword": "Word, all ASCII",
    "word": "Word, all letters",
    "numword": "Word, letters and digits",
    "email": "Email address",
    "url": "URL",
    "host": "Host",
    "sfloat": "Scientific notation",
    "version": "Version number",
    "hword_numpart": "Hyphenated word part, letters and digits",
    "hword_part": "Hyphenated word part, all letters",
    "hword_asciipart": "Hyphenated word part, all ASCII",
    "blank": "Space symbols",
    "tag": "XML tag",
    "protocol": "Protocol head",
    "numhword": "Hyphenated word, letters and digits",
    "asciihword": "Hyphenated word, all ASCII",
    "hword": "Hyphenated word, all letters",
    "url_path": "URL path",
    "file": "File or path name",
    "float": "Decimal notation",
    "int": "Signed integer",
    "uint": "Unsigned integer",
    "entity": "XML entity",
}
"""The types of tokens with their descriptions, in the order of their numbers."""
TOKEN_NUMBERS: Final = {name: number for number, name in enumerate(TOKEN_TYPES, 1)}
SKIPPED_TYPES: Final = ("blank", "tag", "protocol", "entity")
"""The types of tokens that the parser never passes to a dictionary."""
SIMPLE: Final = 3748

NAMES: Final = {
    "regconfig": {SIMPLE: "simple", **{stem_oid(name) + 1: name for name in LANGUAGES}},
    "regdictionary": {
        dictionaries.SIMPLE: "simple",
        **{stem_oid(name): f"{name}_stem" for name in LANGUAGES},
    },
}
"""The names of the configurations and of the dictionaries in pg_catalog, by the type of their oids and by oid."""
NOUNS: Final = {"regconfig": "text search configuration", "regdictionary": "text search dictionary"}
_OIDS: Final = {kind: {name: oid for oid, name in names.items()} for kind, names in NAMES.items()}
ESTONIAN_OIDS: Final = (stem_oid("estonian"), stem_oid("estonian") + 1)
"""The objects that PostgreSQL 18 added. Users' objects may have had their names before."""


def built_in_oid(kind: str, text: str) -> int | None:
    """Return the oid of the object in pg_catalog that a regconfig's or regdictionary's text names, if any.

    An Estonian one needs its schema, because a user's object of that name takes precedence.
    """
    if len(text) >= LONG_INPUT_LENGTH:  # No built-in has such a name, and folding its case would be slow.
        return None
    parts = [part[1:-1] if part[:1] == part[-1:] == '"' else part.lower() for part in text.split(".", 2)]
    oid = _OIDS[kind].get(parts[-1]) if parts[:-1] in ([], ["pg_catalog"]) else None
    return None if oid in ESTONIAN_OIDS and len(parts) == 1 else oid


def built_in_mappings(oid: int) -> dict[str, tuple[int, ...]]:
    """Return the oids of the dictionaries for each type of token in a built-in configuration."""
    mappings: dict[str, tuple[int, ...]] = {
        name: (dictionaries.SIMPLE,) for name in TOKEN_TYPES if name not in SKIPPED_TYPES
    }
    if oid != SIMPLE:
        language = NAMES["regconfig"][oid]
        for_ascii = "english" if language in ("hindi", "russian") else language
        mappings |= dict.fromkeys(("word", "hword", "hword_part"), (stem_oid(language),))
        mappings |= dict.fromkeys(("asciiword", "asciihword", "hword_asciipart"), (stem_oid(for_ascii),))
    return mappings


@dataclass(frozen=True, eq=False)
class Configuration:
    dictionaries: Mapping[str, tuple[Dictionary, ...]]
    """The dictionaries to try for each type of token."""

    def lexeme(self, token_type: str, token: str) -> str | None:
        """Return a token's lexeme, "" for a stop word, or None if it is dropped and so takes no position."""
        for dictionary in self.dictionaries.get(token_type, ()):
            lexeme = dictionary.lexize(token)
            if lexeme is not None and dictionary.template != "unaccent":
                return lexeme
            token = token if lexeme is None else lexeme  # unaccent passes its result to the next dictionary.
        return None


@dataclass(frozen=True, eq=False)
class SearchObjects:
    """The configurations and dictionaries of one database's users, by oid. Look-ups also find the built-in ones."""

    configurations: Mapping[int, Configuration]
    dictionaries: Mapping[int, Dictionary]
    has_revised_stems: bool = False
    has_revised_unaccent: bool = False

    def dictionary(self, oid: int) -> Dictionary:
        if (dictionary := DICTIONARIES.get(oid) or self.dictionaries.get(oid)) is None:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search dictionary "{oid}" does not exist')
        return dictionary._replace(
            has_revised_stems=self.has_revised_stems, has_revised_unaccent=self.has_revised_unaccent
        )

    def configuration(self, oid: int) -> Configuration:
        if oid in NAMES["regconfig"]:
            return _built_in_configuration(oid, has_revised_stems=self.has_revised_stems)
        if oid not in self.configurations:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search configuration "{oid}" does not exist')
        return self.configurations[oid]

    def compile(self, mappings: Mapping[str, tuple[int, ...]]) -> Configuration:
        return Configuration({name: tuple(map(self.dictionary, oids)) for name, oids in mappings.items()})


BUILT_IN: Final = SearchObjects({}, {})


@cache
def _built_in_configuration(oid: int, *, has_revised_stems: bool) -> Configuration:
    return SearchObjects({}, {}, has_revised_stems).compile(built_in_mappings(oid))
