"""The driver's request crosses the message with which a stopping node closes the connection (rule Y9)."""

import pytest

import txndb
from tests.support.client.simulated import cluster_with_table, core_of, server_of


@pytest.fixture(scope="module")
def shared_world():
    with cluster_with_table() as world:
        yield world


@pytest.fixture
def world(shared_world):
    with shared_world.connect(1) as connection:
        connection.execute("DELETE FROM t")
    yield shared_world
    shared_world.wait(0.2)
    server_of(shared_world, 1).draining = False


def begin_drain(world):
    """Virtual time stands still until the driver waits, so it cannot see the end before it sends."""
    core_of(world, 1).begin(server_of(world, 1).drain, 0.1)


@pytest.mark.slow
@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize(
    ("call", "row_count"),
    [
        pytest.param(lambda conn: conn.execute("INSERT INTO t VALUES (1)"), 1, id="simple"),
        pytest.param(lambda conn: conn.execute("INSERT INTO t VALUES (%s)", (1,)), 1, id="prepared"),
        pytest.param(
            lambda conn: conn.cursor().executemany("INSERT INTO t VALUES (%s)", iter([(1,)] * 260)),
            260,
            id="many",
        ),
        pytest.param(lambda conn: conn.copy_in("COPY t FROM STDIN", iter([b"1\n", b"1\n"])), 2, id="copy in"),
        pytest.param(lambda conn: [*conn.copy_out("COPY t TO STDOUT")].pop(), 0, id="copy out"),
    ],
)
def test_Y9_request_runs_once_on_the_next_node(world, call, row_count, autocommit):
    with world.connect(1, autocommit=autocommit) as connection:
        for _ in range(2):
            connection.execute("INSERT INTO t VALUES (%s)", (0,))
        connection.execute("SET LOCAL lock_timeout = '9s'")
        connection.commit()
        begin_drain(world)
        call(connection)
        assert "node2" in connection.where and connection.in_transaction != autocommit
        connection.commit()
        assert connection.execute("SELECT sum(a) FROM t").fetchone() == (row_count,)


@pytest.mark.slow
@pytest.mark.parametrize(
    "state",
    [
        "SET search_path = other, public",
        "LISTEN news",
        "CREATE TEMPORARY TABLE t (a int)",
        "SELECT pg_advisory_lock(1)",
        "PREPARE one AS SELECT 1",
        "DECLARE one CURSOR WITH HOLD FOR SELECT 1",
    ],
)
def test_request_is_not_resent_without_the_state_of_its_session(world, state):
    with world.connect(1, autocommit=True) as connection:
        connection.execute(state)
        begin_drain(world)
        with pytest.raises(txndb.OperationalError) as caught:
            connection.execute("INSERT INTO t VALUES (1)")
        assert caught.value.sqlstate == "57P01"


def test_request_that_has_begun_is_not_resent(world):
    with world.connect(1, autocommit=True) as connection:
        core_of(world, 1).begin(drain_later, world)
        with pytest.raises(txndb.OperationalError):
            connection.execute("BEGIN; INSERT INTO t VALUES (1); COMMIT; SELECT pg_sleep(5)")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (1,)


async def drain_later(world):
    await server_of(world, 1).wait_for_clients(1)
    await server_of(world, 1).drain(0.1)
