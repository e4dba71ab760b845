"""ALTER CLUSTER DEMOTE ends all writers on all nodes (rule J23)."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from tests.support.standby import DEMOTE, code_of, copied_data, demote, notices_of
from txndb.exceptions import TxndbError
from txndb.releases.versions import Since

pytestmark = pytest.mark.slow

LEVELS = ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED")


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def test_idle_transactions_do_not_delay_a_demotion_and_cannot_commit():
    world = leased()
    writers = [world.connect(node) for node in (1, 2, 3)]
    for key, (writer, level) in enumerate(zip(writers, LEVELS, strict=True), 2):
        world.execute(writer, f"BEGIN ISOLATION LEVEL {level}", f"INSERT INTO t VALUES ({key}, 0)")
    others = [world.connect(2) for _ in range(3)]
    world.execute(others[0], "BEGIN", "SELECT lo_from_bytea(0, 'x')")
    world.execute(others[1], "BEGIN", "CREATE ROLE late")
    world.execute(others[2], "BEGIN ISOLATION LEVEL READ COMMITTED", "ALTER TABLE t ADD w int")
    reader = world.connect(3)
    world.execute(reader, "BEGIN READ ONLY", "SELECT * FROM t")
    began_us = world.loop.now_us
    last_state = demote(world)
    assert world.loop.now_us - began_us < 1_000_000
    for writer in (*writers, *others):
        assert code_of(world, writer, "COMMIT") == "40001"
        assert code_of(world, writer, "INSERT INTO t VALUES (9, 0)") == "25006"
    assert world.execute(reader, "SELECT * FROM t") == [(1, 10)]
    assert copied_data(world) == last_state


@pytest.mark.parametrize("fault", ["none", "pause", "isolate"])
def test_nothing_commits_after_a_demotion_under_load(fault):
    world = leased()
    world.at(1, "CREATE TABLE log (k serial, v int)", "CREATE SEQUENCE s CACHE 2")
    statements = (
        "UPDATE t SET v = v + 1 WHERE k = 1",
        "INSERT INTO log (v) VALUES (1)",
        "SELECT nextval('s')",
        "SELECT setval('s', 1)",
    )

    async def write(connection, sql):
        while True:
            try:
                await connection.execute(sql)
            except TxndbError as error:
                if error.code == "25006":
                    return
            if fault != "none":  # The demotion then takes seconds of virtual time.
                await asyncio.sleep(0.2)

    tasks = [world.start(write(world.connect(node), sql)) for node in (2, 3) for sql in statements]
    world.wait(0.02)
    if fault != "none":
        getattr(world, fault)(3)
    last_state = demote(world)
    if fault != "none":
        world.resume(3) if fault == "pause" else world.rejoin(3)
    for task in tasks:
        world.finish(task)
    world.wait(3)
    assert copied_data(world) == last_state


def test_demotion_can_be_repeated_and_says_what_to_do_next():
    world = leased()
    connection = world.connect(1)
    world.execute(connection, DEMOTE)
    assert [notice.severity for notice in notices_of(connection)] == ["WARNING"]
    world.execute(connection, "CREATE SCHEDULE s FOR BACKUP INTO 'b' RECURRING '1 second'", DEMOTE)
    assert [notice.severity for notice in notices_of(connection)] == ["NOTICE"]


@pytest.mark.quick
def test_demotion_is_refused_where_it_cannot_work():
    world = LeaseWorld(binary_version=Since.STANDBY - 1)
    connection = world.connect(1)
    assert code_of(world, connection, DEMOTE) == "0A000"
    assert code_of(world, connection, "BEGIN", DEMOTE) == "25001"
    assert code_of(world, connection, "ROLLBACK", "CREATE ROLE ann", "SET ROLE ann", DEMOTE) == "42501"
