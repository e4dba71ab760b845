r"""Sends statements over the wire protocol and captures the full responses, so that two servers can be compared.

A file has one statement per line (`\n` stands for a line break). A heading `== name` starts a section, which runs
on one connection in an empty database named `sectiondb`. These annotations are supported:

    # …                              a comment
    … ||| 5 ||| NULL                 text parameters (extended protocol only)
    … <<< 1\ta\n                     the data of a COPY FROM STDIN
    ! refused …                      txndb is known to refuse it, with 0A000 and a position
    ! differs …                      its answers are known to differ; the comment above says why, and `make golden`
                                     records txndb's

A section can run in three modes: the simple protocol, and the extended protocol with text or with binary results.
Each mode must start from the same state, so a section drops what `Client.reset` does not, such as extensions.
"""

from __future__ import annotations

import re
from pathlib import Path

import msgspec
from psycopg import pq

MODES = ("simple", "extended", "binary")
FIRST_USER_OID = 16384
RECORD_OID = 2249
REGCLASS_OID = 2205


class Statement(msgspec.Struct, frozen=True):
    """One statement of a SQL test file, with its parameters and COPY data.

    `known` is "refused" if txndb is known not to support the statement, "differs" if its result is known to differ from
    PostgreSQL's, and otherwise empty.
    """

    line: int
    sql: str
    params: tuple[str | None, ...]
    data: str
    known: str

    @property
    def modes(self) -> list[str]:
        """The protocol modes in which the statement can be sent."""
        return [mode for mode in MODES if self.fits(mode)]

    def fits(self, mode: str) -> bool:
        """Return whether the statement can be sent in the protocol mode "simple", "extended" or "binary".

        Parameters need the extended protocol, which the last two modes use. A line with several SQL statements needs
        the simple protocol.
        """
        if mode == "simple":
            return not self.params
        return (
            re.search(r";\s*\S", re.sub(r"(?s)'[^']*'|\$\$.*?\$\$|BEGIN ATOMIC.*END", "", self.sql)) is None
        )


class Column(msgspec.Struct, frozen=True, array_like=True):
    """A result column, as described by the RowDescription message."""

    name: str
    type_oid: int
    typmod: int
    size: int


class Answer(msgspec.Struct, frozen=True):
    """One result that a server returned for a statement.

    `kind` is the result status, `tag` is the command tag, and `error` holds an error's SQLSTATE and position.
    """

    kind: str
    tag: str = ""
    columns: tuple[Column, ...] = ()
    rows: tuple[tuple[str | None, ...], ...] = ()
    error: tuple[str, str] = ("", "")


class Outcome(msgspec.Struct, frozen=True):
    """The server's full response to a statement. `message` is the last error's text, which is not compared."""

    answers: tuple[Answer, ...]
    notices: tuple[tuple[str, str], ...]
    status: str
    message: str = msgspec.field(default="")
    notifications: tuple[tuple[str, str], ...] = ()
    """The channel and payload of each notification that this connection received."""

    def same(self, other: Outcome) -> bool:
        """Whether the outcomes are equal, ignoring the error message."""
        mine, others = ((one.answers, one.notices, one.status, one.notifications) for one in (self, other))
        return mine == others


def read(path: Path) -> list[tuple[str, list[Statement]]]:
    """Parse a file into named sections of statements."""
    sections: list[tuple[str, list[Statement]]] = []
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        if line.startswith("== "):
            sections.append((line[3:], []))
        elif line.strip() and not line.startswith("#"):
            sections[-1][1].append(_statement(number, line))
    return sections


def _statement(number: int, line: str) -> Statement:
    known = ""
    if line.startswith("! "):
        _, known, line = line.split(" ", 2)
    text, _, data = line.partition(" <<< ")
    sql, *params = text.split(" ||| ")
    given = tuple(None if p == "NULL" else p for p in params)
    return Statement(number, sql.replace("\\n", "\n"), given, _unescape(data), known)


def _unescape(data: str) -> str:
    escapes = {"\\\\": "\\", "\\t": "\t", "\\n": "\n"}
    return re.sub(r"\\[\\tn]", lambda match: escapes[match[0]], data)


_IN_PUBLIC = b"namespace = 'public'::regnamespace"
_LEFTOVER_QUERIES = {
    b"SCHEMA": b"SELECT quote_ident(nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|public$|information_schema$)'",
    b"SEQUENCE": b"SELECT quote_ident(relname) FROM pg_class WHERE relkind = 'S' AND rel" + _IN_PUBLIC,
    b"VIEW": b"SELECT quote_ident(relname) FROM pg_class WHERE relkind = 'v' AND rel" + _IN_PUBLIC,
    b"MATERIALIZED VIEW": b"SELECT quote_ident(matviewname) FROM pg_matviews WHERE schemaname = 'public'",
    b"ROUTINE": b"SELECT oid::regprocedure FROM pg_proc WHERE pro" + _IN_PUBLIC,
    b"TYPE": b"SELECT quote_ident(typname) FROM pg_type WHERE typtype IN ('e', 'c', 'd') AND typ"
    + _IN_PUBLIC,
    b"COLLATION": b"SELECT quote_ident(collname) FROM pg_collation WHERE coll" + _IN_PUBLIC,
}
"""For each kind of object other than tables, a query that lists the user-created ones. `Client.reset` drops them."""


