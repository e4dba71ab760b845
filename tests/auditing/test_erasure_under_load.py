"""VACUUM (PURGE_HISTORY) loses and revives no row, whatever else happens in the cluster meanwhile."""

from collections.abc import Callable
from contextlib import suppress
from itertools import chain, cycle, repeat
from random import Random

import pytest

import txndb
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

ACCOUNTS = 12
TOTAL = 100 * ACCOUNTS
MOVE = (
    "WITH gone AS (DELETE FROM accounts WHERE id = %s RETURNING *)"
    " INSERT INTO accounts SELECT (id + 100) %% 200, balance FROM gone"
)
DISTURBANCES = ("split", "index", "lease", "crash", "partition")
STATE = "SELECT count(*), sum(balance) FROM accounts"


class Bank:
    """Clients that keep the number of accounts and their total, until the purges have ended."""

    def __init__(self, cluster: SimulatedCluster, tablespace: str) -> None:
        self.cluster = cluster
        self.random = Random(cluster.seed)
        self.running_purgers = 2
        self.commit_count = 0
        self.disturbances = cycle(self.random.sample(DISTURBANCES, len(DISTURBANCES)))
        self.disturbance_count = 0
        root = cluster.connect(1, autocommit=True)
        root.execute("SET CLUSTER SETTING range_merge_after = '1s'")
        root.execute("CREATE TABLESPACE shop WITH (bucket_count = 2)")
        root.execute(f"CREATE TABLE accounts (id int PRIMARY KEY, balance int) TABLESPACE {tablespace}")
        root.execute(f"INSERT INTO accounts SELECT n, 100 FROM generate_series(1, {ACCOUNTS}) n")

    def repeat(self, step: Callable[[txndb.Connection], None], pause_s: float) -> None:
        connection = self.cluster.connect(self.random.choice(self.cluster.nodes), autocommit=True)
        while self.running_purgers:
            with suppress(txndb.OperationalError):
                step(connection)
            self.cluster.wait(pause_s * self.random.random())

    def write(self, connection: txndb.Connection) -> None:
        ids = [row[0] for row in connection.execute("SELECT id FROM accounts")]
        payer, payee = self.random.sample(ids, 2)
        connection.execute(
            "UPDATE accounts SET balance = balance + CASE id WHEN %s THEN -1 ELSE 1 END WHERE id IN (%s, %s)"
            " AND (SELECT count(*) FROM accounts WHERE id IN (%s, %s)) = 2",
            [payer, *[payer, payee] * 2],
        )
        connection.execute(MOVE, [payer])
        self.commit_count += 1
        assert connection.execute(STATE).fetchall() == [(ACCOUNTS, TOTAL)]

    def disturb(self, connection: txndb.Connection) -> None:
        cluster = self.cluster
        node = self.random.choice(cluster.nodes)
        self.disturbance_count += 1
        match next(self.disturbances):
            case "split":
                connection.execute("ALTER TABLE accounts UNSPLIT ALL")
                connection.execute(
                    f"ALTER TABLE accounts SPLIT AT VALUES ({self.random.randrange(ACCOUNTS)})"
                )
            case "index":
                connection.execute("CREATE INDEX CONCURRENTLY ON accounts (balance)")
            case "lease":
                host = cluster._hosts[node - 1]
                assert host.core is not None and host.incarnation is not None
                host.incarnation.call_soon(host.core.transfer_lease, self.random.getrandbits(32))
            case fault:
                if fault == "crash":
                    cluster.crash(node)
                else:
                    cluster.partition([node])
                cluster.wait(2)
                cluster.heal()

    def purge(self) -> None:
        """Repeat the statement until it has succeeded. A timeout may end the first attempt."""
        try:
            for timeout_ms in chain([self.random.randrange(2000, 4000)], repeat(0)):
                self.cluster.wait(self.random.random())
                with suppress(txndb.OperationalError):
                    connection = self.cluster.connect(self.random.choice(self.cluster.nodes), autocommit=True)
                    connection.execute(f"SET statement_timeout = {timeout_ms}")
                    connection.execute("VACUUM (PURGE_HISTORY) accounts")
                    return
        finally:
            self.running_purgers -= 1


@pytest.mark.parametrize(("seed", "tablespace"), [(13, "shop")])
def test_purges_beside_writers_and_faults_keep_the_accounts(seed: int, tablespace: str) -> None:
    with SimulatedCluster(seed=seed, limits={"versions": "4h"}) as cluster:
        bank = Bank(cluster, tablespace)
        cluster.run(
            bank.purge,
            bank.purge,
            lambda: bank.repeat(bank.write, 0.5),
            lambda: bank.repeat(bank.write, 0.5),
            lambda: bank.repeat(bank.disturb, 1),
            timeout=120,
        )
        assert bank.commit_count and bank.disturbance_count >= len(DISTURBANCES)
        for node in cluster.nodes:
            cluster.crash(node)
        cluster.heal()
        root = cluster.connect(1, autocommit=True)
        assert root.execute(STATE).fetchall() == [(ACCOUNTS, TOTAL)]
        assert root.execute("INSPECT TABLE accounts").fetchall() == []
        cluster.validate()
