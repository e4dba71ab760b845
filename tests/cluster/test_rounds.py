"""Tests of parallel commits that settle in rounds, and of all that must hurry them (rules M9 and B9)."""

from __future__ import annotations

import random

import pytest

from tests.support.cluster.clocks import seconds_taken
from tests.support.cluster.lease_world import LeaseWorld
from txndb.ranges import api
from txndb.txn import rounds

pytestmark = pytest.mark.slow

TRANSFER = "BEGIN; UPDATE t SET v = v - 1 WHERE k = {}; UPDATE t SET v = v + 1 WHERE k = {}; COMMIT"
LONG_ROUND_S = 20


class Bank(LeaseWorld):
    """Node 1 leads both ranges of the table `t`, and node 2 coordinates the transfers."""

    def __init__(self, *canaries, **options):
        super().__init__(*canaries, **options)
        self.at(
            1,
            "CREATE TABLE t (k int PRIMARY KEY, v int) WITH (autovacuum_enabled = off)",
            "INSERT INTO t SELECT k, 0 FROM generate_series(0, 199) k",
            "ALTER TABLE t SPLIT AT VALUES (100)",
        )
        self.teller = self.connect(2)
        self.other = self.connect(3)
        self.execute(self.teller, "TABLE t")
        self.wait(1)

    def transfer(self, source, target=None):
        self.execute(self.teller, *TRANSFER.format(source, target or source + 100).split("; "))

    def leaders(self):
        return [replica for replica in self.node(1).store.leaders() if replica.range_id > 1]

    def prepared_count(self):
        self.wait(0.02)
        return sum(len(replica.state.prepares) for replica in self.leaders())

    def send(self, key, request):
        sender = self.node(3).sender
        return self.finish(self.hosts[2].incarnation.spawn(sender.send(key, request, sender.deadline_us())))


@pytest.fixture
def long_rounds(monkeypatch):
    monkeypatch.setattr(rounds.Rounds, "delay_s", lambda self: LONG_ROUND_S)


@pytest.fixture
def deferred(long_rounds, monkeypatch):
    """A bank with a transfer from row 1 to row 101 that waits for a round."""
    bank = Bank()
    monkeypatch.setattr(rounds.Rounds, "admit_commit", lambda self: True)
    bank.transfer(1)
    assert bank.prepared_count() == 2
    return bank


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT v FROM t WHERE k = 101",
        "SELECT sum(v) FROM t",
        "SELECT v FROM t ORDER BY k DESC",
        "SELECT v FROM t WHERE k = 101 FOR UPDATE NOWAIT",
        "SELECT v FROM t WHERE v = 1 FOR UPDATE SKIP LOCKED",
        "UPDATE t SET v = v + 1 WHERE k = 101",
        "INSERT INTO t VALUES (101, 0) ON CONFLICT (k) DO UPDATE SET v = 5",
        "CREATE INDEX ON t (v)",
        "ALTER TABLE t ADD CHECK (v < 2)",
    ],
)
def test_statement_hurries_the_commit_that_it_waits_for(deferred, sql):
    assert seconds_taken(deferred, deferred.other.execute(sql)) < 1
    assert deferred.prepared_count() == 0


@pytest.mark.parametrize(
    "sql", ["SELECT v FROM t WHERE k = 2", "UPDATE t SET v = 1 WHERE k = 2", "ALTER TABLE t ADD w int"]
)
def test_other_statements_neither_wait_nor_hurry(deferred, sql):
    assert seconds_taken(deferred, deferred.other.execute(sql)) < 1
    assert deferred.prepared_count() == 2


@pytest.mark.quick
def test_change_stream_hurries_the_commit(deferred):
    state = deferred.leaders()[1].state
    span = state.descriptor.start, state.descriptor.end
    request = api.ReadChanges(
        at=deferred.node(3).clock.latest(), since=state.max_applied_ts, spans=[span], first_at=0
    )
    began_s = deferred.loop.time()
    assert len(deferred.send(span[0], request).changes) == 1
    assert deferred.loop.time() - began_s < 0.05


def test_merge_hurries_the_commit(deferred):
    left, right = (replica.state.descriptor for replica in deferred.leaders())
    assert deferred.send(right.start, api.Freeze(left)) == api.Moved([])
    assert deferred.prepared_count() == 0


def test_graceful_stop_leaves_nothing_to_recover(deferred):
    deferred.finish(deferred.hosts[1].incarnation.spawn(deferred.node(2).drain()))
    deferred.hosts[1].kill()
    assert deferred.prepared_count() == 0


@pytest.mark.parametrize("killed", [1, 2])
def test_deferred_commit_survives_its_leaseholder_and_its_gateway(deferred, killed):
    deferred.hosts[killed - 1].kill()
    began_s = deferred.loop.time()
    assert deferred.execute(deferred.other, "SELECT k, v FROM t WHERE v <> 0") == [(1, -1), (101, 1)]
    assert deferred.loop.time() - began_s < 6


def test_only_frequent_commits_that_nobody_waits_for_use_rounds(long_rounds):
    bank = Bank()
    for row in range(2 * rounds.SAMPLE_COMMITS):
        bank.transfer(row)
        bank.wait(0.05)
        assert bank.prepared_count() == 0
    for row in range(2 * rounds.SAMPLE_COMMITS):
        bank.transfer(row)
    assert bank.prepared_count() > rounds.SAMPLE_COMMITS
    bank.execute(bank.other, "TABLE t")
    for row in range(2 * rounds.SAMPLE_COMMITS):
        bank.transfer(row)
    assert bank.prepared_count() == 0


def test_rounds_give_the_same_answers_with_fewer_entries(monkeypatch):
    def run(uses_rounds):
        monkeypatch.setattr(rounds.Rounds, "admit_commit", lambda self: uses_rounds)
        bank = Bank()
        rand = random.Random(1)
        answers = []
        for _ in range(40):
            bank.transfer(rand.randrange(20), 100 + rand.randrange(20))
            answers.append(bank.execute(bank.other, f"SELECT v FROM t WHERE k = {rand.randrange(20)}"))
        bank.wait(2)
        assert not any(replica.state.prepares or replica.state.decisions for replica in bank.leaders())
        return [*answers, bank.at(1, "TABLE t")], sum(replica.raft.last_index for replica in bank.leaders())

    plain_answers, plain_entries = run(False)
    answers, entries = run(True)
    assert answers == plain_answers
    assert entries < plain_entries - 10


@pytest.mark.parametrize("canaries", [(), ("B9",)])
def test_read_index_makes_all_followers_apply_at_once(canaries):
    bank = Bank(*canaries)
    bank.transfer(1)
    descriptor = bank.leaders()[1].state.descriptor
    request = api.ReadIndex(bank.node(3).clock.latest(), descriptor.start, descriptor.end)
    index = bank.send(descriptor.start, request).index
    bank.wait(0.005)
    followers = [bank.node(number).store.slots[descriptor.range_id].replica for number in (2, 3)]
    assert all(replica.state.applied_index >= index for replica in followers) == (not canaries)
