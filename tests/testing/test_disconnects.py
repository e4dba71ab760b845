"""Test clusters lose a connection just before a commit, or just after its success."""

import pytest

import txndb

INSERT = "INSERT INTO t VALUES (1)"
COMMITS = {
    "block": [("BEGIN",), (INSERT,), ("SAVEPOINT s",), ("ROLLBACK TO s",), ("/* done */ commit",)],
    "extended": [("BEGIN", ()), (INSERT, ()), ("END", ())],
    "autocommit": [("SELECT 'x; DELETE'",), ("INSERT INTO t VALUES (%s)", (1,))],
    "common table expression": [(f"WITH new AS ({INSERT} RETURNING a) SELECT * FROM new",)],
    "one query": [(f"BEGIN; {INSERT}; COMMIT",)],
}
pytestmark = pytest.mark.txndb(nodes=1)


@pytest.fixture
def conn(txndb_world):
    made = txndb_world.connect(autocommit=True)
    made.execute("CREATE TABLE t (a int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
    return made


@pytest.mark.slow
@pytest.mark.parametrize("form", COMMITS)
@pytest.mark.parametrize(("when", "rows"), [("before", []), ("after", [(1,)])])
def test_connection_is_lost_at_the_commit(txndb_world, conn, form, when, rows):
    plan = getattr(txndb_world, f"disconnect_{when}_commit")()
    *earlier, last = COMMITS[form]
    for arguments in earlier:
        conn.execute(*arguments)
    with pytest.raises(txndb.OperationalError) as raised:
        conn.execute(*last)
    assert raised.value.sqlstate.startswith("08") and plan.fired == 1
    assert conn.execute("SELECT a FROM t").fetchall() == rows


def test_failed_commit_keeps_its_answer(txndb_world, conn):
    plan = txndb_world.disconnect_after_commit()
    with pytest.raises(txndb.IntegrityError):
        conn.execute("INSERT INTO t VALUES (%s), (1)", (1,))
    txndb_world.heal()
    conn.execute(INSERT)
    assert plan.fired == 0


def test_retry_error_hits_neither_a_rollback_nor_a_statement_after_a_whole_block(txndb_world, conn):
    plan = txndb_world.force_retry_errors(1)
    for sql in ("BEGIN", "ROLLBACK", "BEGIN; SELECT 1; COMMIT", INSERT):
        conn.execute(sql)
    assert plan.fired == 0


def test_disconnect_can_be_planned_in_the_middle_of_a_transaction(txndb_world, conn):
    conn.execute("BEGIN")
    txndb_world.disconnect_after_commit()
    conn.execute(INSERT)
    with pytest.raises(txndb.OperationalError) as raised:
        conn.commit()
    assert raised.value.sqlstate == "08007"


def test_rollback_with_a_comment_ends_a_block_that_got_a_retry_error(txndb_world, conn):
    txndb_world.force_retry_errors(1)
    conn.execute("/* traced */ BEGIN")
    with pytest.raises(txndb.OperationalError, match="injected"):
        conn.execute(INSERT)
    conn.execute("/* traced */ ROLLBACK")
    conn.execute(INSERT)
