"""Builds the syntax trees of the utility statements that applications send with a new name or value each time.

An ORM numbers its savepoints, and an application with many tenants sets a parameter in each transaction. These
statements would miss the syntax cache, and displace its other entries. Only their plainest forms are recognized here.
"""

from __future__ import annotations

import re
from typing import Final

from txndb.sql.parse import ast
from txndb.sql.parse.keywords import KEYWORDS

_NAME: Final = r"[a-z_]\w{0,62}"
_STATEMENT: Final = re.compile(
    r" *+(?:(?P<command>savepoint|release(?: savepoint)?|rollback to(?: savepoint)?)"
    rf' (?:(?P<name>{_NAME})|"(?P<quoted>[\w-]{{1,63}})")'
    rf"|(?P<assignment>set (?P<local>local )?(?P<parameter>{_NAME}\.{_NAME})(?: ?= ?| to ))'(?P<value>[\w -]{{0,200}})'"
    r") *+;? *+",
    re.IGNORECASE | re.ASCII,
)
_SAVEPOINT_COMMANDS: Final[dict[str, type[ast.Savepoint | ast.Release | ast.RollbackTo]]] = {
    "savepoint": ast.Savepoint,
    "release": ast.Release,
    "rollback": ast.RollbackTo,
}


def parse_shortcut(sql: str) -> tuple[str, ast.Statement] | None:
    """Return a statement's text with `$1` for its name or value, and its syntax tree, or None for other forms."""
    match = _STATEMENT.fullmatch(sql)
    if match is None:
        return None
    if command := match["command"]:
        name = match["quoted"] or match["name"].lower()
        make_node = _SAVEPOINT_COMMANDS[command.partition(" ")[0].lower()]
        return None if name.upper() in KEYWORDS else (f"{command} $1", make_node(name))
    parameter = match["parameter"].lower()
    if not KEYWORDS.isdisjoint(parameter.upper().split(".")):
        return None
    return f"{match['assignment']}$1", ast.SetParameter(parameter, (match["value"],), bool(match["local"]))
