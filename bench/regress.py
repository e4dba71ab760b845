"""Sends the statements of PostgreSQL's regression tests to PostgreSQL and to one txndb node, and compares answers.

DIRECTORY is `src/test/regress` in the source of the chosen version of PostgreSQL. Each file runs on a
fresh copy of the common tables. Rows are compared as text, and their order counts only if the statement has ORDER BY.

A statement that only txndb refuses is rolled back on PostgreSQL, so that both keep the same data. In a transaction
block, one that either server alone refuses is rolled back on both, and the block continues. This cannot undo the use of
a sequence, or a statement that controls transactions or cannot run in one.
"""

from __future__ import annotations

import argparse
import json
import re
import select
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple, TextIO

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from bench.regress_scripts import RECONNECT, SETUP, Statement, read_statements, scheduled_files
from bench.support.postgres import POSTGRES_ISOLATION, temporary_postgres
from bench.support.transactions import execute
from txndb.exceptions.sqlstate import SqlState
from txndb.tools.localcluster import LocalCluster

DATABASE = "regression"
TIMEOUT_S = 10
LOGGED_ROWS_MAX = 10
COMMON_INDEXES = re.compile(r"CREATE INDEX \w+ ON (onek|tenk1|tenk2) USING btree")
"""Many files rely on these indexes of `create_index`, without which their joins take quadratic time."""
CONTROLS_TRANSACTION = re.compile(
    r"(begin|start|commit|end|rollback|abort|savepoint|release)\b|(prepare|set|reset)\s+transaction|copy\b.*\bfreeze",
    re.IGNORECASE,
)
"""These statements behave differently after an added BEGIN or SAVEPOINT."""
TRANSACTION_STATE_ERRORS = ("25", "2D")


class Outcome(StrEnum):
    SAME = "Both return the same rows, command tag and notices"
    SAME_ERROR = "Both fail with the same SQLSTATE"
    ABORTED = "Both skip the statement in a failed transaction"
    PLAN = "EXPLAIN shows a different plan"
    REFUSED = "Only txndb reports an error"
    OTHER_ERROR = "The SQLSTATEs differ"
    ACCEPTED = "Only PostgreSQL reports an error"
    OTHER_ROWS = "The rows or command tags differ"
    OTHER_NOTICES = "Only the notices differ"
    TIMEOUT = f"txndb takes more than {TIMEOUT_S} s"
    INTERNAL = "txndb reports an internal error, or closes the connection"


MATCHES = (Outcome.SAME, Outcome.SAME_ERROR, Outcome.ABORTED)


class Answer(NamedTuple):
    tag: str = ""
    rows: Sequence[str] = ()
    sqlstate: str = ""
    message: str = ""
    notices: Sequence[str] = ()


def decode(value: bytes | None) -> str:
    return "\\N" if value is None else value.decode(errors="backslashreplace")


class Session:
    """A connection that uses libpq directly, so that no setting can prevent it from reading a result."""

    def __init__(self, url: str) -> None:
        self._conninfo = url.encode()
        self._notices: list[str] = []
        self._connect()

    def _connect(self) -> None:
        self._connection = pq.PGconn.connect(self._conninfo)
        self._connection.notice_handler = self._record_notice

    def _record_notice(self, notice: pq.abc.PGresult) -> None:
        severity = decode(notice.error_field(pq.DiagnosticField.SEVERITY))
        self._notices.append(f"{severity}: {decode(notice.error_field(pq.DiagnosticField.MESSAGE_PRIMARY))}")

    @property
    def status(self) -> int:
        return self._connection.transaction_status

    def close(self) -> None:
        self._connection.finish()

    def reconnect(self) -> None:
        self.close()
        self._connect()

    def run(self, statement: Statement) -> Answer:
        self._notices = []
        try:
            self._connection.send_query(statement.text.encode(errors="surrogateescape"))
            return self._read_answer(statement)._replace(notices=self._notices)
        except psycopg.OperationalError as error:
            self.reconnect()
            return Answer(sqlstate=SqlState.INTERNAL_ERROR, message=str(error))

    def _wait_for_result(self) -> bool:
        deadline_s = time.monotonic() + TIMEOUT_S
        while self._connection.is_busy() and (remaining_s := deadline_s - time.monotonic()) > 0:
            select.select([self._connection.socket], [], [], remaining_s)
            self._connection.consume_input()
        return not self._connection.is_busy()

    def _next_result(self) -> pq.abc.PGresult | None:
        if not self._wait_for_result():
            self._connection.get_cancel().cancel()
            if not self._wait_for_result():
                raise psycopg.OperationalError("the server ignored a cancel request")
        return self._connection.get_result()

    def _read_answer(self, statement: Statement) -> Answer:
        answer = Answer()
        rows = []
        while (result := self._next_result()) is not None:
            if result.status == pq.ExecStatus.COPY_IN:
                self._connection.put_copy_data(statement.copy_data)
                self._connection.put_copy_end()
            elif result.status == pq.ExecStatus.COPY_OUT:
                while data := self._connection.get_copy_data(0)[1]:
                    rows.append(decode(bytes(data)))
            elif result.status == pq.ExecStatus.FATAL_ERROR:
                answer = Answer(
                    sqlstate=decode(result.error_field(pq.DiagnosticField.SQLSTATE)),
                    message=decode(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY)),
                )
            else:
                for row in range(result.ntuples):
                    rows.append(
                        "|".join(decode(result.get_value(row, column)) for column in range(result.nfields))
                    )
                if not re.search(r"order\s+by", statement.text, re.IGNORECASE):
                    rows.sort()
                answer = Answer(decode(result.command_status), rows)
        return answer


