"""Sends a statement to PostgreSQL and to txndb, and compares rows, column types, command tags and SQLSTATEs."""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import psycopg

from tests.fuzz.differential.homes import PROGRAM, Homes
from tests.fuzz.differential.tree import POSTGRES, TXNDB, Node, Statement, sql
from tests.fuzz.differential.values import FAMILIES
from tests.support.fuzz.inspection import INSPECT, can_inspect
from tests.support.postgres.server import postgres_program
from tests.support.sql import wire
from tests.support.waiting import wait_until
from txndb.tools.localcluster import LocalCluster

SAME: Final = "same"
FAILED: Final = "failed on both"
EXCLUDED: Final = "excluded"
ALONE: Final = "ran on one server"
RUNTIME_ERRORS: Final = ("0A", "21", "22", "23", "27", "44")
"""The SQLSTATE classes of errors that depend on the data, such as a constraint violation or an overflow.

The servers may disagree within these classes, because SQL does not specify which row or constraint fails first.
"""
DEFINITION_ERRORS: Final = (*RUNTIME_ERRORS, "2B", "42", "55")
NOT_IN_BLOCK: Final = "25001"
"""The SQLSTATE for a statement that cannot run in a transaction block, such as CREATE INDEX CONCURRENTLY."""
MALFORMED_TIME: Final = {"22007", "22008", "22009", "22023"}
"""The SQLSTATEs for an invalid date or time. They count as equal, because one value often has several faults."""

# The known differences that are excluded from the comparison, as listed in docs/reference/differences.md. Each
# pattern is matched against the statement's first word, followed by the SQLSTATE and message of the error.
FAILING_CONSTANT: Final = "PostgreSQL computes a failing constant that perhaps no row needs"
STABLE_IN_POSTGRES: Final = "PostgreSQL marks a function STABLE that is immutable in txndb"
REWRITTEN_ROW: Final = (
    "PostgreSQL checks the unchanged keys of a row that is written again, in the midst of a cascade"
)
REWRITTEN: Final = "01T"
"""With a table's name, the SQLSTATE of a notice that a trigger sends if the transaction writes a row of it again."""
_DEFERRABLE_ARBITER: Final = {
    "a deferrable arbiter is rejected at another time": r"INSERT 55000 ON CONFLICT does not"
}
BY_POSTGRES: Final = {
    **_DEFERRABLE_ARBITER,
    "PostgreSQL cannot alter what something else uses": r"ALTER (0A000|55006|2BP01 cannot drop index) ",
    "PostgreSQL tells a domain from its base type": r"\w+ 42(883|804|846) .*\b(positive|amount|word)\b",
    "PostgreSQL has no hash or BRIN index for the type": r'\w+ 42704 .* access method "(brin|hash)"',
    "PostgreSQL has an internal error": r"\w+ (XX000|42(883|804) (?=.*anyarray).*pg_catalog)",
    "PostgreSQL takes a row constructor for a list even if it is cast": r"\w+ 42601 subquery has too few",
}
BY_TXNDB: Final = {
    "txndb has a deferred check pending after an assignment that changed nothing": r"\w+ 55006 .* pending trigger",
    "txndb refuses it": r"\w+ 0A000 ",
    "PostgreSQL does not validate a composite key with a NULL field": r"ALTER 23503 .*\)=\(.*\((,|[^()]*,\))",
    **_DEFERRABLE_ARBITER,
}
_DOMAINS: Final = re.compile(r"\b(positive|amount|word)\b")
_UNSHARDED: Final = """
    SELECT indexrelid::regclass, 2 + ascii(md5(relname)) % 4 FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE relnamespace = 'drawn'::regnamespace AND relkind = 'i' AND relam = 403 AND NOT indisexclusion
        AND coalesce(reloptions::text, '') NOT LIKE '%bucket_count%'"""
_UNMOVED: Final = """
    SELECT oid::regclass, CASE WHEN ascii(md5(relname)) % 3 = 0 THEN 'txndb_reference' ELSE 'drawn' END FROM pg_class
    WHERE relnamespace = 'drawn'::regnamespace AND relkind = 'r' AND reltablespace = 0"""
_PRIMARY_KEYS: Final = """
    SELECT indrelid::regclass, relname FROM pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE relnamespace = 'drawn'::regnamespace AND relkind = 'i' AND indisprimary"""
