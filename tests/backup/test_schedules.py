"""Tests of backup schedules, and of how they delete backups after the retention period."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.support.backup.databases import code, one, other, rows  # noqa: F401
from tests.support.backup.jobs import KEY, files, outcome, until
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.sql.backup.archive import BackupTarget, Manifest
from txndb.sql.backup.retention import expired_backups
from txndb.sql.jobs import schedules
from txndb.sql.jobs.schedules import next_time

pytestmark = pytest.mark.slow

JOBS = "SELECT status, description LIKE '%LATEST%' FROM txndb_internal.jobs WHERE schedule_id > 0 ORDER BY job_id"
MONTH_US = 30 * 86_400_000_000


@pytest.fixture
def world(monkeypatch):
    """Yield a simulated cluster whose backup schedules take a period in seconds in place of a cron expression."""
    monkeypatch.setattr(
        schedules, "next_time", lambda text, us: (us // (int(text) * 10**6) + 1) * int(text) * 10**6
    )
    yield leased()
    dispose_worlds()


def after_jobs(world, count):
    while len([row for row in world.at(1, JOBS) if row[0] != "running"]) < count:
        world.wait(0.2)
    return world.at(1, JOBS)[:count]


def test_a_schedule_runs_once_a_period_and_deletes_only_its_own_expired_chains(world):
    ((manual, *_),) = world.at(1, f"BACKUP TABLE t INTO 'b' WITH {KEY}")
    files(world)["notes.txt"] = b"mine"
    world.at(
        2,
        f"CREATE SCHEDULE s FOR BACKUP TABLE t INTO 'b' WITH {KEY} RECURRING '2' FULL BACKUP '6' "
        "WITH SCHEDULE OPTIONS retention = '3 seconds'",
    )
    world.hosts[1].kill()
    jobs = after_jobs(world, 9)
    world.at(1, "PAUSE SCHEDULE s")
    assert {status for status, _ in jobs} == {"succeeded"}
    assert not jobs[0][1] and [is_increment for _, is_increment in jobs[3:]].count(False) == 2
    periods = "SELECT floor(extract(epoch FROM created) / 2) FROM txndb_internal.jobs WHERE schedule_id > 0"
    assert len(set(world.at(1, periods))) == len(world.at(1, periods))
    world.wait(5)
    assert len(world.at(1, JOBS)) == 9
    first, *kept = world.at(1, f"SHOW BACKUPS IN 'b' WITH check_files, {KEY}")
    assert first[0] == manual and kept[0][1] == "full" and len(kept) < 7
    assert kept[-1][4] - kept[0][4] >= 3_000_000
    assert {name[:32] for name in files(world) if name[0].isdigit()} == {row[0] for row in (first, *kept)}
    assert files(world)["notes.txt"] == b"mine"
    assert world.at(1, "DROP TABLE t", f"RESTORE FROM 'b' WITH {KEY}", "TABLE t") == [(1, 10)]


def test_retention_deletes_nothing_while_the_newest_chain_is_damaged(world):
    world.at(
        1,
        "CREATE SCHEDULE s FOR BACKUP TABLE t INTO 'b' RECURRING '2' FULL BACKUP '4' "
        "WITH SCHEDULE OPTIONS retention = '3 seconds', first_run = 'now'",
    )
    damaged = {}

    def has_failed():
        manifests = sorted(name for name in files(world) if name.endswith(".manifest"))
        for name in manifests[1:]:
            damaged[name] = files(world)[name.replace(".manifest", "/000000.data")] = b"rot"
        return any("has failed" in line for line in lines)

    lines = []
    for number in (1, 2, 3):
        world.node(number).sql.services.statements.log = lines.append
    until(world, has_failed)
    (row,) = world.at(1, "SHOW SCHEDULES")
    assert row[8] == "failed" and "old backups are kept" in row[9]
    count = len(world.at(1, JOBS))
    assert len(world.at(1, "SHOW BACKUPS IN 'b'")) == count
    assert after_jobs(world, count + 1)[-1] == ("succeeded", False)


def test_retention_deletes_the_files_of_a_canceled_backup(world):
    world.at(
        1,
        "CREATE SCHEDULE s FOR BACKUP INTO 'b' RECURRING '2' FULL BACKUP ALWAYS "
        "WITH SCHEDULE OPTIONS retention = '1 millisecond', first_run = 'now'",
    )
    until(world, lambda: any(name.endswith("/started") for name in files(world)))
    world.at(1, "CANCEL JOB 2")
    assert after_jobs(world, 3) == [("canceled", False), ("succeeded", False), ("succeeded", False)]
    assert len({name[:32] for name in files(world) if name[0].isdigit()}) == 2


@pytest.mark.quick
@pytest.mark.parametrize(
    ("layout", "cutoff", "expired"),
    [
        ("F I I F I", 2, ""),
        ("F F F", 1, "0"),
        ("F I I F I", 3, "210"),
        ("F I I F I", 99, "210"),
        ("F I I", 99, ""),
        ("F", 99, ""),
        ("F I i F", 99, ""),
        ("F i I F", 99, "2"),
        ("f F F", 99, "1"),
        ("F F ? F", 99, ""),
        ("? F F F", 99, "21"),
        ("F F ! F", 99, "0"),
    ],
)
def test_retention_selects_only_expired_backups_that_no_kept_backup_needs(layout, cutoff, expired):
    """Retention deletes a backup only if the schedule created it, it has expired, and no remaining backup builds on it.

    `layout` lists the backups, oldest first: F is full, I is incremental, and lower case marks one that the schedule
    did not create. ! is unreadable but known to be incremental, and ? is unreadable with an unknown base. A backup's
    position is both its name and its timestamp. `expired` has the positions of those to delete.
    """
    kinds = layout.split()
    backups = [
        Manifest(
            cluster_version=9,
            cluster="c",
            name=str(at),
            base=str(at - 1) * (kind in "Ii"),
            target=BackupTarget(),
            since=at - (kind in "Ii"),
            at=at,
            schedule=7 * kind.isupper(),
        )
        for at, kind in enumerate(kinds)
        if kind not in "?!"
    ]
    unreadable = {
        str(at): str(at - 1) if kind == "!" else None for at, kind in enumerate(kinds) if kind in "?!"
    }
    assert "".join(gone.name for gone in expired_backups(backups, unreadable, backups[-1], cutoff)) == expired


@pytest.mark.quick
def test_schedules_can_be_created_paused_resumed_and_dropped_and_bad_options_fail(one, tmp_path):  # noqa: F811
    create = f"CREATE SCHEDULE 'every night' FOR BACKUP INTO '{tmp_path}/a' WITH {KEY} RECURRING '30 2 * * *'"
    (row,) = rows(one, f"{create} WITH SCHEDULE OPTIONS retention = '1 month 2 days'")
    assert row[1:3] + row[4:7] == ("every night", "ACTIVE", "30 2 * * *", "@weekly", timedelta(days=33))
    assert (row[3].astimezone(UTC).strftime("%H:%M") in ("02:30", "00:00")) and row[3] > datetime.now(UTC)
    assert rows(one, "TABLE txndb_internal.schedules") == [row] and "abab" not in str(row)
    assert rows(one, create.replace("SCHEDULE", "SCHEDULE IF NOT EXISTS")) == []
    second = f"CREATE SCHEDULE s FOR BACKUP INTO '{tmp_path}/b' RECURRING"
    for sql, expected in {
        create: "42710",
        create.replace("every", "each"): "55000",
        f"{second} '61 * * * *'": "22023",
        f"{second} '* * * * * *'": "22023",
        f"{second} '0 0 31 2 *'": "22023",
        f"{second} '@daily' FULL BACKUP ''": "22023",
        f"{second} '@daily' WITH SCHEDULE OPTIONS retention = '-1 day'": "22023",
        f"{second} '@daily' WITH SCHEDULE OPTIONS retention = '30'": "22023",
        f"{second} '@daily' WITH SCHEDULE OPTIONS retention = '6m'": "22023",
        f"{second} '@daily' WITH SCHEDULE OPTIONS retention = 'long'": "22007",
        f"{second} '@daily' WITH SCHEDULE OPTIONS colour = 'red'": "42601",
        f"{second} '@daily'".replace("RECURRING", "WITH detached RECURRING"): "42601",
        f"{second} '@daily'".replace("BACKUP", "BACKUP TABLE nothing"): "42P01",
        "DROP SCHEDULE s": "42704",
        "CANCEL SCHEDULE 1": "42601",
    }.items():
        assert code(one, sql) == expected, sql
    for sql, status in (("PAUSE SCHEDULE 'every night'", "PAUSED"), (f"RESUME SCHEDULE {row[0]}", "ACTIVE")):
        one.execute(sql)
        assert rows(one, "SHOW SCHEDULES")[0][2] == status
    for _ in range(2):
        one.execute(f"DROP SCHEDULE IF EXISTS {row[0]}")
    assert rows(one, "SHOW SCHEDULES") == []


def test_retention_keeps_backups_that_a_paused_job_needs(world):
    world.at(
        1,
        "CREATE SCHEDULE s FOR BACKUP TABLE t INTO 'b' RECURRING '2' FULL BACKUP ALWAYS "
        "WITH SCHEDULE OPTIONS retention = '1 second'",
        "CREATE DATABASE d",
    )
    paused = []
    for sql in ("RESTORE TABLE t FROM 'b' WITH into_db = 'd',", "BACKUP TABLE t INTO LATEST IN 'b' WITH"):
        after_jobs(world, len(world.at(1, JOBS)) + 1)
        ((job_id,),) = world.at(1, f"{sql} detached")
        world.at(1, f"PAUSE JOB {job_id}")
        paused.append(job_id)
    after_jobs(world, len(world.at(1, JOBS)) + 3)
    for job_id in paused:
        world.at(1, f"RESUME JOB {job_id}")
        assert outcome(world, job_id)[0] == "succeeded"
    world.at(1, "PAUSE SCHEDULE s")
    after_jobs(world, len(world.at(1, JOBS)))
    assert "incremental" in {row[1] for row in world.at(1, "SHOW BACKUPS IN 'b' WITH check_files")}


def test_retention_keeps_another_clusters_encrypted_backup_in_the_same_location(one, other, tmp_path):  # noqa: F811
    ((lost, *_),) = rows(other, f"BACKUP INTO '{tmp_path}' WITH {KEY}")
    one.execute(f"BACKUP INTO '{tmp_path}' WITH allow_other_cluster, {KEY}")
    one.execute(
        f"CREATE SCHEDULE s FOR BACKUP INTO '{tmp_path}' WITH {KEY} RECURRING '@daily' "
        "WITH SCHEDULE OPTIONS retention = '1 day', first_run = 'now'"
    )
    while (job_id := rows(one, "SHOW SCHEDULES")[0][7]) is None:
        pass
    (job,) = rows(one, f"SHOW JOB WHEN COMPLETE {job_id}")
    assert (job[4], job[10]) == ("succeeded", None)
    assert rows(one, f"SHOW BACKUPS IN '{tmp_path}' WITH check_files, {KEY}")[0][0] == lost


@pytest.mark.parametrize(
    ("target", "mistake"),
    [
        ("TABLE t", "DROP TABLE t"),
        ("TABLE t", "ALTER TABLE t RENAME TO former"),
        ("DATABASE d", "DROP DATABASE d"),
    ],
)
def test_scheduled_backups_fail_after_their_table_or_database_is_dropped_or_renamed(world, target, mistake):
    world.at(
        1,
        "CREATE DATABASE d",
        f"CREATE SCHEDULE s FOR BACKUP {target} INTO 'b' RECURRING '4' FULL BACKUP '999999'",
    )
    after_jobs(world, 1)
    ((then,),) = world.at(1, "SELECT now()::text")
    world.at(1, mistake)
    assert after_jobs(world, 3) == [("succeeded", False), ("failed", True), ("failed", False)]
    ((error,),) = world.at(1, "SELECT last_job_error FROM txndb_internal.schedules")
    assert "does not exist" in error
    world.at(1, "DROP TABLE IF EXISTS former", f"RESTORE {target} FROM 'b' AS OF SYSTEM TIME '{then}'")
    assert world.at(1, "TABLE t") == [(1, 10)]


def test_schedule_that_ran_under_a_future_date_runs_again_once_the_clock_is_corrected(world):
    world = LeaseWorld(started=1, machines=1)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY)",
        "CREATE SCHEDULE s FOR BACKUP TABLE t INTO 'b' RECURRING '20' FULL BACKUP ALWAYS",
    )
    world.hosts[0].clock.jump(MONTH_US)
    world.wait(40.0)
    world.hosts[0].clock.jump(0)
    world.wait(1.0)
    earlier_count = len(world.at(1, JOBS))
    world.wait(55.0)
    assert earlier_count > 0
    assert len(world.at(1, JOBS)) >= earlier_count + 2
    assert {status for status, _ in world.at(1, JOBS)} == {"succeeded"}


@pytest.mark.quick
@pytest.mark.parametrize(
    ("expression", "equivalent"),
    [
        (" @midnight", "0 0 * * *"),
        ("@annually", "0 0 1 1 *"),
        ("0 3 * * MON-SUN", "0 3 * * *"),
        ("0 3 * * tue,fri-sun", "0 3 * * 0,2,5,6"),
        ("0 3 * * SUN-SUN", "0 3 * * 0"),
    ],
)
def test_equivalent_cron_expressions_give_the_same_next_run_time(expression, equivalent):
    for day in range(7):
        after_us = day * 86_400_000_000
        assert next_time(expression, after_us) == next_time(equivalent, after_us)


def test_existing_schedule_stops_writing_plain_backups_once_a_store_is_encrypted(world):
    async def has_encrypted_store():
        return True

    world.at(1, "CREATE SCHEDULE unasked FOR BACKUP TABLE t INTO 'a' RECURRING '2' FULL BACKUP ALWAYS")
    world.at(
        1,
        "CREATE SCHEDULE asked FOR BACKUP TABLE t INTO 'b' WITH unencrypted RECURRING '2' FULL BACKUP ALWAYS",
    )
    for number in (1, 2, 3):
        world.node(number).sql.services.has_encrypted_store = has_encrypted_store
    after_jobs(world, 4)
    outcomes = """SELECT DISTINCT description LIKE '%unencrypted%', error_code FROM txndb_internal.jobs
        WHERE schedule_id > 0 AND status <> 'running' ORDER BY 1"""
    assert world.at(1, outcomes) == [(False, "55000"), (True, None)]
