"""Text search dictionaries, which reduce a word to its lexeme.

Lexemes are stored, so every node and release must compute the same. Stems therefore come from the pure Python classes
of Snowball 2.2, the version in PostgreSQL 15, even if a compiled stemmer is installed.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NamedTuple

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.types.lettercase import lower
from txndb.sql.types.search.accents import remove_accents

LANGUAGES: Final = (
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german"),
    *("greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian"),
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
)
"""The languages with a built-in dictionary and configuration, whose oids follow from this order."""
STOP_WORD_LISTS: Final = (
    *("danish", "dutch", "english", "finnish", "french", "german", "hungarian", "italian", "nepali"),
    *("norwegian", "portuguese", "russian", "spanish", "swedish", "turkish"),
)
TEMPLATES: Final = {"simple": 3727, "snowball": 13150, "unaccent": 13575}
SIMPLE: Final = 3765
UNACCENT: Final = 13574
_SNOWBALL_VERSION: Final = "2.2."
_STEMMED_LENGTH_MAX: Final = 1000


@cache
def _stop_words() -> dict[str, frozenset[str]]:
    import tomllib

    lists = tomllib.loads(Path(__file__).with_name("stop_words.toml").read_text("utf-8"))
    return {language: frozenset(words.split()) for language, words in lists.items()}


@cache
def _stemmer_class(language: str) -> Any:
    if language != "english":  # Earlier releases stem English with any version.
        from importlib.metadata import version

        if not (installed := version("snowballstemmer")).startswith(_SNOWBALL_VERSION):
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f"this node has snowballstemmer {installed}, whose stems may differ from the stored ones",
                hint=f"Install snowballstemmer {_SNOWBALL_VERSION}0.",
            )
    return getattr(import_module(f"snowballstemmer.{language}_stemmer"), f"{language.capitalize()}Stemmer")


class Dictionary(NamedTuple):
    template: str
    language: str = ""
    stop_words: str = ""
    accepts: bool = True
    """For the template `simple`, whether it recognizes the words that are not stop words."""

    def lexize(self, word: str) -> str | None:
        """Return a word's lexeme, "" for a stop word, or None if the dictionary does not recognize the word."""
        if self.template == "unaccent":
            plain = remove_accents(word)
            return None if plain == word else plain
        word = lower(word)
        if not word or (self.stop_words and word in _stop_words()[self.stop_words]):
            return ""
        if self.template == "simple":
            return word if self.accepts else None
        if len(word) > _STEMMED_LENGTH_MAX:
            return word
        return str(_stemmer_class(self.language)().stemWord(word)) or word


def stem_oid(language: str) -> int:
    return 13151 + 2 * LANGUAGES.index(language)


DICTIONARIES: Final = {
    SIMPLE: Dictionary("simple"),
    UNACCENT: Dictionary("unaccent"),
    **{
        stem_oid(name): Dictionary("snowball", name, name if name in STOP_WORD_LISTS else "")
        for name in LANGUAGES
    },
}
"""The built-in dictionaries by oid."""
