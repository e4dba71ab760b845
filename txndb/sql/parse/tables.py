"""The data types of the LALR(1) parse tables, and their encoding in the file `grammar.tables`.

The module `build` computes the tables and the parser in `lalr` uses them. The file carries a hash of the grammar that
it was built from, so that stale tables are detected.
"""

from __future__ import annotations

import hashlib
import json
import sys
import zlib
from pathlib import Path
from typing import Any, Final, NamedTuple

GRAMMAR: Final = Path(__file__).with_name("grammar.lark")
TABLES: Final = Path(__file__).with_name("grammar.tables")


class Rule(NamedTuple):
    origin: str
    size: int
    action: str
    """The name of the action. An empty name passes the only child through."""
    keep: tuple[int, ...] | None
    """The indexes of the children to pass to the action, with -1 for an absent optional one. None passes all
    children.
    """


class Tables(NamedTuple):
    start: int
    end: int
    """The accepting state: the parse succeeds if the input ends in this state."""
    rules: tuple[Rule, ...]
    actions: tuple[dict[str, int], ...]
    """The action table. For each state, it maps a terminal to the state to shift to, or to `~n` to reduce by rule n."""
    gotos: tuple[dict[str, int], ...]


def grammar_hash(grammar: str) -> str:
    return hashlib.sha256(grammar.encode()).hexdigest()


def decode(stored: dict[str, Any]) -> Tables:
    """Rebuild the tables from the output of `encode`, after it was decompressed and parsed as JSON."""
    rows = [{sys.intern(k): v for k, v in row.items()} for row in stored["rows"]]
    rules = tuple(
        Rule(sys.intern(o), n, a, None if k is None else tuple(k)) for o, n, a, k in stored["rules"]
    )
    actions = tuple(rows[i] for i in stored["actions"])
    gotos = tuple(rows[i] for i in stored["gotos"])
    return Tables(stored["start"], stored["end"], rules, actions, gotos)


def encode(grammar: str, tables: Tables) -> bytes:
    """Serialize the parse tables as compressed JSON, the content of `grammar.tables`.

    Many states have identical action or goto rows, so each distinct row is stored once.
    """
    rows: dict[str, int] = {}

    def row_id(row: dict[str, int]) -> int:
        return rows.setdefault(json.dumps(row, sort_keys=True), len(rows))

    stored = {
        "digest": grammar_hash(grammar),
        "start": tables.start,
        "end": tables.end,
        "rules": tables.rules,
        "actions": [row_id(row) for row in tables.actions],
        "gotos": [row_id(row) for row in tables.gotos],
    }
    stored["rows"] = [json.loads(row) for row in rows]
    return zlib.compress(json.dumps(stored, separators=(",", ":")).encode(), 9)
