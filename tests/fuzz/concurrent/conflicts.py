"""Checks that every transaction that failed with a conflict has a cause documented in docs/reference/isolation.md.

These causes are accepted:

- For 40001, another transaction overlapped it. At the weaker levels, one of the two is a migration or serializable. If
  all run at READ COMMITTED, a function must have met a newer table.
- For a 40001 that reports a concurrent update, PostgreSQL fails too. Or another transaction has committed a write, and
  either the case is a documented difference of REPEATABLE READ or the replay has diverged before.
- For 55P03, the statement has NOWAIT, and another transaction was open.
- For 40P01, the level is not SERIALIZABLE. PostgreSQL deadlocks too, a migration overlapped, or two statements other
  than COMMIT were waiting.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from tests.fuzz.concurrent.oracle import Oracle
from tests.fuzz.concurrent.script import (
    CONTROL,
    DEADLOCK,
    LOCK_NOT_AVAILABLE,
    READ_COMMITTED,
    REPEATABLE_READ,
    REPLY_DELAY_US,
    SERIALIZABLE,
    SERIALIZATION_FAILURE,
    Event,
    History,
    Reply,
    Script,
    is_committed,
    is_migration,
)

UNCONFIRMED_DEADLOCK: Final = "two waiting statements deadlocked only in txndb"
NEWER_TABLE: Final = "was created or rewritten after the statement began"


def rivals(history: History, session: str, start_us: int, end_us: int) -> list[list[Event]]:
    """Return the transactions of other clients that were open at some time in the interval."""
    return [
        transaction
        for transaction in history.transactions()
        if transaction[0].step.session not in (session, CONTROL)
        and transaction[0].start_us < end_us
        and start_us < transaction[-1].end_us
    ]


def cause_of_conflict(
    oracle: Oracle, script: Script, history: History, transaction: list[Event]
) -> str | None:
    """Return the documented cause that justifies the conflict error of the transaction's last statement, or None."""
    failed = transaction[-1]
    session = failed.step.session
    if failed.reply.sqlstate == LOCK_NOT_AVAILABLE:
        has_rival = rivals(history, session, failed.start_us, failed.end_us)
        return (
            "NOWAIT failed beside an open transaction" if has_rival and "NOWAIT" in failed.step.sql else None
        )
    others = rivals(history, session, transaction[0].start_us, failed.end_us)
    if not others:
        return None
    if script.isolation == SERIALIZABLE:
        if all(_only_reads(event.step.sql) for event in transaction):
            return None  # It should have yielded (rule K10).
        return None if failed.reply.sqlstate == DEADLOCK else "a serializable transaction was aborted"
    levels = {script.level_of(events[0].step.session) for events in (transaction, *others)}
    if levels == {READ_COMMITTED} and failed.reply.sqlstate != DEADLOCK:
        # Migrations abort nobody (rule Y5), but a function's snapshot may be older than its table (rule S3).
        return "a function met a newer table" if NEWER_TABLE in failed.reply.message else None
    if any(map(is_migration, [transaction, *others])):
        return "a conflict with a migration aborted a transaction"
    if _meets_writer_of_reference_table(script, transaction, others):
        return "a write to a reference table aborted a transaction"
    if failed.reply.sqlstate != DEADLOCK:
        if "concurrent update" in failed.reply.message:
            return _cause_of_concurrent_update(oracle, script, history, failed, others)
        return "a conflict with a serializable transaction aborted one" if SERIALIZABLE in levels else None
    _replay_until_failure(oracle, script, history, failed)
    if oracle.is_deadlocked():
        return "PostgreSQL deadlocks too"
    # Statements may lock more than in PostgreSQL, and in another order. But COMMIT has no reason to wait.
    waiting = [
        event
        for other in others
        for event in other
        if event.start_us < failed.end_us < event.end_us + REPLY_DELAY_US and event.step.sql != "COMMIT"
    ]
    return UNCONFIRMED_DEADLOCK if waiting and failed.step.sql != "COMMIT" else None


def _cause_of_concurrent_update(
    oracle: Oracle, script: Script, history: History, failed: Event, others: list[list[Event]]
) -> str | None:
    """Return why snapshot isolation may refuse a statement, or None (rule I1)."""
    if script.level_of(failed.step.session) != REPEATABLE_READ:
        return None
    replies = _replay_until_failure(oracle, script, history, failed)
    if failed in replies and replies[failed].sqlstate == SERIALIZATION_FAILURE:
        return "PostgreSQL meets a concurrent update too"
    committed = " ".join(event.step.sql for other in others if is_committed(other) for event in other)
    if not re.search("INSERT|UPDATE|DELETE", committed):
        return None
    if any(reply != event.reply for event, reply in replies.items() if event is not failed) or oracle.waiting:
        return "a concurrent update, after the replay on PostgreSQL had taken another course"
    if re.search("DELETE|SET [ku] =", committed) and re.search("INSERT|SET [ku] =", failed.step.sql):
        return "a statement wrote a key that was freed after its snapshot"
    if re.search("MERGE| FOR |pg_advisory", failed.step.sql):
        return "a statement that locks more rows than in PostgreSQL met a concurrent update"
    return None


def _meets_writer_of_reference_table(
    script: Script, transaction: list[Event], others: list[list[Event]]
) -> bool:
    """Return whether one side writes a reference table that the other names, so that it commits as DDL (rule N9)."""

    def has(events: list[Event], pattern: str) -> bool:
        return any(re.search(pattern, event.step.sql) for event in events)

    return any(
        has(writer, rf"(UPDATE|INTO|DELETE FROM) {table}\b") and has(user, rf"\b{table}\b")
        for table in re.findall(r"(\w+) SET TABLESPACE txndb_reference", " ".join(script.splits))
        for other in others
        for writer, user in ((other, transaction), (transaction, other))
    )


def _only_reads(sql: str) -> bool:
    is_query = sql.startswith("SELECT") and " FOR " not in sql and "pg_advisory" not in sql
    return is_query or sql.startswith(("BEGIN", "COMMIT", "SAVEPOINT", "ROLLBACK"))


def _replay_until_failure(
    oracle: Oracle, script: Script, history: History, victim: Event
) -> dict[Event, Reply]:
    """Send PostgreSQL the statements that began before `victim` failed, and return its replies."""
    replies = {}
    moments = [(event.start_us, event) for event in history.events]
    for transaction in history.transactions():
        last = transaction[-1]
        if last.reply.sqlstate or len(transaction) == 1:
            ending = replace(last.step, sql="ROLLBACK" if last.reply.sqlstate else "COMMIT")
            moments.append((last.end_us, replace(last, step=ending, reply=Reply(tag=ending.sql))))
    oracle.reset(script)
    for time_us, event in sorted(moments, key=lambda moment: moment[0]):
        if time_us >= victim.end_us or event.step.session in oracle.waiting:
            break
        replies.update(oracle.send(event))
    return replies
