"""The command \\h, which shows the purpose and the syntax of SQL statements from `sql_help.toml`."""

from __future__ import annotations

import textwrap
from functools import cache
from importlib.resources import files
from typing import Final

import msgspec

from txndb.shell.arguments import CommandError

_NOTATION: Final = "These are the main forms. [ ] is optional, { | } is a choice, and ... repeats.\n"
_MODIFIERS: Final = ("OR", "REPLACE", "UNIQUE", "TEMP", "TEMPORARY", "UNLOGGED")
"""The words that may stand between CREATE and the kind of object."""
_INDEX_COLUMNS: Final = 3


class Topic(msgspec.Struct, forbid_unknown_fields=True):
    """The help on one statement, or on several that belong together."""

    names: list[str]
    summary: str
    syntax: str
    parts: dict[str, str] = {}


class HelpFile(msgspec.Struct, forbid_unknown_fields=True):
    parts: dict[str, str]
    statements: list[Topic]


@cache
def read_help() -> HelpFile:
    return msgspec.toml.decode(files("txndb.shell").joinpath("sql_help.toml").read_bytes(), type=HelpFile)


def statement_names() -> list[str]:
    return sorted(name for topic in read_help().statements for name in topic.names)


def help_on(text: str) -> str:
    """Return the help on a statement, on all statements for `*`, or a list of their names for an empty text."""
    if not text:
        return _format_index()
    topics = read_help().statements if text == "*" else _find_topics(text)
    return "\n".join([*map(_format_topic, topics), _NOTATION])


def _find_topics(text: str) -> list[Topic]:
    """Find the statement that the text names, else those that begin with it, else the one that it begins with."""
    words = [word for word in text.upper().split() if word not in _MODIFIERS]
    topics = read_help().statements
    for count in range(len(words), 0, -1):
        wanted = " ".join(words[:count])
        matches = [topic for topic in topics if wanted in topic.names]
        if not matches and count == len(words):
            matches = [topic for topic in topics if any(name.startswith(wanted) for name in topic.names)]
        if matches:
            return matches
    raise CommandError(f'there is no help on "{text}": \\h alone lists the statements')


def _format_topic(topic: Topic) -> str:
    sections = [f"{', '.join(topic.names)}\n{topic.summary}", topic.syntax]
    unshown = read_help().parts | topic.parts
    words = topic.syntax.split()
    while name := next((word for word in words if word in unshown), ""):
        part = unshown.pop(name)
        sections.append(f"{name}:\n{textwrap.indent(part, '    ')}")
        words += part.split()
    return "\n\n".join(sections) + "\n"


def _format_index() -> str:
    names = statement_names()
    width = max(map(len, names))
    height = -(-len(names) // _INDEX_COLUMNS)
    rows = [" ".join(name.ljust(width) for name in names[row::height]).rstrip() for row in range(height)]
    heading = "\\h NAME describes one of these statements, and \\? lists the shell's commands.\n"
    return heading + "".join(f"  {row}\n" for row in rows)