_DATA_EXCEPTION: Final = r"(?:22|0A000 cannot convert)"
# With these support functions, PostgreSQL's planner says true or false to whether a constant range contains NULL.
_KEEP_RANGE_TESTS_STRICT: Final = """
    UPDATE pg_proc SET prosupport = 0 WHERE proname IN ('range_contains_elem', 'elem_contained_by_range')"""
_STORED_EXPRESSIONS: Final = """
    SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = '{table}'::regclass
    UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = '{table}'::regclass"""
_VIOLATION_IN_ACTION: Final = re.compile(r'23.* CONTEXT: .*"UPDATE (ONLY )?"drawn"')
EXTENSIONS: Final = ("citext", "pg_trgm", "btree_gin", "btree_gist")
RELOAD: Final = Statement(sql("-- pg_dump and psql dump and restore the schema"), only_on=TXNDB)
INSPECTION: Final = Statement(sql(INSPECT), reads_only=True, only_on=TXNDB)
TINY_SHARES: Final = ("--limit=statement_memory_bytes=600", "--limit=write_buffer_bytes=600")
_TRANSACTION_CONTROL: Final = ("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT")


@dataclass(frozen=True, slots=True)
class Reply:
    """A server's reply to a statement. A lost connection has the SQLSTATE 08006."""

    error: str = ""
    message: str = ""
    tag: str = ""
    types: tuple[int, ...] = ()
    rows: tuple[tuple[str | None, ...], ...] = ()
    notices: tuple[str, ...] = field(default=(), compare=False)
    """The sorted SQLSTATEs of the notices that the statement sent."""
    names: tuple[str, ...] = field(default=(), compare=False)

    def __str__(self) -> str:
        if self.error:
            return f"{self.error} {self.message}"
        return f"{self.tag} {self.types} {list(self.rows)} {' '.join(self.notices)}".rstrip()


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of comparing PostgreSQL's reply to a statement (`expected`) with txndb's (`actual`).

    `kind` is SAME, FAILED (both servers raised an equivalent error), EXCLUDED (a known difference applies), ALONE, or a
    description of the difference.
    """

    kind: str
    expected: Reply
    actual: Reply
    reason: str = ""
    """The reason why the statement is excluded from the comparison."""

    @property
    def differs(self) -> bool:
        return self.kind not in (SAME, FAILED, EXCLUDED, ALONE)


def exclusion(patterns: dict[str, str], text: str, reply: Reply) -> str:
    """Return the name of the known difference in `patterns` that the error `reply` to the SQL `text` matches.

    Such a statement is not compared between the servers. Return "" if no pattern matches or the reply is not an error.
    """
    line = f"{text.lstrip('(').split()[0]} {reply}"
    return next(
        (reason for reason, pattern in patterns.items() if reply.error and re.match(pattern, line)), ""
    )


def _is_stable_only_in_postgres(node: Node) -> bool:
    if node.text in ("{}::text", "{}::numeric"):
        family = FAMILIES.get(node.parts[0].kind)
        return family is not None and bool(family.element or family.types == ("money",))
    return node.text.startswith(("convert_to(", "date_trunc({}, {}, {})"))


def compare(statement: Statement, expected: Reply, actual: Reply) -> Verdict:
    return Verdict(_kind(statement, expected, actual), expected, actual)


def _kind(statement: Statement, expected: Reply, actual: Reply) -> str:
    if expected.error or actual.error:
        open_classes = (
            DEFINITION_ERRORS if statement.defines else () if statement.one_error else RUNTIME_ERRORS
        )
        codes = {expected.error, actual.error}
        if len(codes) == 1 or codes <= MALFORMED_TIME or {code[:2] for code in codes} <= set(open_classes):
            return FAILED
        return f"{actual.error or 'success'} instead of {expected.error or 'success'}"
    # A type that is not built in has another OID on each server.
    if any(a != b and a != wire.RECORD_OID for a, b in zip_longest(expected.types, actual.types)):
        return "other column types"
    arrange = tuple if statement.ordered else Counter
    if arrange(expected.rows) != arrange(actual.rows):
        return "other rows"
    if statement.has_notices and expected.notices != actual.notices:
        return "other notices"
    if statement.named and expected.names != actual.names:
        return f"the columns {actual.names} instead of {expected.names}"
    return SAME if expected.tag == actual.tag else "another command tag"


class Session:
    """A connection to either PostgreSQL or txndb."""

    def __init__(self, url: str) -> None:
        self.client = wire.Client(url)

    @property
    def in_block(self) -> bool:
        return self.client.connection.transaction_status != psycopg.pq.TransactionStatus.IDLE

    @property
    def is_aborted(self) -> bool:
        return self.client.connection.transaction_status == psycopg.pq.TransactionStatus.INERROR

    def send(self, text: str, params: tuple[str | None, ...] = ()) -> Reply:
        try:
            outcome = self.client.run(
                wire.Statement(0, text, params, "", ""), "extended" if params else "simple"
            )
        except psycopg.OperationalError as error:
            return Reply("08006", str(error))
        notices = tuple(sorted(code for _, code in outcome.notices))
        for answer in outcome.answers:
            if answer.kind == "FATAL_ERROR":
                context = re.findall("(?:DETAIL|CONTEXT): .*", self.client.connection.get_error_message())
                return Reply(
                    answer.error[0] or "08006",
                    " ".join([outcome.message, *context]),
                    notices=notices,
                )
        last = outcome.answers[-1]
        return Reply(
            tag=last.tag,
            types=tuple(column.type_oid for column in last.columns),
            rows=last.rows,
            notices=notices,
            names=tuple(column.name for column in last.columns),
        )

    def query(self, text: str) -> Sequence[Sequence[str | None]]:
        """Return the rows of a statement that must succeed."""
        reply = self.send(text)
        assert not reply.error, f"{text}: {reply}"
        return reply.rows

    def begin(self) -> tuple[str, str]:
        """Begin a transaction or savepoint. Return the statements that commit it and that roll it back."""
        if self.in_block:
            self.send("SAVEPOINT step")
            return "RELEASE step", "ROLLBACK TO step"
        self.send("BEGIN")
        return "COMMIT", "ROLLBACK"

    @contextmanager
    def steered(self, settings: tuple[tuple[str, str], ...]) -> Iterator[None]:
        if settings:
            self.query("; ".join(f"SET {name} = '{value}'" for name, value in settings))
        yield
        if settings:
            self.send("; ".join(f"RESET {name}" for name, _ in settings))

    def attempt(self, text: str, params: tuple[str | None, ...]) -> Reply:
        """Send a statement. Inside a transaction, use a savepoint so that an error does not abort the transaction."""
        if not self.in_block:
            return self.send(text, params)
        keep, undo = self.begin()
        reply = self.send(text, params)
        self.send(undo if reply.error else keep)
        return reply


def _send_in_new_session(url: str, text: str) -> Reply:
    session = Session(url)
    with closing(session.client):
        session.query(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET search_path = drawn; SET lock_timeout = '20s'"
        )
        reply = session.send(text)
        session.query("ROLLBACK")
        return reply


class Servers:
    """A pair of test databases, one on PostgreSQL and one on txndb, that receive the same statements."""

    def __init__(self, postgres_url: str, txndb_url: str) -> None:
        self._urls = (postgres_url, txndb_url)
        self.postgres, self.txndb = map(Session, self._urls)
        self.postgres.query(_KEEP_RANGE_TESTS_STRICT)
        self.sharded = False
        """Whether to convert each new index on txndb to a hash-sharded index, right after the DDL that creates it."""
        self.colocated = False
        """Whether to move each new table on txndb into a group, or else to make it a reference table."""
        self.homes: Homes | None = None
        """What gives txndb's rows random homes, if they are to have any."""

    def close(self) -> None:
        for session in (self.postgres, self.txndb):
            session.client.connection.finish()

    def reset(self) -> None:
        """Open a new txndb session, and recreate an empty schema on both servers."""
        self.txndb.client.connection.finish()
        self.txndb = Session(self._urls[1])
        self.postgres.send("ROLLBACK; RESET ROLE; RESET ALL; DISCARD TEMP")
        for session in (self.postgres, self.txndb):
            session.query("DROP SCHEMA IF EXISTS drawn CASCADE; CREATE SCHEMA drawn")
            session.query(
                "SET search_path = drawn, public; SET timezone = 'UTC'; SET statement_timeout = '20s'"
            )
        self.postgres.query("SET jit = off; SET lc_monetary = 'C'")

    def reconnect_to_postgres(self) -> None:
        """Wait until PostgreSQL has recovered from a crash, and begin again with empty schemas."""
        self.postgres.client.connection.finish()
        wait_until(lambda: psycopg.pq.PGconn.ping(self._urls[0].encode()) == psycopg.pq.Ping.OK)
        self.postgres = Session(self._urls[0])
        self.reset()

    def run(self, statement: Statement) -> Verdict:
        """Run a statement on PostgreSQL and txndb, and compare the replies.

        A statement that is excluded from the comparison leaves both databases unchanged.
        """
        text = statement.written()[0]
        if self.homes is None or text.startswith(_TRANSACTION_CONTROL):
            return self._run(statement)
        self.homes.before(self.txndb, text)
        verdict = self._run(statement)
        if verdict.differs or self.txndb.is_aborted:
            return verdict
        if statement == INSPECTION:
            self.homes.count_rows_away(self.txndb)
        if failure := self.homes.after(self.txndb, text):
            return Verdict(f"{failure.error} in the following change of homes", Reply(), failure)
        return verdict

    def _run(self, statement: Statement) -> Verdict:
        text, params = statement.written()
        if statement == RELOAD:
            return self._reload()
        if statement == INSPECTION:
            return self._inspect()
        if statement.only_on:
            return self._run_alone(statement)
        if statement.in_other_session:
            return compare(statement, *(_send_in_new_session(url, text) for url in self._urls))
        if text.startswith(_TRANSACTION_CONTROL):
            expected = self.postgres.send(text)
            if reason := exclusion(BY_POSTGRES, text, expected) or self._recheck_of_invalid_key(expected):
                return Verdict(EXCLUDED, expected, self.txndb.send("ROLLBACK"), reason)
            return compare(statement, expected, self.txndb.send(text))
        if statement.lazy and self._fails_when_planned(text, params):
            return Verdict(EXCLUDED, Reply(), Reply(), FAILING_CONSTANT)
        # PostgreSQL goes first, and commits only when it is known that txndb has not refused the statement.
        keep, undo = self.postgres.begin()
        expected, actual = self._send_to_postgres(statement, keep), Reply()
        if expected.error == NOT_IN_BLOCK and keep == "COMMIT":
            self.postgres.query(undo)
            return compare(statement, self.postgres.send(text, params), self.txndb.send(text, params))
        reason = exclusion(BY_POSTGRES, text, expected)
        if expected.error == "42P17" and any(map(_is_stable_only_in_postgres, statement.node.descendants())):
            reason = STABLE_IN_POSTGRES
        if child := re.match(rf'{_DATA_EXCEPTION}.* CONTEXT: .*"UPDATE (?:ONLY )?(\S+) SET', str(expected)):
            self.postgres.query(undo)
            self.postgres.begin()
            reason = FAILING_CONSTANT if self._fails_without_rows_in(child[1], text, params) else ""
        reason = reason or self._artifact(statement, expected, undo)
        if not reason:
            with self.txndb.steered(statement.steering):
                actual = self.txndb.attempt(text, params)
            reason = exclusion(BY_TXNDB, text, actual) if actual.error != expected.error else ""
            if not actual.error and _VIOLATION_IN_ACTION.match(str(expected)):
                self.postgres.query(undo)
                self.postgres.begin()
                expected = self._send_in_key_order(statement, keep)
        if self.sharded and text.startswith(("CREATE", "ALTER")):
            for name, buckets in self.txndb.query(_UNSHARDED):
                reply = self.txndb.attempt(f"ALTER INDEX {name} SET (bucket_count = {buckets})", ())
                assert reply.error in ("", "55006"), reply
        if self.colocated and text.startswith(("CREATE", "ALTER")):
            self._move_new_tables()
        self.postgres.query(undo if reason or expected.error else keep)
        if expected.error and actual.tag == "SELECT 0" and self._fails_when_planned(text, params):
            reason = FAILING_CONSTANT
        return Verdict(EXCLUDED, expected, actual, reason) if reason else compare(statement, expected, actual)

    def _fails_when_planned(self, text: str, params: tuple[str | None, ...]) -> bool:
        """Return whether a constant of the statement makes PostgreSQL fail before it reads a row."""
        planned = self.postgres.attempt(f"EXPLAIN {text}", params)
        return bool(re.match(f"{_DATA_EXCEPTION}|23", str(planned)))

    def _send_to_postgres(self, statement: Statement, keep: str) -> Reply:
        """Run a statement, and its deferred checks too if the command `keep` would commit it."""
        text, params = statement.written()
        reply = self.postgres.send(statement.on_postgres or text, params)
        if keep == "COMMIT" and not reply.error and not statement.reads_only:
            deferred = self.postgres.send("SET CONSTRAINTS ALL IMMEDIATE")
            return deferred if deferred.error else reply
        return reply

    def _send_in_key_order(self, statement: Statement, keep: str) -> Reply:
        """Run a statement on PostgreSQL after sorting its tables as txndb's are.

        SQL leaves the order of rows open, which decides whether a cascade deletes a row before SET NULL fails on it.
        """
        for table, index in self.postgres.query(_PRIMARY_KEYS):
            self.postgres.attempt(f"CLUSTER {table} USING {index}", ())
        return self._send_to_postgres(statement, keep)

    def _reload(self) -> Verdict:
        """Replace txndb's schema by what pg_dump and psql make of it."""
        script = "SET client_min_messages = error; DROP SCHEMA drawn CASCADE;\n"
        for program, *options in (("pg_dump", "--schema=drawn"), ("psql", "-Xq", "--set=ON_ERROR_STOP=1")):
            command = [postgres_program(program), "-d", self._urls[1], *options]
            done = subprocess.run(command, input=script, capture_output=True, text=True)
            if done.returncode:
                return Verdict(f"{program} failed", Reply(), Reply("failed", done.stderr))
            script += done.stdout
        return Verdict(ALONE, Reply(), Reply())

    def _inspect(self) -> Verdict:
        ((version,),) = self.txndb.query("SELECT version()")
        reply = self.txndb.attempt(INSPECT, ()) if can_inspect(version) else Reply()
        return Verdict("INSPECT found a problem" if reply.error or reply.rows else ALONE, Reply(), reply)

    def create_group(self) -> None:
        """Give txndb the tablespace `drawn`, unless it has it."""
        reply = self.txndb.attempt("CREATE TABLESPACE drawn WITH (bucket_count = 3)", ())
        assert reply.error in ("", "42710"), reply

    def _move_new_tables(self) -> None:
        self.create_group()
        for name, tablespace in self.txndb.query(_UNMOVED):
            reply = self.txndb.attempt(f"ALTER TABLE {name} SET TABLESPACE {tablespace}", ())
            assert reply.error in ("", "55006", "0A000"), reply

    def _run_alone(self, statement: Statement) -> Verdict:
        session = self.postgres if statement.only_on == POSTGRES else self.txndb
        with session.steered(statement.steering):
            reply = session.attempt(*statement.written())
        is_allowed = not reply.error or reply.error.startswith(RUNTIME_ERRORS)
        return Verdict(ALONE if is_allowed else f"{reply.error} on {statement.only_on} alone", Reply(), reply)

    def _artifact(self, statement: Statement, expected: Reply, undo: str) -> str:
        """Return why a statement should not be compared, if it failed on PostgreSQL only because of a known quirk.

        Return "" otherwise. `expected` is PostgreSQL's reply, and `undo` is the SQL that rolls the statement back
        there.
        """
        text = statement.written()[0]
        if expected.error == "2BP01" and re.match(r"ALTER TABLE .* ALTER COLUMN \S+ TYPE ", text):
            return "PostgreSQL drops an index to change the type of a column"
        if expected.error.startswith("42") and (
            retyped := re.match(r"ALTER TABLE (\S+) .*ALTER COLUMN (\S+) TYPE ", text)
        ):
            self.postgres.query(undo)
            self.postgres.begin()
            if self._has_cast_only_on_txndb(*retyped.groups()):
                return "PostgreSQL forgets a stored cast of a column to its own type"
        if indexed := re.match(r'55006 cannot CREATE INDEX "(\w+)"', str(expected)):
            self.postgres.query(undo)
            self.postgres.begin()
            if self.postgres.query(
                "SELECT FROM pg_constraint JOIN pg_class c ON c.oid = confrelid "
                f"WHERE relname = '{indexed[1]}' AND relispartition"
            ):
                return "PostgreSQL cannot index a referenced partition while a deferred check is pending"
        table = re.match(r'23503 insert or update on table "(\w\w)', str(expected))
        if table and REWRITTEN + table[1].upper() in expected.notices:
            return REWRITTEN_ROW
        if statement.reads_only and "value for domain" in expected.message and not _DOMAINS.search(text):
            return "PostgreSQL gives an array literal the domain of the column that it is compared with"
        if text.startswith(("UPDATE", "MERGE")) and expected.error == "23503" and undo != "ROLLBACK":
            self.postgres.query(undo)
            self.postgres.begin()
            return self._recheck_of_invalid_key(expected)
        return ""

    def _has_cast_only_on_txndb(self, table: str, column: str) -> bool:
        """Return whether the table's indexes and checks cast a column on txndb, but not on PostgreSQL."""
        query = _STORED_EXPRESSIONS.format(table=table)
        theirs, ours = (
            str(session.attempt(query, ()).rows).count(f"({column})::")
            for session in (self.postgres, self.txndb)
        )
        return ours > theirs

    def _recheck_of_invalid_key(self, expected: Reply) -> str:
        """Return a reason for exclusion if an error of PostgreSQL, which has been undone, is about a NOT VALID key."""
        key = re.match(r'23503 insert or .*? constraint "(\w+)"', str(expected))
        if key and self.postgres.query(
            f"SELECT FROM pg_constraint WHERE conname = '{key[1]}' AND NOT convalidated"
        ):
            return "PostgreSQL checks an unchanged NOT VALID key of a row that the transaction has written"
        return ""

    def _fails_without_rows_in(self, table: str, text: str, params: tuple[str | None, ...]) -> bool:
        """Delete all rows of `table` on PostgreSQL, rerun the statement, and return whether it raises a data exception.

        The caller uses this after a foreign key action, such as ON UPDATE CASCADE, failed while updating `table`. If
        the error (SQLSTATE class 22) persists without rows, PostgreSQL raised it while evaluating a constant that no
        row needed.
        """
        self.postgres.query(f"SET session_replication_role = replica; DELETE FROM {table}")
        self.postgres.query("RESET session_replication_role")
        return bool(re.match(_DATA_EXCEPTION, str(self.postgres.send(text, params))))


