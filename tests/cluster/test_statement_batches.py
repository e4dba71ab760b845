"""Autocommit statements that arrive at one gateway together (rules B1 to B4), in a simulated cluster of three."""

from __future__ import annotations

import gc

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.errors import TxndbError
from txndb.sql.session.batching.member import Member

GATEWAY = 2
ADD = "UPDATE t SET v = v + 1 WHERE k = {} RETURNING v"
INSERT = "INSERT INTO t (k, name, v, parent) VALUES ({}, '{}', {}, {}) RETURNING id"
READ = "SELECT v FROM t WHERE k = {}"


class Crowd:
    """Sessions at one gateway that send their statements at the same moment."""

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
        world.wait(3)  # the new table gets its range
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
def crowd():
    return Crowd()


def test_statements_share_one_log_entry_and_see_each_other(crowd):
    store = crowd.world.node(1).store
    before = store.applied_count
    assert crowd.together(*[ADD.format(1)] * 5, INSERT.format(3, "c", 7, 2), ADD.format(9)) == [
        *(1, 2, 3, 4, 5),
        3,
        "UPDATE 0",
    ]
    crowd.world.wait(0.01)
    assert store.applied_count - before == 1
    crowd.warm("SELECT v FROM t WHERE name = ''")
    assert crowd.together(READ.format(1), "SELECT v FROM t WHERE name = 'c'", READ.format(4)) == [
        5,
        7,
        "SELECT 0",
    ]


def test_b3_a_member_that_fails_writes_nothing_and_fails_no_other(crowd):
    crowd.warm("UPDATE t SET v = v - 1 WHERE k = 0")
    outcomes = crowd.together(
        INSERT.format(3, "c", 0, 1),
        INSERT.format(4, "c", 0, 1),
        INSERT.format(5, "e", 0, 9),
        INSERT.format(1, "f", 0, 1),
        "UPDATE t SET v = v - 1 WHERE k = 2",
        INSERT.format(6, "g", 0, 2),
    )
    # The duplicate of a stored key aborted the first try. The second drew the same serial values.
    assert outcomes == [3, "23505", "23503", "23505", "23514", 7]
    assert crowd.world.at(1, "SELECT k, name FROM t ORDER BY name") == [
        (1, "a"),
        (2, "b"),
        (3, "c"),
        (6, "g"),
    ]


def test_b2_a_member_starts_again_when_another_changes_what_it_has_read(crowd):
    move = "UPDATE t SET v = v + 1, parent = 3 - parent WHERE k = {} RETURNING v"
    crowd.warm(move.format(0))
    assert sorted(crowd.together(move.format(1), move.format(1), ADD.format(1))) == [1, 2, 3]
    assert crowd.world.at(1, "SELECT k, parent FROM t WHERE v = 3") == [(1, 1)]


def test_b3_members_that_want_a_busy_lock_queue_as_a_batch_of_their_own(crowd):
    holder, before = crowd.hold(ADD.format(1)), crowd.counts()
    *waiting, free = crowd.start(ADD.format(1), ADD.format(1), ADD.format(1), ADD.format(2))
    assert crowd.outcome(free) == 1
    assert not any(task.done() for task in waiting)
    crowd.world.execute(holder, "COMMIT")
    assert [crowd.outcome(task) for task in waiting] == [2, 3, 4]
    assert crowd.counts() == (before[0] + 2, before[1] + 4)


def test_members_that_wait_for_long_go_on_alone_and_keep_their_timeouts(crowd):
    crowd.warm("SET statement_timeout = '2s'")
    holder, began_us = crowd.hold(ADD.format(1)), crowd.world.loop.now_us
    impatient, patient = crowd.start(ADD.format(1), ADD.format(1))
    assert crowd.outcome(impatient) == "57014"
    assert 2_000_000 <= crowd.world.loop.now_us - began_us < 2_100_000
    crowd.world.execute(holder, "COMMIT")
    assert crowd.outcome(patient) == 2


def test_b4_a_cancel_removes_only_its_member(crowd):
    holder = crowd.hold(ADD.format(1))
    tasks = crowd.start(*[ADD.format(1)] * 3)
    crowd.world.wait(0.05)
    crowd.world.hosts[GATEWAY - 1].incarnation.call_soon(crowd.sessions[1]._session.cancel)
    assert crowd.outcome(tasks[1]) == "57014"
    crowd.world.execute(holder, "COMMIT")
    assert [crowd.outcome(tasks[0]), crowd.outcome(tasks[2])] == [2, 3]


def test_b4_each_member_keeps_its_role_and_its_policies(crowd):
    crowd.warm(
        "CREATE ROLE a",
        "CREATE ROLE b",
        "GRANT SELECT, UPDATE ON t TO a, b",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY own ON t USING (name = current_user)",
    )
    for session, role in zip(crowd.sessions, "aab", strict=False):
        crowd.world.execute(session, f"SET ROLE {role}", ADD.format(0))
    crowd.world.wait(0.01)
    assert crowd.together(ADD.format(1), ADD.format(2), ADD.format(2)) == [1, "UPDATE 0", 1]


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
def test_b4_statements_that_could_tell_their_transaction_stay_out(crowd, definition, statement):
    crowd.warm(*definition.split(";\n"), statement)
    crowd.together(statement, batches=0, batched=0)


def test_k3_members_that_leave_batches_of_the_same_age_get_different_ages(crowd):
    crowd.hold(ADD.format(1))
    tasks = []

    def arrive():
        session = crowd.sessions[len(tasks)]
        tasks.append(crowd.world.start(session.execute(ADD.format(1))))
        crowd.world.wait(0.02)
        return session._session._submitter._member

    def cancel(number):
        crowd.world.hosts[GATEWAY - 1].incarnation.call_soon(crowd.sessions[number]._session.cancel)
        assert crowd.outcome(tasks[number]) == "57014"
        crowd.world.wait(0.02)

    # A cancel aborts the batch that waits for the row. The second statement lends its age to the last two batches.
    members = [arrive(), arrive(), arrive()]
    cancel(0)
    members.append(arrive())
    cancel(2)
    members.append(arrive())
    cancel(3)
    cancel(4)
    assert len({member.age for member in members} - {None}) == 5


def test_batches_leave_nothing_for_the_cycle_collector(crowd):
    def count_members():
        return sum(type(one) is Member for one in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = count_members()
        crowd.together(*[ADD.format(1)] * 4, *[READ.format(1)] * 4, batches=2)
        crowd.world.wait(0.1)
        assert count_members() <= before
    finally:
        gc.enable()
