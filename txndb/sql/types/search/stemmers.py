"""The Snowball stemmers of PostgreSQL 15 and 18.

Stems are stored, so every node and release must compute the same. PostgreSQL 15 to 17 have Snowball 2.2, whose pure
Python classes are used even if a compiled stemmer is installed. PostgreSQL 18 has a state between Snowball 2.2 and 3.0,
which no library offers, so this module adds its few changed rules to 2.2. Only Estonian, which 2.2 lacks, comes from
PyStemmer.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.text.deferred_pattern import DeferredPattern

_GERMAN_VOWELS: Final = "aeiouyäöü"
_GERMAN_SEMIVOWEL: Final = DeferredPattern(f"([{_GERMAN_VOWELS}])([uy])(?=[{_GERMAN_VOWELS}])")
_GERMAN_DIGRAPH: Final = re.compile("ae|oe|(?<!q)ue")
_UMLAUTS: Final = {"ae": "ä", "oe": "ö", "ue": "ü"}
_GERMAN_SUFFIXES: Final = {"erin": "", "erinnen": "", "ln": "l", "lns": "l"}
_ENGLISH_SHORT_DOUBLE: Final = re.compile(r"[aeo]([bdfgmnprt])\1")
_FRENCH_ELISION: Final = re.compile(r"\A(?:[cdjlmnst]|qu)'(?=.)", re.DOTALL)
_SWEDISH_ENDINGS: Final = tuple(f"{letter}öst" for letter in "iklnprtuv")
_WITH_CEDILLAS: Final = str.maketrans("șț", "şţ")
_WITH_COMMAS: Final = str.maketrans("şţ", "șț")

Rule = Callable[[Any], bool]
"""A changed rule. It gets a stemmer that is about to look for a suffix, and returns whether it has done that step."""


@cache
def _require(package: str, *versions: str) -> None:
    from importlib.metadata import PackageNotFoundError, version

    try:
        installed = version(package)
        if installed.startswith(versions):
            return
        message = f"this node has {package} {installed}, whose stems may differ from the stored ones"
    except PackageNotFoundError:
        message = f"this node lacks the package {package}, which computes the stems of this language"
    raise sql_error(
        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message, hint=f"Install {package} {versions[-1]}0."
    )


@cache
def _stemmer_class(language: str) -> Any:
    if language != "english":  # Earlier releases stem English with any version.
        _require("snowballstemmer", "2.2.")
    return getattr(import_module(f"snowballstemmer.{language}_stemmer"), f"{language.capitalize()}Stemmer")


@cache
def _class_with_rule(language: str, table_name: str, rule: Rule) -> Any:
    """Return a stemmer's class in which `rule` precedes each look-up in one of its tables of suffixes."""
    _require("snowballstemmer", "2.2.")
    base = _stemmer_class(language)
    table = getattr(base, table_name)

    def find_suffix(stemmer: Any, suffixes: object) -> int:
        return 0 if suffixes is table and rule(stemmer) else int(base.find_among_b(stemmer, suffixes))

    return type(base.__name__, (base,), {"find_among_b": find_suffix})


def _replace_suffix(stemmer: Any, suffix: str, replacement: str) -> None:
    """Replace the word's suffix if it lies in the region that Snowball calls R1."""
    start = stemmer.limit - len(suffix)
    if start >= stemmer.I_p1:
        stemmer.replace_s(start, stemmer.limit, replacement)


def _english_rule(stemmer: Any) -> bool:
    """Keep the double consonant of "added" and "erring"."""
    return _ENGLISH_SHORT_DOUBLE.fullmatch(stemmer.get_current()) is not None


def _german_rule(stemmer: Any) -> bool:
    """Shorten "Lehrerin" and "Regeln", but not "System"."""
    word: str = stemmer.get_current()
    for suffix, replacement in _GERMAN_SUFFIXES.items():
        if word.endswith(suffix):
            _replace_suffix(stemmer, suffix, replacement)
            return True
    return word.endswith("system")


def _swedish_rule(stemmer: Any) -> bool:
    """Shorten "nervöst" to "nervös"."""
    applies: bool = stemmer.get_current().endswith(_SWEDISH_ENDINGS)
    if applies:
        _replace_suffix(stemmer, "öst", "ös")
    return applies


def _with_umlauts(word: str) -> str:
    """Turn "mueller" into "müller". The u of "bauer" is a consonant, which Snowball writes as a capital."""
    marked = _GERMAN_SEMIVOWEL.sub(lambda match: match[1] + match[2].upper(), word)
    return _GERMAN_DIGRAPH.sub(lambda match: _UMLAUTS[match[0]], marked)


def stem(language: str, word: str) -> str:
    """Return the stem of a word in lower case, as PostgreSQL 15 to 17 compute it."""
    if language == "estonian":
        _require("PyStemmer", "3.0.", "3.1.")
        stemmer = import_module("Stemmer").Stemmer(language, 0)
        # Version 3.1 has rules for apostrophes, which 3.0 and PostgreSQL lack.
        return str(stemmer.stemWord(word.replace("'", "\0"))).replace("\0", "'")
    return str(_stemmer_class(language)().stemWord(word))


def revised_stem(language: str, word: str) -> str:
    """Return the stem of a word in lower case, as PostgreSQL 18 computes it."""
    match language:
        case "english":
            return str(_class_with_rule(language, "a_3", _english_rule)().stemWord(word))
        case "french":
            return stem(language, _FRENCH_ELISION.sub("", word))
        case "german":
            return str(_class_with_rule(language, "a_1", _german_rule)().stemWord(_with_umlauts(word)))
        case "italian" if (
            word == "divano"
        ):  # Snowball lists this noun, which looks like a verb, as an exception.
            return "divan"
        case "romanian":
            return stem(language, word.translate(_WITH_CEDILLAS)).translate(_WITH_COMMAS)
        case "swedish":
            return str(_class_with_rule(language, "a_2", _swedish_rule)().stemWord(word))
        case "turkish":
            return stem(language, word.partition("'")[0])
    return stem(language, word)