@contextmanager
def _database(url: str) -> Iterator[str]:
    """Create a database for this process, and yield its URL."""
    name = f"differential_{os.getpid()}"
    own = urlsplit(url)._replace(path=f"/{name}").geturl()
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE IF EXISTS {name}")  # It is left over if PostgreSQL has crashed.
        connection.execute(f"CREATE DATABASE {name}")
        try:
            with psycopg.connect(own, autocommit=True) as inside:
                for extension in EXTENSIONS:
                    inside.execute(f"CREATE EXTENSION {extension}")
            yield own
        finally:
            with suppress(psycopg.OperationalError):
                connection.execute(f"DROP DATABASE {name}")


@contextmanager
def connect(postgres_url: str, txndb_url: str) -> Iterator[Servers]:
    """Yield connections to PostgreSQL and txndb, each in a new database that is dropped afterwards."""
    with ExitStack() as stack:
        servers = Servers(*(stack.enter_context(_database(url)) for url in (postgres_url, txndb_url)))
        stack.callback(servers.close)
        yield servers


def servers_by_seed(
    postgres_url: str, seeds: Sequence[int], txndb_url: str | None = None, *, has_regions: bool = False
) -> Generator[tuple[int, Servers], None, None]:
    """Yield each seed with its servers. Without `txndb_url`, odd seeds get a node that spills to disk very early."""
    for parity, options in enumerate(((), TINY_SHARES)):
        if chosen := [seed for seed in seeds if seed % 2 == parity]:
            with ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                cluster = LocalCluster(directory, 0, options=options)
                cluster.define_node(program=PROGRAM if has_regions else ())
                url = txndb_url or stack.enter_context(cluster).nodes[0].url
                servers = stack.enter_context(connect(postgres_url, url))
                for seed in chosen:
                    yield seed, servers
