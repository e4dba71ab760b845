"""Tab completion by cursor position: commands, files, tables, columns, functions, joins, settings and keywords."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from prompt_toolkit.completion import CompleteEvent, Completer, Completion, PathCompleter
from prompt_toolkit.document import Document

from txndb.client import Error
from txndb.shell.commands import COMMANDS
from txndb.shell.display import CHOICES
from txndb.shell.names import Names, Table
from txndb.shell.output import PrintOptions
from txndb.shell.runner import Runner
from txndb.shell.sql_help import statement_names
from txndb.text.lexical import IN_WORD, QUOTED_IDENTIFIER, QUOTED_OR_COMMENT, find_pieces
from txndb.text.statements import cut, pieces, split_command

_STATEMENTS: Final = """ALTER ANALYZE BACKUP BEGIN CALL CANCEL COMMENT COMMIT COPY CREATE DELETE DROP EXPLAIN INSERT
LISTEN MERGE NOTIFY PAUSE RESET RESTORE RESUME ROLLBACK SAVEPOINT SELECT SET SHOW TRUNCATE UPDATE VACUUM VALUES WITH"""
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
_NO_ALIAS: Final = frozenset(f"{_KEYWORDS} FULL LATERAL NATURAL RIGHT TABLESAMPLE".lower().split())
_SETTING: Final = re.compile(
    r"(?:alter (?:role|user|database) \S+ (?:in database \S+ )?)?(?P<verb>set|reset|show) (?:(?:local|session) )?"
    r"(?P<cluster>cluster (?P<setting>setting )?)?(?:(?P<name>\S+) (?P<to>to |= )?)?"
)
"""Matches the start of a SET, RESET or SHOW statement whose tokens are each followed by one space."""
_SETTING_KEYWORDS: Final = {
    "set": "CLUSTER CONSTRAINTS LOCAL ROLE SESSION TRANSACTION",
    "reset": "ALL CLUSTER ROLE",
    "show": "ALL CLUSTER COLUMNS DATABASES INDEXES RANGES SCHEMAS TABLES",
}
_NAME: Final = rf"(?:{IN_WORD}|\.|{QUOTED_IDENTIFIER})+"
_TOKEN: Final = re.compile(rf'(?="){_NAME}|{QUOTED_OR_COMMENT}|{_NAME}|::|\S')
_BEGUN: Final = re.compile(r'(?<![\w."])[\w."]*+\Z')


class SqlCompleter(Completer):
    """Completes SQL and backslash commands. It reloads names after DDL, once no transaction is open."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._names = Names()

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterable[Completion]:
        self._refresh(document.text)
        text = document.text_before_cursor
        if command := split_command(text)[1]:
            return self._in_command(command.split() + [""] * text[-1].isspace(), complete_event)
        word = _BEGUN.findall(text)[0]
        before = cut(text.removesuffix(word))[1]
        if not any(piece.kind == "end" for piece in pieces(before + ";")):  # in a quote or a comment
            return ()
        after = _tokens(document.text_after_cursor + "\n;")
        names, keywords = self._expected(_tokens(before), word, after[: after.index(";")])
        return _matching(word, [*names, *(keywords.lower() if word.islower() else keywords).split()])

    def _in_command(self, words: list[str], event: CompleteEvent) -> Iterable[Completion]:
        name = words[0]
        word = words[-1]
        if len(words) == 1:
            return _matching(word, COMMANDS)
        if name in ("\\h", "\\help"):
            begun = "".join(f"{earlier.upper()} " for earlier in words[1:-1])
            rests = [
                statement.removeprefix(begun)
                for statement in statement_names()
                if statement.startswith(begun)
            ]
            return _matching(word, sorted({rest.split()[0].lower() for rest in rests}))
        if name in ("\\i", "\\ir", "\\o", "\\e", "\\g", "\\gx") or words[-2].lower() in ("from", "to"):
            return PathCompleter(expanduser=True).get_completions(Document(word.lstrip("'")), event)
        if name == "\\cd":
            directories = PathCompleter(only_directories=True, expanduser=True)
            return directories.get_completions(Document(word.lstrip("'")), event)
        name = name.removesuffix("+")
        if name == "\\dconfig":
            return _matching(word, self._names.settings)
        if name.startswith(("\\df", "\\sf", "\\ef")):
            own = [*self._names.objects.get("function", ()), *self._names.objects.get("procedure", ())]
            return _matching(word, own + self._functions(word))
        if name in _LISTED_BY:
            return _matching(word, self._names.objects.get(_LISTED_BY[name], ()))
        choices = {
            "\\pset": PrintOptions.__struct_fields__,
            **CHOICES,
            "\\x": CHOICES["expanded"],
            "\\t": ("on", "off"),
            "\\timing": ("on", "off"),
        }
        return _matching(
            word,
            self._tables(word) if name.startswith(("\\d", "\\copy", "\\sv")) else choices.get(words[-2], ()),
        )

    def _tables(self, word: str) -> list[str]:
        hidden = ("public.",) if word else ("public.", "txndb_internal.")
        return [name for name in self._names.tables if "." in word or not name.startswith(hidden)]

    def _functions(self, word: str) -> list[str]:
        """Return the functions if a name has been begun, since there are too many to list."""
        hidden = ("public.", "pg_catalog.", "information_schema.")
        return [
            name for name in self._names.functions if word and ("." in word or not name.startswith(hidden))
        ]

    def _expected(self, before: list[str], word: str, after: list[str]) -> tuple[Iterable[str], str]:
        """Return the object names and the space-separated keywords that could complete `word`.

        `before` and `after` are the statement's tokens on either side of it.
        """
        before = [token for token in before if token not in ("if", "exists", "only")]
        if not before:
            return (), _STATEMENTS
        last = before[-1]
        if setting := self._in_setting(before):
            return setting
        if before == ["call"]:
            return self._names.objects.get("procedure", ()), ""
        if keywords := (_AFTER_FIRST if len(before) == 1 else _AFTER).get(last):
            return (), keywords
        if last in self._names.objects:
            return self._names.objects[last], ""
        clause = next((token for token in reversed(before) if token in _BEFORE_TABLE + _BEFORE_COLUMN), "")
        if last in _BEFORE_TABLE or (last, clause) == (",", "from") or (last == "on" and "index" in before):
            tables = self._tables(word)
            if (before[0], last) == ("copy", "from"):
                return tables, "STDIN"
            may_call = last in ("from", "join", ",") and before[-2:] != ["delete", "from"]
            return self._or_functions(word, tables) if may_call else tables, ""
        keywords = f"{_KEYWORDS} {_TYPES}" if before[0] in ("create", "alter") else _KEYWORDS
        if clause not in _BEFORE_COLUMN:
            return (), keywords
        scope = self._scope(before + after)
        joins = self._join_conditions(before) if clause == "on" and last in ("on", "and") else []
        if owner := word.rpartition(".")[0]:
            table = scope.get(_folded(owner))
            return [
                *joins,
                *(f"{owner}.{name}" for name in table.columns.values()),
            ] if table else self._functions(word), ""
        columns = [
            name for table in (scope or self._names.tables).values() for name in table.columns.values()
        ]
        return self._or_functions(word, joins + columns), keywords if word else ""

    def _or_functions(self, word: str, names: list[str]) -> list[str]:
        """Return the names if one of them fits, and otherwise the functions, which would crowd them out."""
        return names if list(_matching(word, names)) else self._functions(word)

    def _in_setting(self, before: list[str]) -> tuple[Iterable[str], str] | None:
        """Return the names and keywords that may follow in SET, RESET or SHOW, or None in another statement."""
        found = _SETTING.fullmatch(" ".join(before) + " ")
        if found is None:
            return None
        verb = found["verb"]
        name = found["name"]
        settings = self._names.cluster_settings if found["cluster"] else self._names.settings
        if found["cluster"] and not found["setting"]:
            return (), "SETTING SETTINGS" if verb == "show" else "SETTING"
        if name is None:
            names = [name for name, setting in settings.items() if setting.is_settable or verb == "show"]
            return names, _SETTING_KEYWORDS[verb] if len(before) == 1 else ""
        if name not in settings or verb != "set":
            return None
        if not found["to"]:
            return (), "TO"
        values = [value if value.isidentifier() else f"'{value}'" for value in settings[name].values]
        return values, "" if found["cluster"] else "DEFAULT"

    def _references(self, tokens: list[str]) -> Iterator[tuple[str, Table]]:
        """Yield the tables that a statement names, each with its alias or else its name."""
        tokens = [token for token in tokens if token != "as"]
        for token, following in zip(tokens, [*tokens[1:], ""], strict=True):
            if token in self._names.tables:
                is_alias = re.fullmatch(_NAME, following) and following not in _NO_ALIAS
                yield following if is_alias else token, self._names.tables[token]

    def _scope(self, tokens: list[str]) -> dict[str, Table]:
        """Return the tables that a statement mentions, keyed by alias, or by name if they have no alias."""
        return dict(self._references(tokens))

    def _join_conditions(self, before: list[str]) -> list[str]:
        """Return a condition for each foreign key between the table that is being joined and an earlier one."""
        start = max((at for at, token in enumerate(before) if token in ("from", "merge")), default=0)
        references = list(self._references(before[start:]))
        if not references:
            return []
        (name, joined) = references.pop()
        found = []
        for other_name, other in reversed(references):
            for key in self._names.foreign_keys:
                ends = (key.table_oid, key.columns), (key.referenced_oid, key.referenced_columns)
                for (oid, columns), (other_oid, other_columns) in (ends, ends[::-1]):
                    if (oid, other_oid) == (joined.oid, other.oid):
                        equalities = (
                            f"{name}.{joined.columns.get(one)} = {other_name}.{other.columns.get(another)}"
                            for one, another in zip(columns, other_columns, strict=True)
                        )
                        found.append(" AND ".join(equalities))
        return found

    def _refresh(self, text: str) -> None:
        conn = self._runner.conn
        if conn.in_transaction:
            return
        with suppress(Error):  # After an error, the next Tab tries again.
            if self._runner.names_stale:
                self._names = Names()
                self._names.load(conn)
                self._runner.names_stale = False
            for name in re.findall(r"txndb_internal\.\w+", text.lower()):
                self._names.load_internal_columns(conn, name)
        conn.rollback()  # With AUTOCOMMIT off, the queries began a transaction.


def _folded(name: str) -> str:
    return name if '"' in name else name.lower()


def _tokens(text: str) -> list[str]:
    return [_folded(piece.text) for piece in find_pieces(_TOKEN, text) if piece.kind != "comment"]


def _matching(word: str, candidates: Iterable[str]) -> Iterator[Completion]:
    begun = word.lower().replace('"', "")
    for candidate in dict.fromkeys(candidates):
        if candidate.lower().replace('"', "").lstrip("'").startswith(begun):
            yield Completion(candidate, start_position=-len(word))
