"""Timeouts of a procedure that ends its transactions."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError


@pytest.mark.slow
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize(("statement_s", "code", "ended_s"), [(0, "25P04", 3.4), (2, "57014", 2)])
def test_each_transaction_has_its_own_timeout_within_that_of_the_statement(end, statement_s, code, ended_s):
    world = LeaseWorld()
    connection = world.connect(1)
    world.execute(connection, "SET transaction_timeout = '1s'", f"SET statement_timeout = '{statement_s}s'")
    short_transactions = f"FOR i IN 1..4 LOOP PERFORM pg_sleep(0.6); {end}; END LOOP"
    began_s = world.loop.time()
    with pytest.raises(TxndbError) as raised:
        world.execute(connection, f"DO 'BEGIN {short_transactions}; PERFORM pg_sleep(9); END'")
    assert raised.value.code == code
    assert world.loop.time() - began_s == pytest.approx(ended_s, abs=0.1)


def test_no_timeout_outlasts_its_procedure():
    world = LeaseWorld()
    connection = world.connect(1)
    world.execute(connection, "SET transaction_timeout = '1s'", "DO 'BEGIN COMMIT; END'")
    world.wait(0.6)
    assert world.execute(connection, "SELECT 1 FROM pg_sleep(0.6)") == [(1,)]
