"""Batching of autocommit statements that reach a gateway together (rules B1 to B4), on three simulated nodes."""

from __future__ import annotations

import gc

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement

pytestmark = pytest.mark.slow

GATEWAY = 2
ADD = "UPDATE t SET v = v + 1 WHERE k = {} RETURNING v"
INSERT = "INSERT INTO t (k, name, v, parent) VALUES ({}, '{}', {}, {}) RETURNING id"
READ = "SELECT v FROM t WHERE k = {}"


class Clients:
    """A simulated cluster with eight sessions on one gateway, which can send statements simultaneously to
    form a batch.
    """

    def __init__(self):
        self.world = world = LeaseWorld()
        world.at(
            GATEWAY,
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "INSERT INTO parent VALUES (1), (2)",
            """CREATE TABLE t (k int PRIMARY KEY, name text UNIQUE, v int CHECK (v >= 0), parent int REFERENCES parent,
                id serial)""",
            "CREATE INDEX ON t (v)",
        )
        world.wait(3)  # Wait for the new table to get its range.
        self.sessions = [world.connect(GATEWAY) for _ in range(8)]
        self.warm(INSERT.format(1, "a", 0, 1), INSERT.format(2, "b", 0, 1), ADD.format(0), READ.format(0))

    def warm(self, *statements):
        """Run statements one by one, so that their plans are cached."""
        self.world.execute(self.sessions[0], *statements)
        self.world.wait(0.01)

    def start(self, *statements):
        return [
            self.world.start(one.execute(sql)) for one, sql in zip(self.sessions, statements, strict=False)
        ]

    def outcome(self, task):
        try:
            result = self.world.finish(task)
        except TxndbError as error:
            return error.code
        return result.rows[0][0] if result.rows else result.tag

    def counts(self):
        metrics = self.world.node(GATEWAY).sql.services.statements.metrics()
        return metrics["txndb_statement_batches_total"], metrics["txndb_statements_batched_total"]

    def together(self, *statements, batches=1, batched=None):
        before = self.counts()
        outcomes = [self.outcome(task) for task in self.start(*statements)]
        made = tuple(now - was for now, was in zip(self.counts(), before, strict=True))
        assert made == (batches, len(statements) if batched is None else batched)
        return outcomes

    def hold(self, statement):
        holder = self.world.connect(1)
        self.world.execute(holder, "BEGIN", statement)
        return holder


@pytest.fixture
def clients():
    return Clients()


def test_batched_statements_share_one_raft_log_entry_and_see_earlier_writes(clients):
    store = clients.world.node(1).store
    before = store.flush_loop.applied_count
    assert clients.together(*[ADD.format(1)] * 5, INSERT.format(3, "c", 7, 2), ADD.format(9)) == [
        *(1, 2, 3, 4, 5),
        3,
        "UPDATE 0",
    ]
    clients.world.wait(0.01)
    assert store.flush_loop.applied_count - before == 1
    clients.warm("SELECT v FROM t WHERE name = ''")
    assert clients.together(READ.format(1), "SELECT v FROM t WHERE name = 'c'", READ.format(4)) == [
        5,
        7,
        "SELECT 0",
    ]


def test_x10_statements_that_write_the_same_published_row_run_in_separate_batches_in_arrival_order(clients):
    delete = "DELETE FROM t WHERE k = {} RETURNING v"
    clients.warm(
        "CREATE PUBLICATION p FOR TABLE t", ADD.format(0), INSERT.format(3, "c", 0, 1), delete.format(0)
    )
    assert clients.together(ADD.format(1), ADD.format(2), ADD.format(3)) == [1, 1, 1]
    assert clients.together(*[ADD.format(1)] * 4, ADD.format(2), batches=4) == [2, 3, 4, 5, 2]
    assert clients.together(delete.format(3), INSERT.format(3, "c", 7, 1), batches=2) == [1, 4]


@pytest.mark.parametrize(
    ("setup", "write", "ddl"),
    [
        ((), "DELETE FROM leaf", "CREATE PUBLICATION p FOR ALL TABLES"),
        ((), "DELETE FROM leaf", "CREATE PUBLICATION p FOR TABLE top"),
        ((), "DELETE FROM top", "CREATE PUBLICATION p FOR TABLE leaf"),
        ((), "DELETE FROM parent WHERE id = 2", "CREATE PUBLICATION p FOR TABLE leaf"),
        (
            ("CREATE SCHEMA s", "CREATE PUBLICATION p FOR TABLES IN SCHEMA s"),
            "DELETE FROM leaf",
            "ALTER TABLE top SET SCHEMA s",
        ),
    ],
)
def test_x10_publishing_a_table_waits_for_its_running_writers(clients, setup, write, ddl):
    clients.warm(
        "CREATE TABLE top (id int REFERENCES parent ON DELETE CASCADE) PARTITION BY LIST (id)",
        "CREATE TABLE leaf PARTITION OF top DEFAULT",
        "CREATE TABLE unrelated (id int)",
        "INSERT INTO top VALUES (2)",
        *setup,
    )
    writer = clients.hold(write)
    clients.warm("CREATE PUBLICATION other FOR TABLE unrelated")
    (publishing,) = clients.start(ddl)
    clients.world.wait(0.5)
    assert not publishing.done()
    clients.world.execute(writer, "ROLLBACK")
    clients.world.finish(publishing)
    assert clients.outcome(clients.world.start(writer.execute(write))) == "55000"


