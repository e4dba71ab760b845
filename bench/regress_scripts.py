"""Reads the statements of PostgreSQL's regression tests, which are psql scripts.

Of psql's commands, only reconnecting, copying from the script, and setting a variable to a constant or to the name of a
data file are interpreted. Statements that use other psql variables are left out, which includes those that need a C
library or write files on the server. So are those that psql sends with parameters, and those that could make a
subscription connect to a publisher.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from txndb.text.statements import copies_in, is_blank, pieces, spans, split_command

SETUP = "test_setup"
PLPGSQL_DIRECTORY = "../../pl/plpgsql/src"
CONSTANT = re.compile(r"\\set (\w+) '((?:[^']|'')*)'")
DISCARDS_STATEMENT = re.compile(r"\\(bind|bind_named|parse|gdesc|sendpipeline|watch|r)\b")
DATA_FILE = re.compile(r"\\set filename :abs_srcdir '/(data/.*)'")
FROM_FILE = re.compile(r"FROM :'filename'", re.IGNORECASE)


class Statement(NamedTuple):
    text: str
    copy_data: bytes = b""


RECONNECT = Statement("\\connect")


def scheduled_files(directory: Path) -> list[str]:
    """Return the names of the files in PostgreSQL's schedule, then the unscheduled ones, then those of PL/pgSQL."""
    groups = re.findall(r"^test: (.*)", (directory / "parallel_schedule").read_text("utf-8"), re.MULTILINE)
    paths = [*sorted(directory.glob("sql/*.sql")), *sorted((directory / PLPGSQL_DIRECTORY).glob("sql/*.sql"))]
    names = dict.fromkeys([*" ".join(groups).split(), *(path.stem for path in paths)])
    return [name for name in names if name != SETUP]


def may_connect(text: str) -> bool:
    """Return whether a statement could make a subscription connect, even later, when its slot is dropped."""
    words = " ".join(text.lower().split())
    if "create subscription" in words:
        return not ("connect = false" in words and "slot_name = none" in words)
    return "alter subscription" in words and bool(
        re.search(r"enable|publication|slot_name = '|failover", words)
    )


def uses_variable(text: str) -> bool:
    """Return whether a statement uses a psql variable. The upper bound of an array slice looks similar."""
    return any(
        piece.kind == "variable" and text.count("[", 0, piece.start) <= text.count("]", 0, piece.start)
        for piece in pieces(text)
    )


def complete_statements(text: str) -> tuple[list[str], str]:
    """Return the complete statements and the remaining text. As in psql, none ends inside parentheses."""
    if sum((piece.text == "(") - (piece.text == ")") for piece in pieces(text)) > 0:
        return [], text
    offsets, rest = spans(text)
    texts: list[str] = []
    depth = 0
    for start, end in offsets:
        if depth > 0:
            texts[-1] += f"; {text[start:end]}"
        else:
            texts.append(text[start:end])
        depth = sum((piece.text == "(") - (piece.text == ")") for piece in pieces(texts[-1]))
    return texts, text[rest:]


def has_inline_data(following: list[str]) -> bool:
    """Return whether data follows a COPY FROM STDIN. Some that are expected to fail have none."""
    for line in following:
        if line.startswith("\\."):
            return True
        if copies_in(line):
            return False
    return False


def read_statements(directory: Path, name: str) -> Iterator[Statement]:
    if name.startswith("plpgsql_"):
        directory /= PLPGSQL_DIRECTORY
    lines = (
        (directory / "sql" / f"{name}.sql")
        .read_text("utf-8", "surrogateescape")
        .replace("\\;", ";")
        .split("\n")
    )
    constants: dict[str, str] = {}
    unread = iter(enumerate(lines, start=1))
    pending = ""
    data_file = None
    for number, line in unread:
        pending += constants.get(line, line) + "\n"
        if ";" not in line and "\\" not in line:
            continue
        pending, command = split_command(pending)
        if command.startswith("\\set filename"):
            match = DATA_FILE.match(command)
            data_file = directory / match[1] if match else None
        elif constant := CONSTANT.fullmatch(command):
            constants[f":{constant[1]};"] = constant[2].replace("''", "'") + ";"
        elif DISCARDS_STATEMENT.match(command):
            pending = ""
        elif command.startswith(("\\g", "\\crosstabview")) and not is_blank(pending):
            pending += ";"
        elif command.split()[:1] == ["\\c"]:
            yield RECONNECT
        elif command.startswith("\\copy") and "stdin" in command:
            pending = command[1:] + ";"
        texts, pending = complete_statements(pending)
        for text in texts:
            if data_file is not None and FROM_FILE.search(text):
                yield Statement(FROM_FILE.sub("FROM STDIN", text), data_file.read_bytes())
            elif copies_in(text) and has_inline_data(lines[number:]):
                rows = takewhile(lambda row: row != "\\.\n", (f"{row}\n" for _, row in unread))
                yield Statement(text, "".join(rows).encode())
            elif not uses_variable(text) and not may_connect(text):
                yield Statement(text)
