"""Loads the examples from which the tester starts, and the productions that it does not draw.

An example in `examples/*.sql` is one or more statements on the tables of `tables.py`. It begins in the first column,
and its further lines are indented. PostgreSQL must accept it, whatever rows the tables have.
"""

from __future__ import annotations

import re
import tomllib
from functools import cache
from pathlib import Path
from typing import Final

from tests.fuzz.differential.grammar.derivations import Derivation, derive
from tests.fuzz.differential.grammar.productions import SQL, Grammar, Production
from txndb.sql.parse.tokens import split_statements

Example = tuple[Derivation, ...]
_DIRECTORY: Final = Path(__file__).parent
NOT_DRAWN: Final = {
    pattern: entry["reason"]
    for entry in tomllib.loads((_DIRECTORY / "not_drawn.toml").read_text(encoding="utf-8"))["not_drawn"]
    for pattern in entry["productions"]
}
"""The reasons why productions are not drawn, by patterns for their names."""


@cache
def examples() -> tuple[Example, ...]:
    text = "".join(path.read_text(encoding="utf-8") for path in sorted(_DIRECTORY.glob("examples/*.sql")))
    scripts = re.findall(r"^\w.*(?:\n .*)*|^\(.*(?:\n .*)*", text, re.MULTILINE)
    return tuple(
        tuple(derive(script[start:end]) for start, end in split_statements(script)) for script in scripts
    )


def compile_patterns(*patterns: str) -> re.Pattern[str]:
    """Return a regular expression for the names that match any of the patterns, in which … stands for any text."""
    return re.compile("|".join(re.escape(pattern).replace("…", ".*") for pattern in patterns))


@cache
def drawn_productions(grammar: Grammar = SQL) -> list[Production]:
    """Return the productions that the tester has to draw."""
    listed = compile_patterns(*NOT_DRAWN)
    return grammar.reachable(lambda production: bool(listed.fullmatch(production.name)))


@cache
def choices() -> dict[str, list[Production]]:
    """Return the productions that the tester draws for each symbol."""
    by_symbol: dict[str, list[Production]] = {}
    for production in drawn_productions():
        by_symbol.setdefault(production.symbol, []).append(production)
    return by_symbol


def is_varied(statement: Derivation) -> bool:
    """Whether the tester draws this kind of statement. Others, such as DECLARE, only prepare for one."""
    return statement.production in choices()[statement.symbol]