def run_and_undo(statement: Statement, session: Session) -> Answer:
    """Return the answer that a statement has outside a block, and roll the statement back if that is possible."""
    session.run(Statement("BEGIN"))
    answer = session.run(statement)
    if not answer.sqlstate:
        deferred = session.run(Statement("SET CONSTRAINTS ALL IMMEDIATE"))
        answer = (deferred if deferred.sqlstate else answer)._replace(
            notices=[*answer.notices, *deferred.notices]
        )
    session.run(Statement("ROLLBACK"))
    return session.run(statement) if answer.sqlstate.startswith(TRANSACTION_STATE_ERRORS) else answer


def run_in_savepoints(statement: Statement, theirs: Session, ours: Session) -> tuple[Answer, Answer]:
    for session in (theirs, ours):
        session.run(Statement("SAVEPOINT comparison"))
    expected = theirs.run(statement)
    actual = ours.run(statement)
    if not (expected.sqlstate and actual.sqlstate):
        for session in (theirs, ours):
            if expected.sqlstate or actual.sqlstate:
                session.run(Statement("ROLLBACK TO comparison"))
            session.run(Statement("RELEASE comparison"))
    return expected, actual


def run_on_both(statement: Statement, theirs: Session, ours: Session) -> tuple[Answer, Answer]:
    """Return the answers of PostgreSQL and of txndb."""
    if CONTROLS_TRANSACTION.match(statement.text):
        return theirs.run(statement), ours.run(statement)
    if theirs.status == ours.status == pq.TransactionStatus.INTRANS:
        return run_in_savepoints(statement, theirs, ours)
    actual = ours.run(statement)
    refused = actual.sqlstate not in ("", SqlState.NO_ACTIVE_SQL_TRANSACTION)
    if refused and theirs.status == pq.TransactionStatus.IDLE:
        return run_and_undo(statement, theirs), actual
    return theirs.run(statement), actual


def classify(expected: Answer, actual: Answer) -> Outcome:
    if (expected.tag, expected.rows, expected.sqlstate) == (actual.tag, actual.rows, actual.sqlstate):
        if expected.notices != actual.notices:
            return Outcome.OTHER_NOTICES
        if expected.sqlstate == SqlState.IN_FAILED_SQL_TRANSACTION:
            return Outcome.ABORTED
        return Outcome.SAME_ERROR if expected.sqlstate else Outcome.SAME
    if actual.sqlstate == SqlState.INTERNAL_ERROR:
        return Outcome.INTERNAL
    if actual.sqlstate == SqlState.QUERY_CANCELED:
        return Outcome.TIMEOUT
    if actual.sqlstate:
        return Outcome.OTHER_ERROR if expected.sqlstate else Outcome.REFUSED
    if expected.sqlstate:
        return Outcome.ACCEPTED
    return Outcome.PLAN if expected.tag == "EXPLAIN" else Outcome.OTHER_ROWS


def summarize(answer: Answer, other: Answer) -> str:
    """Describe an answer for the log, with only those rows that the other answer lacks."""
    if answer.sqlstate:
        return f"{answer.sqlstate}: {answer.message}"
    return f"{answer.tag} {list(Counter(answer.rows) - Counter(other.rows))[:LOGGED_ROWS_MAX]}"


