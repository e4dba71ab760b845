"""A statement counts in the statistics, the metrics and the log when its last row has been sent."""

import asyncio

import pytest

from tests.support.console import ConsoleWorld
from txndb.exceptions import TxndbError

pytestmark = pytest.mark.slow

SLOW_ROWS = "SELECT g, CASE WHEN g = 20000 THEN pg_sleep(6) END FROM generate_series(1, 20000) g"
LATE_ERROR = "SELECT g, 1 / (19000 - g) FROM generate_series(1, 20000) g"


@pytest.fixture
def world():
    return ConsoleWorld(ranges=1, rebalance=False)


@pytest.fixture
def usage_of(world, monkeypatch):
    """Return a function that runs a client on a new session, and returns the usage of its costliest statement."""
    monkeypatch.setattr("txndb.sql.session.running.streaming.GATHERED_BYTES", 1000)
    statements = world.node(1).sql.services.statements

    async def run(client):
        session = await world.node(1).sql.new_session("root", "defaultdb", {})
        session.enable_streaming()
        statements.take_workload()
        try:
            await client(session)
        except TxndbError as error:
            assert error.code in ("22012", "22P02")
        await session.close()
        return max(statements.take_workload().usages.values(), key=lambda usage: len(usage.key.text))

    return lambda client: world.inside(1, run(client))


def reading(sql):
    async def client(session):
        result = await session.execute(sql)
        try:
            async for _ in result.copy or result.rest:
                pass
        finally:
            if result.rest is not None:
                await result.rest.close()

    return client


def fetching(sql, fetches_max=99):
    async def client(session):
        await session.execute("BEGIN")
        await session.prepare("", sql, ())
        session.bind("", "", ())
        for _ in range(fetches_max):
            if not (await session.run_portal("", 1000)).suspended:
                break
            await asyncio.sleep(0.2)  # As in PostgreSQL, the time between two fetches does not count.
        await session.execute("COMMIT")

    return client


def copying(sql):
    return reading(f"COPY ({sql}) TO STDOUT")


@pytest.mark.parametrize("client", [reading, copying, fetching])
def test_slow_rows_count_with_their_whole_time_and_are_logged(world, usage_of, monkeypatch, client):
    log = []
    monkeypatch.setattr(world.node(1).sql.services.statements, "log", log.append)
    usage = usage_of(client(SLOW_ROWS))
    assert (usage.calls, usage.failures, usage.rows) == (1, 0, 20000)
    assert 6e6 <= usage.total_us == usage.longest_us < 7e6
    assert [line.partition(",")[0] for line in log] == ["slow statement"]


@pytest.mark.parametrize("client", [reading, copying, fetching])
def test_error_after_the_first_rows_counts_as_a_failure(usage_of, client):
    usage = usage_of(client(LATE_ERROR))
    assert (usage.calls, usage.failures) == (1, 1)


@pytest.mark.quick
def test_portal_that_is_not_read_to_its_end_counts_when_it_is_closed(usage_of):
    usage = usage_of(fetching(LATE_ERROR, fetches_max=2))
    assert (usage.calls, usage.failures, usage.rows) == (1, 0, 2000)


@pytest.mark.parametrize(("last_line", "failures", "rows"), [(b"-2\tb\n", 0, 2), (b"two\tb\n", 1, 0)])
def test_copy_from_counts_when_its_data_ends(usage_of, last_line, failures, rows):
    async def client(session):
        copy = (await session.execute("COPY t (k, v) FROM STDIN")).copy
        await copy.write(b"-1\ta\n")
        await asyncio.sleep(2)
        await copy.write(last_line)
        await copy.finish()

    usage = usage_of(client)
    assert (usage.calls, usage.failures, usage.rows) == (1, failures, rows) and usage.total_us >= 2e6
