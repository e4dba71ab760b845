"""Sends the statements of PostgreSQL's regression tests to PostgreSQL and to one txndb node, and compares answers.

DIRECTORY is `src/test/regress` in the source of the chosen version, as which the node then behaves. Each file runs on a
fresh copy of the common tables. Rows are compared as text, and their order counts only if the statement has ORDER BY.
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
from regress_scripts import RECONNECT, SETUP, Statement, read_statements, scheduled_files
from support.postgres import behaving_as, temporary_postgres
from support.transactions import execute

from txndb.errors.sqlstate import SqlState
from txndb.tools.localcluster import LocalCluster

DATABASE = "regression"
TIMEOUT_S = 10
LOGGED_ROWS_MAX = 10
COMMON_INDEXES = re.compile(r"CREATE INDEX \w+ ON (onek|tenk1|tenk2) USING btree")
"""Many files rely on these indexes of `create_index`, without which their joins take quadratic time."""


class Outcome(StrEnum):
    SAME = "Both return the same rows and command tag"
    SAME_ERROR = "Both fail with the same SQLSTATE"
    PLAN = "EXPLAIN shows a different plan"
    REFUSED = "Only txndb reports an error"
    OTHER_ERROR = "The SQLSTATEs differ"
    ACCEPTED = "Only PostgreSQL reports an error"
    OTHER_ROWS = "The rows or command tags differ"
    TIMEOUT = f"txndb takes more than {TIMEOUT_S} s"
    INTERNAL = "txndb reports an internal error, or closes the connection"


class Answer(NamedTuple):
    tag: str = ""
    rows: Sequence[str] = ()
    sqlstate: str = ""
    message: str = ""


def decode(value: bytes | None) -> str:
    return "\\N" if value is None else value.decode(errors="backslashreplace")


class Session:
    """A connection that uses libpq directly, so that no setting can prevent it from reading a result."""

    def __init__(self, url: str) -> None:
        self._conninfo = make_conninfo(url, dbname=DATABASE).encode()
        self._connection = pq.PGconn.connect(self._conninfo)

    def close(self) -> None:
        self._connection.finish()

    def reconnect(self) -> None:
        self.close()
        self._connection = pq.PGconn.connect(self._conninfo)

    def run(self, statement: Statement) -> Answer:
        try:
            self._connection.send_query(statement.text.encode())
            return self._read_answer(statement)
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


def classify(expected: Answer, actual: Answer) -> Outcome:
    if expected._replace(message="") == actual._replace(message=""):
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
    with closing(Session(postgres)) as theirs, closing(Session(txndb)) as ours:
        for statement in statements:
            if statement == RECONNECT:
                theirs.reconnect()
                ours.reconnect()
                continue
            expected = theirs.run(statement)
            actual = ours.run(statement)
            outcome = classify(expected, actual)
            if outcome not in (Outcome.SAME, Outcome.SAME_ERROR):
                entry = {
                    "file": name,
                    "outcome": outcome.name,
                    "statement": statement.text,
                    "postgresql": summarize(expected, actual),
                    "txndb": summarize(actual, expected),
                }
                print(json.dumps(entry), file=log, flush=True)
            yield outcome


def run_files(directory: Path, names: Sequence[str], log: TextIO, version: int) -> Counter[Outcome]:
    indexes = [
        index for index in read_statements(directory, "create_index") if COMMON_INDEXES.match(index.text)
    ]
    with (
        temporary_postgres(version) as postgres,
        tempfile.TemporaryDirectory(prefix="txndb-regress-") as home,
    ):
        template = Path(home, "template")
        copy = Path(home, "copy")
        with LocalCluster(template, 1, behaving_as(version)) as cluster:
            for url in (postgres, cluster.nodes[0].url):
                execute(url, f"CREATE DATABASE {DATABASE}")
            setup = [*read_statements(directory, SETUP), *indexes]
            totals = Counter(compare(SETUP, setup, postgres=postgres, txndb=cluster.nodes[0].url, log=log))
        execute(postgres, f"CREATE DATABASE common TEMPLATE {DATABASE}")
        for name in names:
            execute(
                postgres, f"DROP DATABASE {DATABASE} (FORCE)", f"CREATE DATABASE {DATABASE} TEMPLATE common"
            )
            shutil.copytree(template, copy)
            statements = [
                statement for statement in read_statements(directory, name) if statement not in indexes
            ]
            with LocalCluster(copy, 1, behaving_as(version)) as cluster:
                counts = Counter(
                    compare(name, statements, postgres=postgres, txndb=cluster.nodes[0].url, log=log)
                )
                cluster.nodes[0].kill()
            shutil.rmtree(copy)
            matches = counts[Outcome.SAME] + counts[Outcome.SAME_ERROR]
            print(f"{name}: {matches} of {counts.total()} match", file=sys.stderr, flush=True)
            totals += counts
    return totals


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, metavar="DIRECTORY")
    parser.add_argument("files", nargs="*", help="names such as `join`; by default all")
    parser.add_argument("--log", type=Path, required=True, help="the file that receives the differences")
    parser.add_argument(
        "--postgres", type=int, choices=(15, 18), default=15, help="the version of PostgreSQL"
    )
    parser.add_argument("--every", type=int, default=1, metavar="N", help="run only every Nth file")
    options = parser.parse_args()
    if not (options.directory / "parallel_schedule").is_file():
        parser.error(f"{options.directory} is not PostgreSQL's directory src/test/regress")
    scheduled = scheduled_files(options.directory)
    if unknown := set(options.files) - set(scheduled):
        parser.error(f"the file {min(unknown)} does not exist or is left out")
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
