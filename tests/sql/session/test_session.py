"""Tests of SQL sessions: transactions, retries, prepared statements, portals, query cancellation and COPY."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.exceptions import (
    InFailedTransactionError,
    QueryCanceledError,
    RetryError,
    SqlError,
    TxndbError,
    UnavailableError,
)
from txndb.sim.broken import without
from txndb.sql.session.session import Session
from txndb.txn.coordinator import Transaction


async def _with_table() -> tuple[Database, Session]:
    db = Database()
    session = await db.session()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
    await session.execute("INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)")
    return db, session


def test_connecting_with_an_unknown_role_or_database_fails() -> None:
    async def run() -> list[str]:
        db = Database()
        codes = []
        for database, user in (("defaultdb", "nobody"), ("nowhere", "root")):
            try:
                await db.session(database, user)
            except TxndbError as error:
                codes.append(error.code)
        return codes

    assert run_async(run()) == ["28000", "3D000"]


def test_autocommit_statement_is_retried_after_conflicts() -> None:
    """A statement outside a transaction block can be retried without involving the client (rule K6)."""

    async def run() -> tuple[str, Any]:
        db, session = await _with_table()
        db.kv.commits_to_fail = 3
        result = await session.execute("UPDATE t SET b = b + 1 WHERE a = 1")
        return result.tag, await rows(session, "SELECT b FROM t WHERE a = 1")

    assert run_async(run()) == ("UPDATE 1", [(11,)])


def test_wounded_transaction_fails_with_40001_and_is_retried_with_its_original_age() -> None:
    async def run() -> tuple[str, bool, bool, list[Any]]:
        _db, session = await _with_table()
        await session.execute("BEGIN")
        assert session.transactions.current is not None and session.transactions.current.txn is not None
        age = session.transactions.current.txn.age
        await session.execute("UPDATE t SET b = 0 WHERE a = 1")
        session.services.kv.commits_to_fail = 1
        with pytest.raises(RetryError) as caught:
            await session.execute("COMMIT")
        await session.execute("BEGIN")
        assert session.transactions.current is not None and session.transactions.current.txn is not None
        same = session.transactions.current.txn.age == age
        await session.execute("UPDATE t SET b = 5 WHERE a = 1")
        await session.execute("COMMIT")
        fresh = session.transactions.retry_age is None
        return caught.value.code, same, fresh, await rows(session, "SELECT b FROM t WHERE a = 1")

    assert run_async(run()) == ("40001", True, True, [(5,)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("begin", "end", "retry"),
    [
        ("BEGIN", "SELECT 1 / 0", "ROLLBACK AND CHAIN"),
        ("BEGIN", "COMMIT", "BEGIN READ ONLY; SET TRANSACTION READ WRITE"),
        ("SELECT 1", "SELECT 1 / 0", "SELECT 1; BEGIN"),
        ("SELECT 1", "UPDATE t SET b = 0 WHERE a = 2", "SELECT 1; BEGIN"),
    ],
)
def test_retried_transaction_keeps_its_original_age_whichever_statement_begins_the_retry(begin, end, retry):
    """Older transactions win lock conflicts, so a retry must inherit the age of the aborted transaction (rule K3)."""

    async def run():
        db, session = await _with_table()
        older = await db.older_transaction()
        results = session.simple(f"{begin}; SELECT b FROM t WHERE a = 1 FOR SHARE; {end}")
        await anext(results)
        await anext(results)
        age = session.transactions.current.txn.age
        await older.execute("UPDATE t SET b = 99 WHERE a = 1")
        await older.execute("COMMIT")
        with pytest.raises(RetryError):
            [result async for result in results]
        [result async for result in session.simple(retry)]
        assert session.transactions.current.txn.age == age

    run_async(run())


def test_error_in_a_wounded_transaction_is_reported_as_40001() -> None:
    """A transaction that an older one has wounded (aborted) reports any error, here a division by zero, as SQLSTATE
    40001.

    It has lost its locks, so the error might result from inconsistent reads and disappear on a retry (rule K4).
    """

    async def run() -> str:
        db, session = await _with_table()
        older = await db.older_transaction()
        await session.execute("BEGIN")
        await rows(session, "SELECT b FROM t WHERE a = 1 FOR SHARE")
        await older.execute("UPDATE t SET b = 99 WHERE a = 1")
        await older.execute("COMMIT")
        return (await error_of(session, "SELECT 1 / 0")).code

    assert run_async(run()) == "40001"


def test_rollback_to_savepoint_is_rejected_after_a_serialization_failure() -> None:
    """A transaction that has lost its locks cannot resume from a savepoint, and must be rolled back entirely (rule
    K7).
    """

    async def run() -> list[str]:
        db, session = await _with_table()
        older = await db.older_transaction()
        await session.execute("BEGIN")
        await session.execute("SAVEPOINT s")
        await rows(session, "SELECT b FROM t WHERE a = 1 FOR SHARE")
        await older.execute("UPDATE t SET b = 99 WHERE a = 1")
        await older.execute("COMMIT")
        codes = [(await error_of(session, "SELECT b FROM t WHERE a = 2")).code]
        codes.append((await error_of(session, "ROLLBACK TO s")).code)
        codes.append((await error_of(session, "SELECT 1")).code)
        await session.execute("ROLLBACK")
        codes.append(session.status)
        return codes

    assert run_async(run()) == ["40001", "25P02", "25P02", "I"]


@pytest.mark.parametrize("switched_off", [False, True])
def test_transaction_block_is_never_retried_transparently(switched_off: bool) -> None:
    """After a conflict, the server must not silently retry a transaction that the client opened with BEGIN (rule K6).

    The retry would commit values that the client computed from stale reads. With `switched_off`, the test disables the
    rule, to show that an update is then lost.
    """

    async def run() -> list[Any]:
        db, session = await _with_table()
        older = await db.older_transaction()
        await session.execute("BEGIN")
        seen = await rows(session, "SELECT b FROM t WHERE a = 1")
        await older.execute("UPDATE t SET b = b + 90 WHERE a = 1")
        await older.execute("COMMIT")
        sql = f"UPDATE t SET b = {seen[0][0] + 1} WHERE a = 1"
        code = (await outcome(session, sql)).error
        tag = (await session.execute("COMMIT")).tag
        return [code, tag, await rows(session, "SELECT b FROM t WHERE a = 1")]

    with without(["K6"] if switched_off else []):
        found = run_async(run())
    assert found == (["", "COMMIT", [(11,)]] if switched_off else ["40001", "ROLLBACK", [(100,)]])


@pytest.mark.parametrize("failing", ["SELECT 1 / 0", ""])
def test_rollback_to_savepoint_reports_lost_locks_with_40001(failing: str) -> None:
    """ROLLBACK TO SAVEPOINT fails with 40001 if the transaction has lost its locks, even if it had already failed for
    another reason.

    A savepoint cannot undo an abort (rule K7), so the savepoints stay unchanged. The 40001 is reported once, and later
    statements fail with the usual 25P02.
    """

    async def run() -> list[Any]:
        db, session = await _with_table()
        older = await db.older_transaction()
        for sql in ("BEGIN", "SELECT b FROM t WHERE a = 1 FOR SHARE", "SAVEPOINT s", "SAVEPOINT inner_level"):
            await session.execute(sql)
        if failing:
            await error_of(session, failing)
        await older.execute("UPDATE t SET b = 99 WHERE a = 1")
        await older.execute("COMMIT")
        block = session.transactions.current
        assert block is not None and block.txn is not None
        codes: list[Any] = [(await error_of(session, "ROLLBACK TO s")).code, session.status]
        codes += [len(block.savepoints), session.transactions.retry_age == block.txn.age]
        codes += [(await error_of(session, sql)).code for sql in ("ROLLBACK TO s", "SELECT 1")]
        codes.append((await session.execute("COMMIT")).tag)
        return codes

    assert run_async(run()) == ["40001", "E", 2, True, "25P02", "25P02", "ROLLBACK"]


def test_failed_transaction_block_rejects_statements_and_treats_commit_as_rollback() -> None:
    async def run() -> list[str]:
        _db, session = await _with_table()
        states = [session.status]
        await session.execute("BEGIN")
        states.append(session.status)
        await error_of(session, "SELECT nope")
        states.append(session.status)
        with pytest.raises(InFailedTransactionError):
            await session.execute("SELECT 1")
        states.append((await session.execute("COMMIT")).tag)
        states.append(session.status)
        return states

    assert run_async(run()) == ["I", "T", "E", "ROLLBACK", "I"]


def test_prepared_statement_can_be_described_bound_and_fetched_in_parts() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        made = await session.prepare("p", "SELECT a, b FROM t WHERE a >= $1 ORDER BY a", [])
        assert made.param_oids == (23,)
        assert made.columns is not None
        assert [(c.name, c.type_oid, c.column_no) for c in made.columns] == [("a", 23, 1), ("b", 23, 2)]
        session.bind("", "p", [2])
        assert (await session.run_portal("")).rows == [(2, 20), (3, 30)]
        await session.sync()
        session.bind("c", "p", [1])
        first = await session.run_portal("c", 2)
        assert (first.rows, first.suspended) == ([(1, 10), (2, 20)], True)
        second = await session.run_portal("c", 2)
        assert (second.rows, second.suspended, second.tag) == ([(3, 30)], False, "SELECT 1")
        await session.sync()
        with pytest.raises(SqlError, match='portal "c" does not exist'):
            await session.run_portal("c")
        with pytest.raises(SqlError, match="prepared statement"):
            session.bind("", "nope", [])

    run_async(run())


@pytest.fixture
def unreachable(monkeypatch: pytest.MonkeyPatch) -> list[Transaction]:
    """Simulate an unreachable leaseholder by making `Transaction.check` raise `UnavailableError`.

    A session calls that method before it reports a statement's error, to confirm that the transaction still holds its
    locks (rule K4). Return a list that collects the transactions on which it is called.
    """
    asked: list[Transaction] = []

    async def check(txn: Transaction) -> None:
        asked.append(txn)
        raise UnavailableError("range 1 has no leaseholder that answers")

    monkeypatch.setattr(Transaction, "check", check)
    return asked


def test_unreachable_leaseholder_during_the_check_for_lost_locks_ends_an_autocommit_transaction(
    unreachable: list[Transaction],
) -> None:
    async def run() -> None:
        _db, session = await _with_table()
        with pytest.raises(UnavailableError):
            await session.execute("INSERT INTO t VALUES (4, 0), (1, 0)")

    run_async(run())
    assert [txn.attempt.state.has_ended for txn in unreachable] == [True]


def test_unreachable_leaseholder_during_the_check_for_lost_locks_fails_the_transaction_block(
    unreachable: list[Transaction],
) -> None:
    """An INSERT hits a duplicate key in its second row, and the leaseholder is unreachable when the session checks that
    it still holds its locks.

    The transaction must fail, so that COMMIT does not store the INSERT's first row.
    """

    async def run() -> tuple[str, str, list[Any]]:
        _db, session = await _with_table()
        await session.execute("BEGIN")
        with pytest.raises(UnavailableError):
            await session.execute("INSERT INTO t VALUES (4, 0), (1, 0)")
        status, tag = session.status, (await session.execute("COMMIT")).tag
        return status, tag, await rows(session, "SELECT a FROM t WHERE a = 4")

    assert run_async(run()) == ("E", "ROLLBACK", [])
    assert [txn.attempt.state.has_ended for txn in unreachable] == [True]


def test_unreachable_leaseholder_during_the_check_for_lost_locks_ends_a_copy_transaction(
    unreachable: list[Transaction],
) -> None:
    async def run() -> None:
        _db, session = await _with_table()
        copy: Any = (await session.execute("COPY t FROM STDIN")).copy
        with pytest.raises(UnavailableError):
            await copy.write(b"4\tx\n")

    run_async(run())
    assert [txn.attempt.state.has_ended for txn in unreachable] == [True]


def test_suspended_portal_cannot_be_fetched_in_a_failed_transaction_block() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        await session.execute("BEGIN")
        await session.prepare("p", "SELECT a FROM t ORDER BY a", [])
        session.bind("c", "p")
        assert (await session.run_portal("c", 1)).rows == [(1,)]
        with pytest.raises(SqlError, match="division by zero"):
            await session.execute("SELECT 1 / 0")
        with pytest.raises(InFailedTransactionError):
            await session.run_portal("c", 1)

    run_async(run())


def test_prepare_infers_the_parameter_types_of_an_insert() -> None:
    async def run() -> tuple[Any, Any]:
        _db, session = await _with_table()
        await session.execute("CREATE TABLE x (i bigint PRIMARY KEY, s varchar(5), n numeric(5,2), d date)")
        made = await session.prepare("", "INSERT INTO x VALUES ($1, $2, $3, $4)", [])
        return made.param_oids, made.columns

    assert run_async(run()) == ((20, 1043, 1700, 1082), None)


def test_extended_protocol_batch_runs_as_one_transaction() -> None:
    async def run() -> list[Any]:
        _db, session = await _with_table()
        await session.prepare("i", "INSERT INTO t VALUES ($1, 0)", [])
        session.bind("", "i", [7])
        await session.run_portal("")
        session.close_portal("")
        session.bind("", "i", [1])
        with pytest.raises(SqlError, match="duplicate key"):
            await session.run_portal("")
        await session.sync()
        return await rows(session, "SELECT a FROM t WHERE a = 7")

    assert run_async(run()) == []


def test_error_in_a_protocol_message_rolls_back_the_batch() -> None:
    """If the wire protocol layer rejects a message, such as a Bind with an invalid value, the statements that have run
    since the last Sync are rolled back.
    """

    async def run() -> list[Any]:
        db, session = await _with_table()
        await session.prepare("i", "INSERT INTO t VALUES ($1, 0)", [])
        session.bind("", "i", [7])
        await session.run_portal("")
        await session.fail(SqlError("22P02", "invalid input"))
        await session.sync()
        assert (session.status, session.transactions.current) == ("I", None)
        other = await db.session()
        await other.execute("UPDATE t SET b = 1 WHERE a = 7")
        return await rows(session, "SELECT a FROM t WHERE a = 7")

    assert run_async(run()) == []


def test_last_execute_before_sync_commits_immediately() -> None:
    async def run() -> list[Any]:
        db, session = await _with_table()
        await session.prepare("i", "INSERT INTO t VALUES ($1, 0)", [])
        db.kv.commits_to_fail = 2
        session.bind("", "i", [7])
        await session.run_portal("", 0, final=True)
        return await rows(await db.session(), "SELECT a FROM t WHERE a = 7")

    assert run_async(run()) == [(7,)]


def test_multi_statement_query_is_one_transaction() -> None:
    async def run() -> list[Any]:
        _db, session = await _with_table()
        assert (await outcome(session, "INSERT INTO t VALUES (8, 0); SELECT 1 / 0")).error == "22012"
        return await rows(session, "SELECT a FROM t WHERE a = 8")

    assert run_async(run()) == []


class _Stalled:
    """A key-value store whose snapshot reads block forever."""

    def __init__(self, kv: Any, reached: asyncio.Event) -> None:
        self.kv = kv
        self.reached = reached
        self.limits = kv.limits

    def begin(self, age: Any = None) -> Any:
        return self.kv.begin(age)

    def snapshot(self, at: Any = None) -> Any:
        return self

    timestamp = None

    def get_at_once(self, keys: Any) -> None:
        return None

    async def get(self, keys: Any, lock: Any = None) -> Any:
        self.reached.set()
        await asyncio.Event().wait()


def test_cancel_request_fails_the_running_statement_with_query_canceled() -> None:
    async def run() -> tuple[str, list[Any]]:
        db, session = await _with_table()
        reached = asyncio.Event()
        session.services.kv = _Stalled(db.kv, reached)
        task = asyncio.create_task(session.execute("SELECT b FROM t WHERE a = 1"))
        await reached.wait()
        session.cancel()
        with pytest.raises(QueryCanceledError) as caught:
            await task
        session.services.kv = db.kv
        return caught.value.message, await rows(session, "SELECT b FROM t WHERE a = 1")

    message, found = run_async(run())
    assert message == "canceling statement due to user request"
    assert found == [(10,)]


def test_statement_timeout_cancels_a_stalled_read() -> None:
    async def run() -> str:
        db, session = await _with_table()
        await session.execute("SET statement_timeout = '1ms'")
        session.services.kv = _Stalled(db.kv, asyncio.Event())
        with pytest.raises(QueryCanceledError) as caught:
            await session.execute("SELECT b FROM t WHERE a = 1")
        return caught.value.message

    assert run_async(run()) == "canceling statement due to statement timeout"


async def _copy_in(session: Session, sql: str, data: bytes, chunk: int = 7) -> str:
    result = await session.execute(sql)
    copy: Any = result.copy
    for at in range(0, len(data), chunk):
        await copy.write(data[at : at + chunk])
    tag: str = await copy.finish()
    return tag


async def _copy_out(session: Session, sql: str) -> tuple[bytes, str]:
    copy: Any = (await session.execute(sql)).copy
    data = b"".join([line async for lines in copy for line in lines])
    return data, copy.tag


def test_copy_reads_and_writes_text_and_csv() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        await session.execute("CREATE TABLE c (a int PRIMARY KEY, b text, d numeric(6,2) DEFAULT 9)")
        data = b"1\tone\\ttab\t1.5\n2\t\\N\t2\n3\tback\\\\slash\t\\N\n\\.\n"
        assert await _copy_in(session, "COPY c FROM STDIN", data) == "COPY 3"
        assert (
            await _copy_in(session, "COPY c (a, b) FROM STDIN CSV HEADER", b'a,b\n4,"x,""y""\nz"\n5,\n')
            == "COPY 2"
        )
        assert await rows(session, "SELECT b FROM c ORDER BY a") == [
            ("one\ttab",),
            (None,),
            ("back\\slash",),
            ('x,"y"\nz',),
            (None,),
        ]
        text, tag = await _copy_out(session, "COPY c TO STDOUT")
        assert (
            text
            == b'1\tone\\ttab\t1.50\n2\t\\N\t2.00\n3\tback\\\\slash\t\\N\n4\tx,"y"\\nz\t9.00\n5\t\\N\t9.00\n'
        )
        assert tag == "COPY 5"
        csv, _ = await _copy_out(session, "COPY (SELECT a, b FROM c WHERE a > 3 ORDER BY a) TO STDOUT CSV")
        assert csv == b'4,"x,""y""\nz"\n5,\n'

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"1\n", "22P04"),
        (b"1\t2\t3\n", "22P04"),
        (b"x\t2\n", "22P02"),
        (b"1\t2\n", "23505"),
        (b"\xff\t1\n", "22021"),
    ],
)
def test_failed_copy_inserts_no_rows(data: bytes, code: str) -> None:
    async def run() -> tuple[str, list[Any]]:
        _db, session = await _with_table()
        with pytest.raises(TxndbError) as caught:
            await _copy_in(session, "COPY t FROM STDIN", b"50\t1\n" + data)
        return caught.value.code, await rows(session, "SELECT a FROM t WHERE a = 50")

    assert run_async(run()) == (code, [])


def test_error_positions_refer_to_the_original_query_text() -> None:
    async def run() -> list[int]:
        _db, session = await _with_table()
        texts = [
            "SELECT nope FROM t",
            "SELECT a FROM t WHERE a = 1 AND nope = 2",
            "SELECT a FROM t WHERE b = 'x'",
            "SELECT 1; SELECT nope FROM t",
        ]
        return [(await error_of(session, text)).position for text in texts]

    assert run_async(run()) == [8, 33, 27, 18]


def test_as_of_system_time_reads_historical_rows_and_schema() -> None:
    async def run() -> list[Any]:
        db, session = await _with_table()
        then = db.services.wall_us()
        db.kv.time_source.offset_us += 1_000_000
        await session.execute("ALTER TABLE t ADD COLUMN c int DEFAULT 1")
        await session.execute("DELETE FROM t WHERE a = 1")
        db.kv.time_source.offset_us += 1_000_000
        return await rows(session, f"SELECT * FROM t AS OF SYSTEM TIME {then} ORDER BY a")

    assert run_async(run()) == [(1, 10), (2, 20), (3, 30)]


def test_as_of_system_time_before_the_database_existed_is_rejected() -> None:
    async def run() -> str:
        _, session = await _with_table()
        return (await error_of(session, "SELECT * FROM t AS OF SYSTEM TIME 1000000")).code

    assert run_async(run()) == "22023"


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "SELECT * FROM ({}) s",
        "WITH unread AS ({}) SELECT 1",
        "SELECT 1 UNION ({})",
        "DELETE FROM t WHERE EXISTS ({})",
    ],
)
def test_as_of_system_time_on_a_part_of_a_statement_is_refused(statement) -> None:
    async def run() -> str:
        _, session = await _with_table()
        return (await error_of(session, statement.format("SELECT 1 FROM t AS OF SYSTEM TIME '-1s'"))).message

    assert run_async(run()) == "AS OF SYSTEM TIME is supported on a whole query only"


def test_copy_honors_as_of_system_time() -> None:
    async def run() -> str:
        _, session = await _with_table()
        return (await error_of(session, "COPY (SELECT * FROM t AS OF SYSTEM TIME '-1s') TO STDOUT")).code

    assert run_async(run()) == "22023"  # The database did not exist a second ago.


def test_concurrent_ddl_aborts_a_transaction_that_used_the_old_schema() -> None:
    async def run() -> str:
        db, session = await _with_table()
        older = await db.older_transaction()
        await session.execute("BEGIN")
        await session.execute("INSERT INTO t VALUES (60, 1)")
        await older.execute("ALTER TABLE t ADD COLUMN c int")
        await older.execute("COMMIT")
        return (await error_of(session, "COMMIT")).code

    assert run_async(run()) == "40001"


def test_new_session_resolves_a_sequence_name_in_a_plan_cached_by_another_session() -> None:
    async def run() -> list[Any]:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a SERIAL PRIMARY KEY)")
        numbers = await rows(session, "SELECT nextval('t_a_seq')")
        return numbers + await rows(await db.session(), "SELECT nextval('t_a_seq')")

    assert run_async(run()) == [(1,), (2,)]


def test_statements_that_differ_only_in_literals_share_a_cached_plan() -> None:
    async def run() -> int:
        _db, session = await _with_table()
        await rows(session, "SELECT b FROM t WHERE a = 1")
        before = len(session.services.plans)
        assert await rows(session, "SELECT b FROM t WHERE a = 2") == [(20,)]
        return len(session.services.plans) - before

    assert run_async(run()) == 0


@pytest.mark.slow
def test_multi_row_insert_uses_one_sequence_value_per_row() -> None:
    async def run() -> list[Any]:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE s (a serial, b int)")  # two sequences: the column and the row id
        first = (await session.execute("INSERT INTO s (b) VALUES (0) RETURNING a")).rows
        await session.execute("INSERT INTO s (b) SELECT g FROM generate_series(1, 200) AS g")
        return [first, (await session.execute("SELECT min(a), max(a), count(DISTINCT a) FROM s")).rows]

    assert run_async(run()) == [[(1,)], [(1, 201, 201)]]


def test_restart_identity_discards_cached_sequence_values() -> None:
    async def run() -> list[Any]:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE s (a serial PRIMARY KEY, b int)")
        await session.execute("INSERT INTO s (b) VALUES (1), (2), (3)")
        await session.execute("TRUNCATE s RESTART IDENTITY")
        await session.execute("INSERT INTO s (b) SELECT g FROM generate_series(1, 100) AS g")
        return (await session.execute("SELECT min(a), max(a), count(*) FROM s")).rows

    assert run_async(run()) == [(1, 100, 100)]
