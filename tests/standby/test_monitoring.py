"""The operator sees how far behind a standby is, and why, in SQL, the metrics and the console (rule J20)."""

import re

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.second_site import FOLLOW, INCREMENT, SecondSite, bank, following, following_by_hand
from tests.support.standby import DEMOTE, PROMOTE, code_of
from txndb.console.console import Console

pytestmark = pytest.mark.slow

STATUS = "SELECT state, extract(epoch FROM lag)::float8, is_complete, problem FROM txndb_internal.standby"


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def gauges(world, number=1):
    world.wait(1.5)
    metrics = world.node(number).metrics()
    return [metrics[f"txndb_standby{name}"] for name in ("", "_loading", "_failing", "_lag_seconds")]


def page(world):
    async def render(_session):
        node = world.node(1)
        return await Console(node, [], node.metrics).page("logs", {})

    return re.sub("<[^>]*>", "", world.run(world.connect(1).run(render)))


def test_primary_has_no_status_and_does_not_keep_reading_it():
    world = bank()
    assert world.at(1, STATUS) == []
    assert world.at(1, "SELECT pg_last_xact_replay_timestamp(), pg_last_wal_replay_lsn()") == [(None, None)]
    assert gauges(world) == [0, 0, 0, 0]
    assert not world.node(1).sql.standby_monitor.has_work()
    assert "standby" not in page(world)
    world.at(1, DEMOTE)
    assert world.at(1, STATUS) == [("demoted", None, None, None)]
    assert gauges(world) == [1, 0, 0, 0]
    assert "Read-only standby demoted" in page(world)
    connection = world.connect(1)
    world.execute(connection, PROMOTE, "CREATE ROLE ann", "SET ROLE ann")
    assert world.at(1, STATUS) == []
    assert code_of(world, connection, STATUS) == code_of(world, connection, "TABLE txndb_internal.schedules")


def test_silent_source_raises_the_lag_on_every_node():
    standby = following_by_hand(nodes=3)
    standby.wait(10)
    ((state, lag_s, is_complete, problem),) = standby.at(2, STATUS)
    assert (state, is_complete, problem) == ("following", False, None) and 10 < lag_s < 30
    for number in (1, 2, 3):
        *flags, gauge_s = gauges(standby, number)
        assert flags == [1, 0, 0] and lag_s < gauge_s < lag_s + 6
    assert re.search(r"standby following .* restored through .* UTC, which is [\d.]+ s ago", page(standby))
    same = "SELECT restored_through = pg_last_xact_replay_timestamp() FROM txndb_internal.standby"
    assert standby.at(3, same) == [(True,)]


def test_state_follows_a_pause_a_planned_switch_and_the_promotion():
    standby = following(nodes=3)
    standby.at(1, f"PAUSE JOB {standby.state.job_id}")
    assert standby.at(1, "SELECT state, pg_is_wal_replay_paused() FROM txndb_internal.standby") == [
        ("paused", True)
    ]
    ((lsn,),) = standby.first.at(1, "SELECT pg_current_wal_lsn()::text")
    has_arrived = f"SELECT pg_last_wal_replay_lsn() >= '{lsn}'"
    assert standby.at(1, has_arrived) == [(False,)]
    standby.at(1, f"RESUME JOB {standby.state.job_id}")
    standby.first.at(1, DEMOTE)
    standby.until(lambda state: state.is_complete)
    assert standby.at(1, has_arrived) == [(True,)]
    assert standby.at(1, STATUS) == [("following", None, True, None)]
    assert gauges(standby) == [1, 0, 0, 0]
    standby.at(1, PROMOTE)
    assert standby.at(2, STATUS) == [("promoted", None, True, None)]
    assert gauges(standby, 3) == [0, 0, 0, 0]


def test_problem_and_remedy_are_shown_on_a_full_disk():
    standby = following_by_hand()
    set_free_space(standby, 1, 0)
    standby.wait(2)
    standby.first.at(1, "INSERT INTO t (v) VALUES (3)", INCREMENT)
    problem = standby.until(lambda state: state.problem).problem
    row = standby.at(1, "SELECT problem, problem_code, remedy FROM txndb_internal.standby")
    assert row == [(problem.message, "53100", problem.hint)]
    assert gauges(standby)[:3] == [1, 0, 1]
    standby.wait(1)
    assert any("standby does not advance" in warning for warning in standby.node(1).health.warnings())
    assert "The standby does not advance" in page(standby)


@pytest.mark.quick
def test_standby_has_no_position_before_its_first_step():
    standby = SecondSite(bank("BACKUP INTO 'b'"))
    name = next(name for name in standby.files if "data" in name or name[-1].isdigit())
    del standby.files[name]
    standby.at(1, f"{FOLLOW}, detached")
    standby.until(lambda state: state.problem)
    ((state, lag_s, _, problem),) = standby.at(1, STATUS)
    assert (state, lag_s) == ("loading", None) and name in problem
    assert gauges(standby) == [1, 1, 1, 0]
