"""Text search dictionaries, which reduce a word to its lexeme."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from txndb.sql.types.search.accents import remove_accents
from txndb.sql.types.search.stemmers import revised_stem, stem
from txndb.sql.types.text.lettercase import lower

LANGUAGES: Final = (
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german"),
    *("greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian"),
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
    "estonian",
)
"""The languages with a built-in dictionary and configuration, whose oids follow from this order."""
STOP_WORD_LISTS: Final = (
    *("danish", "dutch", "english", "finnish", "french", "german", "hungarian", "italian", "nepali"),
    *("norwegian", "portuguese", "russian", "spanish", "swedish", "turkish"),
)
TEMPLATES: Final = {"simple": 3727, "snowball": 13150, "unaccent": 13575}
SIMPLE: Final = 3765
UNACCENT: Final = 13574
_STEMMED_LENGTH_MAX: Final = 1000


@cache
def _stop_words() -> dict[str, frozenset[str]]:
    import tomllib

    lists = tomllib.loads(Path(__file__).with_name("stop_words.toml").read_text("utf-8"))
    return {language: frozenset(words.split()) for language, words in lists.items()}


class Dictionary(NamedTuple):
    template: str
    language: str = ""
    stop_words: str = ""
    accepts: bool = True
    """For the template `simple`, whether it recognizes the words that are not stop words."""
    has_revised_stems: bool = False
    has_revised_unaccent: bool = False

    def lexize(self, word: str) -> str | None:
        """Return a word's lexeme, "" for a stop word, or None if the dictionary does not recognize the word."""
        if self.template == "unaccent":
            plain = remove_accents(word, is_revised=self.has_revised_unaccent)
            return None if plain == word else plain
        word = lower(word)
        if not word or (self.stop_words and word in _stop_words()[self.stop_words]):
            return ""
        if self.template == "simple":
            return word if self.accepts else None
        if len(word) > _STEMMED_LENGTH_MAX:
            return word
        return (revised_stem if self.has_revised_stems else stem)(self.language, word) or word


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
