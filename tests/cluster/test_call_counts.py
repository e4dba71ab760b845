"""Keeps standard transactions cheap, by counting the calls of txndb's functions on three simulated nodes.

The cost of a small transaction follows the length of its path, and the count involves no timing. A change that needs
more calls must raise the recorded count, and one that saves many must lower it.
"""

from __future__ import annotations

import pytest

from tests.support.calls import count_calls
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

LEASEHOLDER, OTHER_NODE = 1, 2
RUNS = 20

SCHEMA = """
CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL) WITH (autovacuum_enabled = off);
CREATE TABLE orders (id int PRIMARY KEY, account int REFERENCES accounts, code int UNIQUE)
    WITH (autovacuum_enabled = off);
INSERT INTO accounts SELECT g, 0 FROM generate_series(1, 400) g;
ANALYZE
"""
SELECT = "SELECT balance FROM accounts WHERE id = %(n)s"
UPDATE = "UPDATE accounts SET balance = balance + 1 WHERE id = %(n)s"
INSERT = "INSERT INTO orders VALUES (%(n)s, %(n)s, %(n)s)"
TRANSACTIONS = {
    "select": [SELECT],
    "insert": [INSERT],
    "update": [UPDATE],
    "scan": ["SELECT sum(balance) FROM accounts WHERE id BETWEEN %(n)s AND %(n)s + 99"],
    "order": ["BEGIN ISOLATION LEVEL READ COMMITTED", SELECT, UPDATE, INSERT, "COMMIT"],
    "transfer": ["BEGIN", UPDATE, UPDATE + " + 200", "COMMIT"],
}
RECORDED_CALLS = {
    ("select", OTHER_NODE): 221,
    ("insert", OTHER_NODE): 850,
    ("update", OTHER_NODE): 803,
    ("scan", OTHER_NODE): 374,
    ("order", LEASEHOLDER): 1127,
    ("order", OTHER_NODE): 1554,
    ("transfer", OTHER_NODE): 1911,
}


@pytest.mark.parametrize(("name", "gateway"), RECORDED_CALLS)
def test_transaction_makes_about_as_many_calls_as_recorded(name, gateway):
    with SimulatedCluster(error_bound_us=0) as world:
        setup = world.connect(LEASEHOLDER, autocommit=True)
        setup.execute(SCHEMA)
        if name == "transfer":
            setup.execute("ALTER TABLE accounts SPLIT AT VALUES (200)")
        world.wait(3)
        connection = world.connect(gateway, autocommit=True)

        def run(first):
            for number in range(first, first + RUNS):
                for sql in TRANSACTIONS[name]:
                    connection.execute(sql, {"n": number} if "%" in sql else None)

        run(1)
        calls = count_calls(lambda: run(1 + RUNS)) // RUNS
    recorded = RECORDED_CALLS[name, gateway]
    assert calls <= 1.05 * recorded, f"{name} now makes {calls} calls, instead of {recorded}"
    assert calls >= 0.9 * recorded, f"{name} now makes only {calls} calls; please record that"
