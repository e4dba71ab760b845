"""While a stepped clock is unconfirmed, the node's time stands still. That must not keep its leases alive (rule T8)."""

from __future__ import annotations

import pytest

from tests.support.cluster.clocks import pinned_world
from txndb.exceptions import TxndbError
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sql.session.planning.asof import trusted_now_us

pytestmark = pytest.mark.slow

HOUR_US = 3_600_000_000


@pytest.fixture
def world():
    return pinned_world(50_000, error_us=1_000)


def step_third_clock(world):
    world.hosts[2].clock.jump(HOUR_US)
    world.wait(1.0)


def test_t8_clock_step_on_one_node_does_not_abort_schema_changes_on_other_nodes(world):
    world.at(1, "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    world.at(3, "SELECT f()")
    step_third_clock(world)
    for number in (2, 3, 4):
        world.at(1, f"CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT {number}'")
    assert world.at(2, "SELECT f()") == [(4,)]


def test_t8_node_does_not_use_an_expired_catalog_lease_after_a_clock_step(world):
    world.at(1, "CREATE VIEW rate AS SELECT 1")
    connection = world.connect(3)
    world.execute(connection, "TABLE rate")
    step_third_clock(world)
    world.wait(10.0)
    world.at(1, "CREATE OR REPLACE VIEW rate AS SELECT 2")
    with pytest.raises(TxndbError, match="clock") as caught:
        world.execute(connection, "TABLE rate")
    assert caught.value.code == "57P03"
    world.hosts[2].clock.jump(0)
    world.wait(1.0)
    assert world.execute(connection, "TABLE rate") == [(2,)]


def test_t8_session_reports_that_its_advisory_locks_are_lost_after_a_clock_step_on_its_node(world):
    holder = world.connect(3)
    world.execute(holder, "SELECT pg_advisory_lock(1)")
    step_third_clock(world)
    world.wait(15.0)
    assert world.at(1, "SELECT pg_try_advisory_lock(1)") == [(True,)]
    with pytest.raises(TxndbError, match="advisory locks were lost"):
        world.execute(holder, "SELECT pg_try_advisory_lock(1)")


@pytest.mark.quick
def test_t8_relative_as_of_system_time_ignores_a_clock_step_that_was_not_yet_detected(world):
    async def read():
        world.node(3).clock.now()
        world.hosts[2].clock.jump(-HOUR_US)
        return trusted_now_us(world.node(3).sql.services) - EPOCH_US - world.loop.now_us

    assert world.run(read()) == 0