def compare(
    name: str, statements: Iterable[Statement], *, postgres: str, txndb: str, log: TextIO
) -> Iterator[Outcome]:
    """Run the statements on the servers at both URLs, and log each difference as a line of JSON."""
    with (
        closing(Session(make_conninfo(postgres, dbname=DATABASE))) as theirs,
        closing(Session(make_conninfo(txndb, dbname=DATABASE))) as ours,
    ):
        for statement in statements:
            if statement == RECONNECT:
                theirs.reconnect()
                ours.reconnect()
                continue
            expected, actual = run_on_both(statement, theirs, ours)
            outcome = classify(expected, actual)
            if outcome not in MATCHES:
                entry = {
                    "file": name,
                    "outcome": outcome.name,
                    "statement": statement.text,
                    "postgresql": summarize(expected, actual),
                    "txndb": summarize(actual, expected),
                }
                if expected.notices != actual.notices:
                    entry |= {"postgresql notices": expected.notices, "txndb notices": actual.notices}
                print(json.dumps(entry), file=log, flush=True)
            yield outcome


def restore_common_tables(postgres: str) -> None:
    """Remove what a file has left on PostgreSQL, including its roles, which belong to no database."""
    with closing(Session(make_conninfo(postgres, dbname=DATABASE))) as session:
        for name in session.run(Statement("SELECT quote_ident(subname) FROM pg_subscription")).rows:
            session.run(Statement(f"DROP SUBSCRIPTION {name}"))
    execute(postgres, f"DROP DATABASE {DATABASE} (FORCE)", f"CREATE DATABASE {DATABASE} TEMPLATE common")
    with closing(Session(postgres)) as session:
        for name in session.run(Statement("SELECT oid::regrole FROM pg_roles WHERE oid >= 16384")).rows:
            session.run(Statement(f"DROP OWNED BY {name}; DROP ROLE {name}"))


def run_files(directory: Path, names: Sequence[str], log: TextIO, version: int) -> Counter[Outcome]:
    indexes = [
        index for index in read_statements(directory, "create_index") if COMMON_INDEXES.match(index.text)
    ]
    with (
        temporary_postgres(version) as postgres,
        tempfile.TemporaryDirectory(prefix="txndb-regress-") as home,
    ):
        # The setup's own SET would be undone, because txndb creates its tablespace without this setting.
        execute(postgres, "ALTER ROLE CURRENT_USER SET allow_in_place_tablespaces = on")
        template = Path(home, "template")
        copy = Path(home, "copy")
        with LocalCluster(template, 1, POSTGRES_ISOLATION) as cluster:
            for url in (postgres, cluster.nodes[0].url):
                execute(url, f"CREATE DATABASE {DATABASE}")
            setup = [*read_statements(directory, SETUP), *indexes]
            totals = Counter(compare(SETUP, setup, postgres=postgres, txndb=cluster.nodes[0].url, log=log))
        execute(postgres, f"CREATE DATABASE common TEMPLATE {DATABASE}")
        for name in names:
            restore_common_tables(postgres)
            shutil.copytree(template, copy)
            statements = [
                statement for statement in read_statements(directory, name) if statement not in indexes
            ]
            with LocalCluster(copy, 1, POSTGRES_ISOLATION) as cluster:
                counts = Counter(
                    compare(name, statements, postgres=postgres, txndb=cluster.nodes[0].url, log=log)
                )
                cluster.nodes[0].kill()
            shutil.rmtree(copy)
            matches = sum(counts[outcome] for outcome in MATCHES)
            print(f"{name}: {matches} of {counts.total()} match", file=sys.stderr, flush=True)
            totals += counts
    return totals


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, metavar="DIRECTORY")
    parser.add_argument("files", nargs="*", help="names such as `join`; by default all")
    parser.add_argument("--log", type=Path, required=True, help="the file that receives the differences")
    parser.add_argument(
        "--postgres", type=int, choices=(15, 18), default=18, help="the version of PostgreSQL"
    )
    parser.add_argument("--every", type=int, default=1, metavar="N", help="run only every Nth file")
    options = parser.parse_args()
    if not (options.directory / "parallel_schedule").is_file():
        parser.error(f"{options.directory} is not PostgreSQL's directory src/test/regress")
    scheduled = scheduled_files(options.directory)
    if unknown := set(options.files) - set(scheduled):
        parser.error(f"the file {min(unknown)} does not exist")
    if options.every < 1:
        parser.error("--every must be at least 1")
    names = (options.files or scheduled)[:: options.every]
    with options.log.open("w", encoding="utf-8") as log:
        totals = run_files(options.directory, names, log, options.postgres)
    print(f"{len(names) + 1} files, including the setup, have {totals.total():,} statements.\n")
    print("| Outcome | Statements | Share |\n|---|---|---|")
    for outcome in Outcome:
        print(f"| {outcome} | {totals[outcome]:,} | {100 * totals[outcome] / totals.total():.1f} % |")


if __name__ == "__main__":
    main()
