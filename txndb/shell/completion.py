"""Tab completion by cursor position: commands, files, tables, the columns of the statement's tables, and keywords."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document

from txndb.client import Error
from txndb.shell.commands import COMMANDS
from txndb.shell.output import FORMATS, PrintOptions
from txndb.shell.runner import Runner
from txndb.shell.statements import cut, pieces, split_command

_COLUMNS: Final = """\
SELECT quote_ident(n.nspname), quote_ident(c.relname), pg_table_is_visible(c.oid), quote_ident(a.attname)
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema')
  AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY 1, 2, a.attnum"""
_OTHERS: Final = """\
SELECT 'database', quote_ident(datname) FROM pg_catalog.pg_database
UNION SELECT 'schema', quote_ident(nspname) FROM pg_catalog.pg_namespace
UNION SELECT 'index', quote_ident(relname) FROM pg_catalog.pg_class WHERE relkind = 'i'
UNION SELECT 'sequence', quote_ident(relname) FROM pg_catalog.pg_class WHERE relkind = 'S'
UNION SELECT 'show', name FROM pg_catalog.pg_settings ORDER BY 1, 2"""

_STATEMENTS: Final = """ALTER ANALYZE BACKUP BEGIN CALL COMMENT COMMIT COPY CREATE DELETE DROP EXPLAIN INSERT LISTEN
MERGE NOTIFY RESET RESTORE ROLLBACK SAVEPOINT SELECT SET SHOW TRUNCATE UPDATE VACUUM VALUES WITH"""
_OBJECTS: Final = (
    "DATABASE DOMAIN FUNCTION INDEX MATERIALIZED PROCEDURE SCHEMA SEQUENCE TABLE TRIGGER TYPE VIEW"
)
_TYPES: Final = """BIGINT BIGSERIAL BOOLEAN BYTEA DATE INTEGER INTERVAL JSONB NUMERIC SERIAL TEXT TIME TIMESTAMP
TIMESTAMPTZ UUID VARCHAR"""
_KEYWORDS: Final = """ADD ALL ALTER AND AS ASC BETWEEN BY CASE CAST CHECK COLUMN CONFLICT CONSTRAINT COUNT CROSS DEFAULT
DESC DISTINCT DO DROP ELSE END EXISTS FALSE FILTER FIRST FOR FROM GROUP HAVING IF ILIKE IN INDEX INNER IS JOIN KEY LAST
LEFT LIKE LIMIT NOT NOTHING NULL NULLS OFFSET ON ONLY OR ORDER PRIMARY READ REFERENCES RETURNING SELECT SET SPLIT STDIN
STDOUT SYSTEM TABLE THEN TRUE UNION UNIQUE UPDATE USING VALUES WHEN WHERE WITH"""
_AFTER_FIRST: Final = {
    "create": f"{_OBJECTS} TEMPORARY UNIQUE",
    "drop": _OBJECTS,
    "alter": _OBJECTS,
    "insert": "INTO",
    "delete": "FROM",
    "explain": _STATEMENTS,
}
_AFTER: Final = {"order": "BY", "group": "BY", "primary": "KEY", "foreign": "KEY", "::": _TYPES}
_BEFORE_TABLE: Final = ("from", "join", "into", "update", "table", "view", "truncate", "copy", "references")
_BEFORE_COLUMN: Final = ("select", "where", "on", "by", "set", "having", "returning", "column", "(")
_LISTED_BY: Final = {
    "\\c": "database",
    "\\connect": "database",
    "\\l": "database",
    "\\dn": "schema",
    "\\di": "index",
    "\\ds": "sequence",
}
_NAME: Final = r'(?:[\w.]|"[^"]*")+'
_TOKEN: Final = re.compile(rf"--[^\r\n]*|/\*.*?\*/|('[^']*'|{_NAME}|::|\S)", re.DOTALL)
_BEGUN: Final = re.compile(r'[\w."]*\Z')


class SqlCompleter(Completer):
    """Completes SQL and backslash commands. It reloads names after DDL, once no transaction is open."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._columns: dict[str, list[str]] = {}
        """Maps every name of a table (qualified or not) to its columns."""
        self._others: dict[str, list[str]] = {}
        """Maps a keyword to the object names that may follow it."""

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        self._refresh()
        text = document.text_before_cursor
        if command := split_command(text)[1]:
            return self._in_command(command.split() + [""] * text[-1].isspace(), complete_event)
        word = _BEGUN.findall(text)[0]
        before = cut(text.removesuffix(word))[1]
        if not any(piece["end"] for piece in pieces(before + ";")):  # in a quote or a comment
            return ()
        after = _tokens(document.text_after_cursor + "\n;")
        names, keywords = self._expected(_tokens(before), word, after[: after.index(";")])
        return _matching(word, [*names, *(keywords.lower() if word.islower() else keywords).split()])

    def _in_command(self, words: list[str], event: CompleteEvent) -> Iterable[Completion]:
        name, word = words[0], words[-1]
        if len(words) == 1:
            return _matching(word, COMMANDS)
        if name in ("\\i", "\\ir", "\\o", "\\e") or words[-2].lower() in ("from", "to"):
            return PathCompleter(expanduser=True).get_completions(Document(word.lstrip("'")), event)
        if name in _LISTED_BY:
            return _matching(word, self._others.get(_LISTED_BY[name], ()))
        choices = {
            "\\pset": PrintOptions.__struct_fields__,
            "format": FORMATS,
            "\\x": ("on", "off"),
            "\\timing": ("on", "off"),
        }
        return _matching(
            word, self._tables(word) if name.startswith(("\\d", "\\copy")) else choices.get(words[-2], ())
        )

    def _tables(self, word: str) -> list[str]:
        return [name for name in self._columns if "." in word or not name.startswith("public.")]

    def _expected(self, before: list[str], word: str, after: list[str]) -> tuple[Iterable[str], str]:
        """The names and the keywords that may follow the tokens `before`."""
        before = [token for token in before if token not in ("if", "exists", "only")]
        if not before:
            return (), _STATEMENTS
        last = before[-1]
        if before in (["set"], ["reset"], ["show"]):
            return self._others.get("show", ()), "RANGES" if last == "show" else ""
        if keywords := (_AFTER_FIRST if len(before) == 1 else _AFTER).get(last):
            return (), keywords
        if last in self._others:
            return self._others[last], ""
        clause = next((token for token in reversed(before) if token in _BEFORE_TABLE + _BEFORE_COLUMN), "")
        if last in _BEFORE_TABLE or (last, clause) == (",", "from") or (last == "on" and "index" in before):
            return self._tables(word), "STDIN" if (before[0], last) == ("copy", "from") else ""
        keywords = f"{_KEYWORDS} {_TYPES}" if before[0] in ("create", "alter") else _KEYWORDS
        if clause not in _BEFORE_COLUMN:
            return (), keywords
        scope = self._scope(before + after)
        if owner := word.rpartition(".")[0]:
            return [f"{owner}.{column}" for column in scope.get(_folded(owner), ())], ""
        return [
            column for columns in (scope or self._columns).values() for column in columns
        ], keywords if word else ""

    def _scope(self, tokens: list[str]) -> dict[str, list[str]]:
        """The columns of the tables that a statement names, by name and by alias."""
        tokens = [token for token in tokens if token != "as"]
        return {
            name: self._columns[token]
            for at, token in enumerate(tokens)
            if token in self._columns
            for name in tokens[at : at + 2]
        }

    def _refresh(self) -> None:
        conn = self._runner.conn
        if not self._runner.names_stale or conn.in_transaction:
            return
        self._columns, self._others = {}, {}
        with suppress(Error):  # After an error, the next Tab tries again.
            for schema, table, visible, column in conn.execute(_COLUMNS):
                for name in [table] * visible + [f"{schema}.{table}"]:
                    self._columns.setdefault(name, []).append(column)
            for kind, name in conn.execute(_OTHERS):
                self._others.setdefault(kind, []).append(name)
            self._runner.names_stale = False
        conn.rollback()  # With AUTOCOMMIT off, the queries began a transaction.


def _folded(name: str) -> str:
    return name if '"' in name else name.lower()


def _tokens(text: str) -> list[str]:
    return [_folded(token) for token in _TOKEN.findall(text) if token]


def _matching(word: str, candidates: Iterable[str]) -> Iterator[Completion]:
    begun = word.lower().replace('"', "")
    for candidate in dict.fromkeys(candidates):
        if candidate.lower().replace('"', "").startswith(begun):
            yield Completion(candidate, start_position=-len(word))
