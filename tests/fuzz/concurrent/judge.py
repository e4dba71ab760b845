"""Decides whether txndb's replies to concurrent sessions are correct.

A seed fails if a statement gets XX000, a session never finishes, or a constraint is violated at the end. Otherwise,
PostgreSQL has to give the same rows, command tags, errors and final state in one of these replays:

- At SERIALIZABLE, the transactions run one after another, in some order that respects real time.
- At READ COMMITTED, the statements run in the same interleaving. Where PostgreSQL waits for a lock, txndb must have
  waited too. The same holds at REPEATABLE READ, beside which a session at another level is replayed at READ COMMITTED.
- A statement that waited, and may have started again, is sent at some later moment before it ended in txndb. If no
  order fits, one UPDATE or DELETE in a block first locks the rows that match its condition, because a restart keeps its
  row locks.
- A migration runs as a whole at its commit. A foreign key may be created earlier if another transaction outlasts that
  commit. The first plain queries of a READ COMMITTED block beside it may run outside of that block (rule Y7).
- A change of the primary key may be sent as late as its commit if children refer to another key, because only
  PostgreSQL makes those children wait.
- SKIP LOCKED beside an open transaction is restricted to the keys that it returned, so skipping too many rows goes
  unnoticed.
- If only PostgreSQL waits before a constraint violation, or before DO NOTHING skips a duplicate, it has to give that
  reply both if the open transactions commit and if they roll back.

A search gives up after 400 replays. The seed then counts as unjudged, and is shrunk and reported like a failure.

A transaction that loses a conflict is left out of the replay, as is one that rolls back beside a migration. The error
needs a cause, which `conflicts.py` looks for.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from tests.fuzz.concurrent.conflicts import cause_of_conflict, rivals
from tests.fuzz.concurrent.oracle import Oracle
from tests.fuzz.concurrent.orders import TooManyOrdersError, Unit, replay, search
from tests.fuzz.concurrent.script import (
    CONFLICTS,
    CONTROL,
    READ_COMMITTED,
    REPLY_DELAY_US,
    SERIALIZABLE,
    Event,
    History,
    Reply,
    Script,
    is_committed,
    is_migration,
)

SERIAL: Final = "equal to a serial order"
SAME: Final = "equal for the same interleaving"
RESTARTED: Final = "equal with waiting statements sent later"
MIGRATED: Final = "equal with the migration at its commit"
SKIPPED: Final = "equal given the rows that SKIP LOCKED chose"
KEPT_LOCKS: Final = "equal with the row locks that a restart keeps"
UNJUDGED: Final = "unjudged, because there are too many orders"
FAILED: Final = "failed"
NO_ORDER: Final = "No order was found that gives these results"
_SIMPLE_WRITE: Final = re.compile(
    r"(?:UPDATE items SET v = .* \+ \d+|DELETE FROM items) WHERE (.*) RETURNING k, v"
)


@dataclass(frozen=True)
class Verdict:
    kind: str
    failure: str = ""
    """Empty if the run passed. Otherwise the kind of failure, usually followed by a colon and the details."""
    conflicts: tuple[str, ...] = ()
    """The reason for each transaction that was not compared with PostgreSQL, such as a justified deadlock error."""


def judge(oracle: Oracle, script: Script, history: History) -> Verdict:
    if history.failure:
        return Verdict(FAILED, history.failure)
    compared = []
    causes = []
    for transaction in history.transactions():
        reply = transaction[-1].reply
        if reply.sqlstate in CONFLICTS:
            cause = cause_of_conflict(oracle, script, history, transaction)
            if cause is None:
                return Verdict(FAILED, f"An error has no documented cause: {reply}")
            causes.append(cause)
        elif reply.tag == "ROLLBACK" and _overlaps_migration(history, transaction):
            causes.append("a transaction rolled back, and a migration may have aborted it before")
        else:
            compared.append(transaction)
    verdict = _compare(oracle, script, compared)
    if verdict.failure:
        pinned = [list(_pin_chosen_rows(script, history, transaction)) for transaction in compared]
        if pinned != compared:
            verdict = _compare(oracle, script, pinned)
            if not verdict.failure:
                verdict = Verdict(SKIPPED)
    if verdict.failure and any(
        not _compare(oracle, script, variant).failure for variant in _with_first_attempt(script, compared)
    ):
        verdict = Verdict(KEPT_LOCKS)
    if verdict.failure:
        divided = [
            part for transaction in compared for part in _with_queries_apart(script, history, transaction)
        ]
        if divided != compared and not _compare(oracle, script, divided).failure:
            verdict = Verdict(MIGRATED)
    if verdict.failure and any("REFERENCES items (u)" in sql for sql in (*script.tables, *script.extras)):
        delayed = list(map(_with_late_key_change, compared))
        if delayed != compared and not _compare(oracle, script, delayed).failure:
            verdict = Verdict(RESTARTED)
    return replace(verdict, conflicts=tuple(causes))


def _with_late_key_change(transaction: list[Event]) -> list[Event]:
    """Let a change of the primary key run as late as its commit. Only PostgreSQL makes another key's children wait."""
    for at, event in enumerate(transaction):
        if event.step.sql.startswith("UPDATE items SET k ="):
            end_us = transaction[-1].start_us
            return [
                *transaction[:at],
                *(replace(late, end_us=max(late.end_us, end_us)) for late in transaction[at:]),
            ]
    return transaction


