"""The settings of pg_cron, which only a node's option --set can change."""

import pytest
from msgspec.structs import replace

from tests.support.pg_cron import cluster_with_cron, next_outcome, rows_when_any, sqlstate_of
from txndb.server.config import ConfigError, parse_settings


def restart_with(world, *settings):
    host = world.hosts[0]
    host.shared = replace(host.shared, settings=parse_settings(settings))
    world.restart(1)


@pytest.mark.slow
def test_node_starts_no_job_while_launching_is_off():
    world = cluster_with_cron()
    restart_with(world, "cron.launch_active_jobs=false")
    world.at(1, "SELECT cron.schedule('1 second', 'SELECT 1')")
    world.wait(10)
    assert world.at(1, "TABLE cron.job_run_details") == []
    assert world.node(1).metrics()["txndb_cron_overdue_seconds"] == 0
    restart_with(world)
    assert next_outcome(world) == ("succeeded", "1 row")


@pytest.mark.slow
def test_time_zone_applies_to_existing_jobs_to_new_ones_and_after_a_run():
    world = cluster_with_cron()
    world.at(1, "SELECT cron.schedule('0 3 * * *', 'SELECT 1')")
    restart_with(world, "cron.timezone=asia/kathmandu")
    assert world.at(1, "SHOW cron.timezone") == [("Asia/Kathmandu",)]
    world.at(1, "SET TimeZone = 'America/Lima'", "SELECT cron.schedule('0 3 * * *', 'SELECT 1')")
    all_at_three = """SELECT FROM cron.job_schedule
        HAVING bool_and((next_run AT TIME ZONE 'Asia/Kathmandu')::time = '03:00')"""
    rows_when_any(world, all_at_three, bound_s=5)
    world.at(1, "UPDATE cron.job_schedule SET next_run = now() WHERE jobid = 1")
    next_outcome(world)
    assert world.at(1, all_at_three) == [()]


def test_sessions_cannot_change_the_settings_and_other_names_are_refused():
    world = cluster_with_cron()
    for statement in ("SET", "ALTER ROLE alice SET", "ALTER DATABASE defaultdb SET"):
        assert sqlstate_of(world, f"{statement} cron.timezone = 'UTC'") == "55P02"
        assert sqlstate_of(world, f"{statement} cron.launch_active_jobs = off") == "55P02"
        assert sqlstate_of(world, f"{statement} Cron.log_run = off") == "42602"
    for setting in (
        "cron.database_name=app",
        "cron.timezone=Mars",
        "cron.timezone=30",
        "cron.launch_active_jobs=2",
    ):
        with pytest.raises(ConfigError):
            parse_settings([setting])
