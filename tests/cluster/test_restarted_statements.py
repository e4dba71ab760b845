"""A statement whose effects on its session cannot be undone fails with 40001, instead of starting again."""

import pytest

from tests.support.cluster.lease_world import leased
from txndb.errors import TxndbError

FUNCTIONS = {
    "take": "DECLARE c refcursor := 'numbers'; n int; BEGIN FETCH c INTO n; RETURN n; END",
    "unlock": "BEGIN RETURN pg_advisory_unlock(1)::int; END",
    "own": "DECLARE c CURSOR FOR SELECT 1; n int; BEGIN OPEN c; FETCH c INTO n; CLOSE c; RETURN n; END",
}


@pytest.mark.parametrize("function", FUNCTIONS)
def test_restart_loses_no_fetched_row_and_no_lock(function):
    world = leased()
    world.at(1, f"CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $${FUNCTIONS[function]}$$")
    writer, waiter = world.connect(1), world.connect(2)
    world.execute(writer, "BEGIN ISOLATION LEVEL READ COMMITTED", "UPDATE t SET v = 0")
    world.execute(
        waiter,
        "BEGIN ISOLATION LEVEL READ COMMITTED",
        "SELECT pg_advisory_lock(1)",
        "DECLARE numbers CURSOR FOR SELECT generate_series(1, 10)",
    )
    updating = world.start(
        waiter.execute(
            "WITH n AS MATERIALIZED (SELECT f() AS x) UPDATE t SET v = x FROM n WHERE x > 0 RETURNING v"
        )
    )
    world.wait(0.2)
    world.execute(writer, "COMMIT")
    if function == "own":
        assert world.finish(updating).rows == [(1,)]
    else:
        with pytest.raises(TxndbError, match="cannot start again") as raised:
            world.finish(updating)
        assert raised.value.code == "40001"