def _with_queries_apart(script: Script, history: History, transaction: list[Event]) -> Iterator[list[Event]]:
    """Yield the plain queries with which a block begins beside a migration as transactions, and then the rest.

    In PostgreSQL they would keep the migration waiting, while rule Y7 lets it pass them.
    """
    begin, *rest = transaction
    if script.level_of(begin.step.session) == READ_COMMITTED and _overlaps_migration(history, transaction):
        while len(rest) > 1 and rest[0].step.sql.startswith("SELECT") and " FOR " not in rest[0].step.sql:
            yield [rest.pop(0)]
    yield [begin, *rest]


def _with_first_attempt(script: Script, transactions: list[list[Event]]) -> Iterator[list[list[Event]]]:
    """For each write in a block that may have restarted, yield the transactions with its first attempt before it.

    That attempt leaves only its row locks (rule K11). Others wait for them even if the rows no longer match, which
    sending the statement later does not reproduce.
    """
    commits_us = [transaction[-1].end_us for transaction in transactions if _is_client_commit(transaction)]
    for transaction in transactions:
        if script.level_of(transaction[0].step.session) != READ_COMMITTED:
            continue
        for at, event in enumerate(transaction[1:], 1):
            write = _SIMPLE_WRITE.fullmatch(event.step.sql)
            if write and any(event.start_us < commit_us < event.end_us for commit_us in commits_us):
                strength = "UPDATE" if event.step.sql.startswith("DELETE") else "NO KEY UPDATE"
                sql = f"DO $$ BEGIN PERFORM FROM items WHERE {write[1]} FOR {strength}; END $$"
                attempt = replace(event, step=replace(event.step, sql=sql), reply=Reply(tag="DO"))
                longer = [*transaction[:at], attempt, *transaction[at:]]
                yield [longer if one is transaction else one for one in transactions]


def _is_client_commit(transaction: list[Event]) -> bool:
    return transaction[0].step.session != CONTROL and is_committed(transaction)


def _overlaps_migration(history: History, transaction: list[Event]) -> bool:
    first = transaction[0]
    return any(map(is_migration, rivals(history, first.step.session, first.start_us, transaction[-1].end_us)))


def _compare(oracle: Oracle, script: Script, transactions: list[list[Event]]) -> Verdict:
    blocks = [_as_block(transaction) for transaction in transactions]
    if script.isolation == SERIALIZABLE:
        kind = SERIAL
        script = replace(script, steps=())  # Nothing pauses in a serial order.
        units = [
            Unit(block, block[0].start_us, block[-1].end_us) for block in blocks if not block[0].step.resumes
        ]
    else:
        units = [unit for block in blocks for unit in _read_committed_units(block, blocks)]
        has_migration = any(map(is_migration, blocks))
        kind = MIGRATED if has_migration else RESTARTED
        if replay(oracle, script, sorted(units, key=_original_moment_us)) is None:
            return Verdict(MIGRATED if has_migration else SAME)
    try:
        mismatch = search(oracle, script, units)
    except TooManyOrdersError:
        return Verdict(UNJUDGED, f"{NO_ORDER}: the search gave up")
    if mismatch is None:
        return Verdict(kind)
    return Verdict(FAILED, f"{NO_ORDER}: in the closest, {mismatch.description}")