class Client:
    """A libpq connection that collects the notices it receives."""

    def __init__(self, url: str) -> None:
        self.notices: list[tuple[str, str]] = []
        self.connection = pq.PGconn.connect(url.encode())
        assert self.connection.status == pq.ConnStatus.OK, self.connection.get_error_message()
        self.connection.notice_handler = self._notice

    def close(self) -> None:
        self.connection.finish()

    def _notice(self, result: pq.abc.PGresult) -> None:
        fields = (pq.DiagnosticField.SEVERITY_NONLOCALIZED, pq.DiagnosticField.SQLSTATE)
        severity, code = (_text(result.error_field(field)) for field in fields)
        self.notices.append((severity, code))

    def reset(self) -> None:
        """Roll back any transaction, reset the session, and drop the objects that earlier statements created."""
        for sql in (b"ROLLBACK", b"DISCARD ALL"):
            self.connection.exec_(sql)
        tables = self.connection.exec_(b"SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
        for i in range(tables.ntuples):
            # CASCADE is needed because the tables are not listed in dependency order, and may drop later ones.
            dropped = self.connection.exec_(
                b'DROP TABLE IF EXISTS "' + (tables.get_value(i, 0) or b"") + b'" CASCADE'
            )
            assert dropped.status == pq.ExecStatus.COMMAND_OK, dropped.error_message
        for kind, query in _LEFTOVER_QUERIES.items():
            others = self.connection.exec_(query)
            for i in range(others.ntuples):
                self.connection.exec_(b"DROP %s %s CASCADE" % (kind, others.get_value(i, 0) or b""))

    def run(self, statement: Statement, mode: str) -> Outcome:
        """Send one statement, and return the server's full response."""
        self.notices.clear()
        connection = self.connection
        if mode == "simple":
            connection.send_query(statement.sql.encode())
        else:
            values = [None if p is None else p.encode() for p in statement.params]
            form = pq.Format.BINARY if mode == "binary" else pq.Format.TEXT
            connection.send_query_params(statement.sql.encode(), values, result_format=form)
        answers: list[Answer] = []
        message = ""
        while (result := connection.get_result()) is not None:
            if result.status == pq.ExecStatus.COPY_IN:
                connection.put_copy_data(statement.data.encode())
                connection.put_copy_end()
            if result.status == pq.ExecStatus.FATAL_ERROR:
                message = _text(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY))
            answers.append(self._copied() if result.status == pq.ExecStatus.COPY_OUT else _answer(result))
        status = pq.TransactionStatus(connection.transaction_status).name
        notifications = []
        while (notification := connection.notifies()) is not None:
            notifications.append((_text(notification.relname), _text(notification.extra)))
        return Outcome(tuple(answers), tuple(self.notices), status, message, tuple(notifications))

    def _copied(self) -> Answer:
        rows: list[tuple[str | None, ...]] = []
        while True:
            size, data = self.connection.get_copy_data(0)
            if size <= 0:
                return Answer("COPY_OUT", rows=tuple(rows))
            rows.append((_text(bytes(data)),))


def _text(value: bytes | None) -> str:
    return (value or b"").decode("utf-8", "replace")


def _answer(result: pq.abc.PGresult) -> Answer:
    kind = pq.ExecStatus(result.status).name
    if result.status == pq.ExecStatus.FATAL_ERROR:
        fields = (pq.DiagnosticField.SQLSTATE, pq.DiagnosticField.STATEMENT_POSITION)
        code, position = (_text(result.error_field(field)) for field in fields)
        return Answer(kind, error=(code, position))
    columns = tuple(
        Column(_text(result.fname(i)), _type(result.ftype(i)), result.fmod(i), result.fsize(i))
        for i in range(result.nfields)
    )
    rows = tuple(tuple(_cell(result, row, i) for i in range(result.nfields)) for row in range(result.ntuples))
    return Answer(kind, _text(result.command_status), columns, rows)


def _type(oid: int) -> int:
    """Replace the oid of a user-defined type by a fixed one, because it differs between databases."""
    return oid if oid < FIRST_USER_OID else RECORD_OID


def _cell(result: pq.abc.PGresult, row: int, column: int) -> str | None:
    value = result.get_value(row, column)
    if value is None:
        return None
    if result.fformat(column) == pq.Format.TEXT:
        return _text(value)
    if result.ftype(column) == REGCLASS_OID and len(value) == 4 and int.from_bytes(value) >= FIRST_USER_OID:
        return "<OID>"  # It differs between servers, and from run to run.
    return value.hex()


def run_section(
    client: Client, statements: list[Statement], modes: tuple[str, ...]
) -> dict[tuple[int, str], Outcome]:
    """Run the statements once in each of the protocol modes, on a new connection to an empty database.

    Return the outcomes, keyed by line number and mode.
    """
    outcomes: dict[tuple[int, str], Outcome] = {}
    for mode in modes:
        if outcomes:
            client.reset()
        for statement in statements:
            if statement.fits(mode):
                outcomes[statement.line, mode] = client.run(statement, mode)
    return outcomes
