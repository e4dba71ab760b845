"""A simulated cluster with one table, and helpers that check which nodes hold the range replicas and leases."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.options import RaftOptions
from txndb.cluster.policy import ClusterSettings, Policy
from txndb.encoding.keys import TABLES
from txndb.exceptions import TxndbError
from txndb.sim.watchers.placement import misplaced

ROWS = 100


class PlaceWorld(LeaseWorld):
    """A simulated cluster whose table `t` has `ROWS` rows, split into `ranges` key ranges.

    A node is considered dead after it has been unreachable for 3 s.
    """

    def __init__(self, nodes=3, ranges=1, *, spare=0, localities=(), raft=RaftOptions(), seed=1, **settings):
        policy = Policy(settings=ClusterSettings(**{"node_dead_after": 3_000_000, **settings}))
        super().__init__(
            started=nodes, machines=nodes + spare, policy=policy, localities=localities, raft=raft, seed=seed
        )
        self.session = self.connect(1)
        self.sql("CREATE TABLE t (k int PRIMARY KEY, v text)")
        self.sql(f"INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(0, {ROWS - 1}) i")
        for number in range(1, ranges):
            self.sql(f"ALTER TABLE t SPLIT AT VALUES ({number * ROWS // ranges})")
        self.wait(0.2)  # Let all nodes report their status and apply the setup.

    def sql(self, *statements):
        return self.execute(self.session, *statements)

    def refusal(self, statement):
        """Run a statement that is expected to fail, and return its SQLSTATE and message."""
        with pytest.raises(TxndbError) as caught:
            self.sql(statement)
        return caught.value.code, caught.value.message

    def until(self, done, seconds=40.0, step_s=0.25):
        """Advance virtual time until `done()` is true."""
        for _ in range(int(seconds / step_s)):
            if done():
                return
            self.loop.run_until_us(self.loop.now_us + int(step_s * 1e6))
            assert not self.loop.problems, self.loop.problems
        raise AssertionError(
            "\n".join([f"timed out after {seconds} s", *list(self.network.trace.story)[-20:]])
        )

    def running(self):
        return [self.node(host.machine) for host in self.hosts if host.ready]

    def ranges(self):
        """Return the descriptors, as node 1 knows them, of the ranges that hold tables."""
        return [one for one in self.node(1).descriptors() if one.start >= TABLES]

    def holders(self):
        """Return the sorted ids of the nodes that hold each of `ranges`."""
        return [sorted(one.sure_nodes()) for one in self.ranges()]

    def leases(self):
        return [len(list(node.store.leaders())) for node in self.running()]

    def log_lines_with(self, text):
        """Return the lines of the simulator's trace that contain `text`."""
        return [line for line in self.network.trace.story if text in line]

    def assert_consistent(self):
        """Wait until the nodes are idle and each range's replicas are correctly placed and have equal checksums.

        Then assert that table `t` still has all its rows.
        """

        def is_calm():
            nodes = self.running()
            states = {state for node in nodes for state in node.replica_checksums().items()}
            agree = len(states) == len(dict(states))
            return agree and not misplaced(nodes, repairs=False) and not any(node.pending() for node in nodes)

        self.until(is_calm)
        number = next(host.machine for host in self.hosts if host.ready)
        assert self.at(number, "SELECT count(*), sum(k) FROM t") == [(ROWS, sum(range(ROWS)))]