def _as_block(transaction: list[Event]) -> list[Event]:
    """Rewrite one transaction's statements into the form in which they are replayed on PostgreSQL.

    BEGIN is dropped, because `Oracle.send` opens a transaction by itself. An autocommit statement is followed by a
    separate COMMIT, because it may wait for a lock between taking its snapshot and committing.
    """
    first = transaction[0]
    if first.reply.sqlstate or first.step.session == CONTROL:
        return transaction
    if first.step.sql == "BEGIN":
        return transaction[1:]
    start_us = first.start_us if first.step.is_ddl else max(first.start_us, first.end_us - REPLY_DELAY_US)
    return [first, Event(replace(first.step, sql="COMMIT"), Reply(tag="COMMIT"), start_us, first.end_us)]


def _read_committed_units(block: list[Event], blocks: list[list[Event]]) -> list[Unit]:
    """Split a READ COMMITTED transaction into the groups of statements (`Unit`) that a PostgreSQL replay may reorder.

    Normally each statement is its own group, and may be placed anywhere between its start and end times, because txndb
    may restart it with a new snapshot (rule K11). A transaction that changes the schema is one group placed at its
    commit, because it behaves as if all its statements ran then (rule D11).
    """
    first = block[0]
    last = block[-1]
    is_autocommit = first.end_us == last.end_us
    if is_autocommit and first.step.sql.startswith("SELECT") and " FOR " not in first.step.sql:
        # Unlike in PostgreSQL, a paused query does not block DDL in txndb, so the replay must not pause.
        sql = first.step.sql.replace("lock_shared(", "lock_shared(-")  # Negative keys are never locked.
        query = replace(first, step=replace(first.step, sql=sql))
        return [Unit([query, *block[1:]], first.start_us, first.end_us)]
    if not is_migration(block):
        return [Unit([event], event.start_us, event.end_us) for event in block]
    is_outlasted = any(other[0].start_us < last.end_us < other[-1].end_us for other in blocks)
    if "REFERENCES" in first.step.sql and is_committed(block) and is_outlasted:
        # Only PostgreSQL waits for all writers of the referenced table, so it may create the constraint before them.
        return [Unit([first, last], 0, last.end_us), Unit(block[1:], last.start_us, last.end_us)]
    return [Unit(block, last.start_us, last.end_us)]


def _original_moment_us(unit: Unit) -> int:
    return unit.end_us if unit.events[0].step.sql == "COMMIT" or unit.events[0].step.is_ddl else unit.start_us


def _pin_chosen_rows(script: Script, history: History, transaction: list[Event]) -> Iterator[Event]:
    """Yield a transaction's events, with each SKIP LOCKED query restricted to the keys that txndb returned for it.

    Only queries that overlapped another transaction are rewritten. For those, PostgreSQL could legitimately choose
    different rows: the other transaction may have locked more rows in txndb, or may have been left out of the replay.
    At SERIALIZABLE, the other transaction may also write after the query, which locks only the rows it returns.

    The replay still checks that the returned rows are unlocked, match the condition and come from one snapshot.
    """
    for event in transaction:
        step = event.step
        end_us = transaction[-1].end_us if script.isolation == SERIALIZABLE else event.end_us
        is_contended = "SKIP LOCKED" in step.sql and rivals(history, step.session, event.start_us, end_us)
        if is_contended and not event.reply.sqlstate:
            keys = [row[0] for row in event.reply.rows]
            sql = step.sql.replace(" ORDER BY", f" AND k = ANY (ARRAY{keys}::int[]) ORDER BY")
            step = replace(step, sql=sql)
        yield replace(event, step=step)
