"""Reads `grammar.lark` into productions.

Each alternative of a rule is a production, and so is each optional part and each choice in parentheses. These parts get
symbols of their own, so a production is a plain sequence of symbols. Its name quotes the grammar:

    sort_key: expr [sort_order] [nulls_order]
    sort_key: expr [sort_order] [nulls_order] @ [nulls_order]
    first_word: ("FIRST" | "NEXT") @ "NEXT"
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from txndb.sql.parse.tables import GRAMMAR
from txndb.sql.parse.tokens import tokenize

START: Final = "statement"
EXPRESSIONS: Final = ("expr", "b_expr", "operand", "b_operand")
EXPRESSION_LIST: Final = "list{expr}"
_PART: Final = " @ "
_WORD: Final = re.compile(r'"[^"]+"|\w+\{\w+\}|->|\w+|[][()|?]')
_CLOSING: Final = {"(": ")", "[": "]"}


@dataclass(frozen=True, slots=True, eq=False)
class Production:
    """One way to replace `symbol` by a sequence of symbols."""

    name: str
    symbol: str
    parts: tuple[str, ...]
    is_counted: bool = True
    """False for the absence of an optional part and for the steps of a list, which the grammar does not spell out."""

    def places(self) -> Iterator[tuple[int, str]]:
        """Yield the index and the name of each part that takes an expression or a list of them."""
        for index, part in enumerate(self.parts):
            is_whole_operand = part == "primary" and self.symbol not in EXPRESSIONS
            if self.is_counted and (part in (*EXPRESSIONS, EXPRESSION_LIST) or is_whole_operand):
                yield index, f"{self.name}, part {index + 1}"


def is_part_of_rule(symbol: str) -> bool:
    """Whether a symbol stands for an optional part or a choice, and not for a whole rule."""
    return _PART in symbol


def _alternatives(words: list[str]) -> Iterator[list[str]]:
    """Split words at each bar that is outside brackets."""
    depth = 0
    start = 0
    for at, word in enumerate(words):
        depth += (word in _CLOSING) - (word in _CLOSING.values())
        if word == "|" and not depth:
            yield words[start:at]
            start = at + 1
    yield words[start:]


def _items(words: list[str]) -> list[list[str]]:
    """Split an alternative into its symbols and bracketed parts, each with the question mark that follows it."""
    items: list[list[str]] = []
    depth = 0
    for word in words:
        if not depth and word != "?":
            items.append([])
        items[-1].append(word)
        depth += (word in _CLOSING) - (word in _CLOSING.values())
    return items


def _quoted(words: list[str]) -> str:
    return re.sub(r"(?<=[([]) | (?=[])?])", "", " ".join(words))


class Grammar:
    """The productions of a grammar in Lark's notation, by their symbol."""

    def __init__(self, text: str) -> None:
        self.productions: dict[str, list[Production]] = {}
        self.spellings: dict[str, str] = dict(re.findall(r'^([A-Z_]+): "(.*)"$', text, re.MULTILINE))
        """The text of each terminal that always has the same text."""
        self._open_terminals = " ".join(re.findall(r"^%declare (.*)$", text, re.MULTILINE)).split()
        self._names: Counter[str] = Counter()
        rules = re.sub(r"\n\s+\|", " |", re.sub(r"//.*", "", text))
        for symbol, body in re.findall(r"^\??([a-z_]+):(.*)$", rules, re.MULTILINE):
            alternatives = _alternatives(_WORD.findall(re.sub(r"-> \w+", "", body)))
            self.productions[symbol] = [self._alternative(symbol, words) for words in alternatives]

    def reachable(self, is_left_out: Callable[[Production], bool]) -> list[Production]:
        """Return the productions that a statement can use without those that are left out."""
        symbols = [START]
        productions = []
        for symbol in symbols:
            for production in self.productions.get(symbol, ()):
                if not is_left_out(production):
                    productions.append(production)
                    symbols.extend(part for part in dict.fromkeys(production.parts) if part not in symbols)
        return productions

    def _alternative(self, symbol: str, words: list[str]) -> Production:
        name = f"{symbol}: {_quoted(words) or '(nothing)'}"
        return Production(name, symbol, self._sequence(name, words))

    def _sequence(self, owner: str, words: list[str]) -> tuple[str, ...]:
        """Return the symbols of a sequence of words, which belongs to the alternative named `owner`."""
        return tuple(
            self._symbol(item[0]) if len(item) == 1 else self._part(owner, item) for item in _items(words)
        )

    def _part(self, owner: str, item: list[str]) -> str:
        """Define a symbol for an optional part or a choice, and return it."""
        symbol = self._unique(f"{owner}{_PART}{_quoted(item)}")
        is_optional = item[0] == "[" or item[-1] == "?"
        inner = item[:-1] if item[-1] == "?" else item
        choices = list(_alternatives(inner[1:-1] if inner[0] in _CLOSING else inner))
        self.productions[symbol] = [
            Production(
                self._unique(f"{owner}{_PART}{_quoted(words)}") if len(choices) > 1 else symbol,
                symbol,
                self._sequence(owner, words),
            )
            for words in choices
        ]
        if is_optional:
            self.productions[symbol].append(Production(f"{symbol} is absent", symbol, (), is_counted=False))
        return symbol

    def _unique(self, name: str) -> str:
        self._names[name] += 1
        return name if self._names[name] == 1 else f"{name} #{self._names[name]}"

    def _symbol(self, word: str) -> str:
        """Return the symbol that a word of the grammar stands for. A terminal is named after its kind of token."""
        if template := re.fullmatch(r"(list|run)\{(\w+)\}", word):
            self._define_list(word, template[2], (self._symbol('","'),) if template[1] == "list" else ())
            return word
        if word.islower() or word in self._open_terminals:
            return word
        text = word.strip('"')
        kind = text if text[0].isalpha() else tokenize(text)[0].kind
        self.spellings.setdefault(kind, re.sub(r"(_UNIQUE)?_LA$", "", text))
        return kind

    def _define_list(self, symbol: str, item: str, separator: tuple[str, ...]) -> None:
        if symbol not in self.productions:
            self.productions[symbol] = [
                Production(f"{symbol}: one", symbol, (item,), is_counted=False),
                Production(f"{symbol}: more", symbol, (symbol, *separator, item), is_counted=False),
            ]


SQL: Final = Grammar(GRAMMAR.read_text(encoding="utf-8"))
