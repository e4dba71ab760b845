"""A program that forks around embedded databases in its working directory. `test_embedded.py` runs it."""

import os
import signal
import sys
import threading

import pytest

import txndb
from txndb.server import duck_worker


def in_child(work):
    """Run `work` in a forked child, which then shuts its interpreter down like any program."""
    child = os.fork()
    if not child:
        signal.alarm(60)
        work()
        sys.exit(7)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def add_row(path):
    with txndb.connect(path) as conn:
        conn.execute("CREATE TABLE IF NOT EXISTS t (a int); INSERT INTO t VALUES (1)")
        return conn.execute("SELECT count(*) FROM t").fetchone()[0]


def use_inherited(conn):
    for use in (lambda: conn.execute("SELECT 1"), conn.commit, conn.clone):
        with pytest.raises(txndb.InterfaceError, match="forked process"):
            use()
    conn.close()
    for path in ("parent", "other"):
        with pytest.raises(txndb.OperationalError, match="spawn"):
            txndb.connect(path)
    assert not os.path.exists("other")
    assert add_row(":memory:") == 1


def main():
    add_row("parent")
    in_child(lambda: add_row("parent"))
    with txndb.connect("parent") as conn:
        conn.execute("INSERT INTO t VALUES (3)")
        in_child(lambda: use_inherited(conn))
        in_child(lambda: None)
        reading, writing = os.pipe()
        if not os.fork():
            os.close(writing)
            os.read(reading, 1)  # This worker lives as long as its parent.
            os._exit(0)
    print(add_row("parent"))


def explain_aggregate(conn):
    conn.execute("CREATE TABLE t AS SELECT 1 AS a; SET txndb.columnar = on")
    return str(conn.execute("EXPLAIN ANALYZE SELECT sum(a) FROM t").fetchall())


def expect_plan(text):
    with txndb.connect(autocommit=True) as conn:
        plan = explain_aggregate(conn)
        assert text in plan, plan


def fork_around_duckdb():
    duck_worker.WORKER_NICENESS = (
        0  # On a busy machine, a thread of low priority may hardly run for a minute.
    )
    is_importing = threading.Event()

    def on_audit(event, arguments):
        if event == "import" and arguments[0].startswith("pyarrow."):
            is_importing.set()

    sys.addaudithook(on_audit)
    with txndb.connect(autocommit=True) as conn:
        query = threading.Thread(target=explain_aggregate, args=(conn,))
        query.start()
        assert is_importing.wait(60)
        in_child(lambda: expect_plan("forked while its parent used DuckDB"))
        query.join()
    in_child(lambda: expect_plan("Custom Scan (Columnar)"))


if __name__ == "__main__":
    if sys.argv[1:] == ["duckdb"]:
        fork_around_duckdb()
    else:
        main()