def test_b3_failed_statement_writes_nothing_and_does_not_fail_its_batch(clients):
    clients.warm("UPDATE t SET v = v - 1 WHERE k = 0")
    outcomes = clients.together(
        INSERT.format(3, "c", 0, 1),
        INSERT.format(4, "c", 0, 1),
        INSERT.format(5, "e", 0, 9),
        "UPDATE t SET v = v - 1 WHERE k = 2",
        INSERT.format(6, "g", 0, 2),
        batched=2,
    )
    assert outcomes == [3, "23505", "23503", "23514", 6]
    assert clients.world.at(1, "SELECT k FROM t ORDER BY name") == [(1,), (2,), (3,), (6,)]


def test_batch_that_wrongly_assumed_a_new_key_runs_again_with_the_same_sequence_values(clients):
    inserts = [INSERT.format(key, name, 0, 1) for key, name in ((3, "c"), (1, "d"), (5, "e"))]
    assert clients.together(*inserts, batched=2) == [3, "23505", 5]


def test_b2_statement_is_rerun_when_another_in_its_batch_changes_a_row_it_read(clients):
    move = "UPDATE t SET v = v + 1, parent = 3 - parent WHERE k = {} RETURNING v"
    clients.warm(move.format(0))
    assert sorted(clients.together(move.format(1), move.format(1), ADD.format(1))) == [1, 2, 3]
    assert clients.world.at(1, "SELECT k, parent FROM t WHERE v = 3") == [(1, 1)]


def test_b3_statements_blocked_on_a_lock_move_to_a_separate_batch(clients):
    holder, before = clients.hold(ADD.format(1)), clients.counts()
    *waiting, free = clients.start(ADD.format(1), ADD.format(1), ADD.format(1), ADD.format(2))
    assert clients.outcome(free) == 1
    assert not any(task.done() for task in waiting)
    clients.world.execute(holder, "COMMIT")
    assert [clients.outcome(task) for task in waiting] == [2, 3, 4]
    assert clients.counts() == (before[0] + 2, before[1] + 4)


def test_blocked_statements_keep_their_individual_timeouts(clients):
    clients.warm("SET statement_timeout = '2s'")
    holder, began_us = clients.hold(ADD.format(1)), clients.world.loop.now_us
    impatient, patient = clients.start(ADD.format(1), ADD.format(1))
    assert clients.outcome(impatient) == "57014"
    assert 2_000_000 <= clients.world.loop.now_us - began_us < 2_100_000
    clients.world.execute(holder, "COMMIT")
    assert clients.outcome(patient) == 2


def test_b4_cancel_removes_only_one_statement_from_the_batch(clients):
    holder = clients.hold(ADD.format(1))
    tasks = clients.start(*[ADD.format(1)] * 3)
    clients.world.wait(0.05)
    clients.world.hosts[GATEWAY - 1].incarnation.call_soon(clients.sessions[1]._session.cancel)
    assert clients.outcome(tasks[1]) == "57014"
    clients.world.execute(holder, "COMMIT")
    assert [clients.outcome(tasks[0]), clients.outcome(tasks[2])] == [2, 3]


def test_b4_batched_statements_keep_their_own_roles_and_row_security_policies(clients):
    clients.warm(
        "CREATE ROLE a",
        "CREATE ROLE b",
        "GRANT SELECT, UPDATE ON t TO a, b",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON t USING (name = current_user)",
    )
    for session, role in zip(clients.sessions, "aab", strict=False):
        clients.world.execute(session, f"SET ROLE {role}", ADD.format(0))
    clients.world.wait(0.01)
    assert clients.together(ADD.format(1), ADD.format(2), ADD.format(2)) == [1, "UPDATE 0", 1]


@pytest.mark.parametrize(
    ("definition", "statement"),
    [
        ("SET txndb.batch_statements = off", ADD.format(1)),
        ("SELECT 1", "UPDATE t SET v = txid_current() % 9 WHERE k = 1"),
        ("SELECT 1", "UPDATE t SET v = 1 WHERE k = 1 RETURNING pg_notify('c', name)"),
        ("SELECT 1", "SELECT pg_advisory_xact_lock(k) FROM t WHERE k = 1"),
        ("SELECT 1", "DELETE FROM parent WHERE id = 2"),
        ("ALTER TABLE t ADD UNIQUE (id) DEFERRABLE", ADD.format(1)),
        (
            """CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
            CREATE TRIGGER f AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()""",
            ADD.format(1),
        ),
    ],
)
def test_b4_statements_that_could_detect_sharing_a_transaction_are_not_batched(
    clients, definition, statement
):
    clients.warm(*definition.split(";\n"), statement)
    clients.together(statement, batches=0, batched=0)


@pytest.mark.quick
def test_k3_statements_from_aborted_batches_all_get_distinct_priorities_for_lock_conflicts(clients):
    clients.hold(ADD.format(1))
    tasks = []

    def arrive():
        session = clients.sessions[len(tasks)]
        tasks.append(clients.world.start(session.execute(ADD.format(1))))
        clients.world.wait(0.02)
        return session._session.starter._waiting.batched

    def cancel(number):
        clients.world.hosts[GATEWAY - 1].incarnation.call_soon(clients.sessions[number]._session.cancel)
        assert clients.outcome(tasks[number]) == "57014"
        clients.world.wait(0.02)

    # Each cancel aborts the waiting batch. The last two batches both inherit the age of the second statement.
    statements = [arrive(), arrive(), arrive()]
    cancel(0)
    statements.append(arrive())
    cancel(2)
    statements.append(arrive())
    cancel(3)
    cancel(4)
    assert len({statement.age for statement in statements} - {None}) == 5


def test_statement_batches_create_no_python_reference_cycles(clients):
    def count_statements():
        return sum(type(one) is BatchedStatement for one in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = count_statements()
        clients.together(*[ADD.format(1)] * 4, *[READ.format(1)] * 4, batches=2)
        clients.world.wait(0.1)
        assert count_statements() <= before
    finally:
        gc.enable()
