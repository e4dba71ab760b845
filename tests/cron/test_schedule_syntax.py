"""The schedules of pg_cron."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from txndb.exceptions import TxndbError
from txndb.sql.types.datetime.cron_expressions import next_job_time


def microseconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()) * 1_000_000


FRIDAY_US = microseconds("2024-02-09 10:20:30")


def test_schedule_gives_its_next_time():
    for schedule, expected in {
        "* * * * *": "2024-02-09 10:21",
        "*/15 9-17 * * MON-fri": "2024-02-09 10:30",
        "0 0 * * 7": "2024-02-11",
        "0 12 $ * *": "2024-02-29 12:00",
        "0 0 1,$ mar *": "2024-03-01",
        "0 0 20 * 1": "2024-02-12",
        "0 0 30 2 1": "2024-02-12",
        "@monthly": "2024-03-01",
        "1 second": "2024-02-09 10:20:31",
        " 59 SECONDS ": "2024-02-09 10:21:29",
    }.items():
        assert next_job_time(schedule, FRIDAY_US) == microseconds(expected), schedule


def test_date_that_does_not_exist_is_never_due():
    assert next_job_time("0 0 30 2 *", FRIDAY_US) is None


def test_invalid_schedule_is_refused():
    for schedule in (
        *("", "* * * *", "* * * * * *", "60 * * * *", "* * 32 * *", "* * * 13 *", "*/0 * * * *", "$ * * * *"),
        *("* * L * *", "* * * * 1#2", "* * * * $"),
        *("0 seconds", "60 seconds", "5 minutes", "@never", "1" * 5000),
    ):
        with pytest.raises(TxndbError) as raised:
            next_job_time(schedule, FRIDAY_US)
        assert raised.value.code == "22023", schedule


@pytest.mark.parametrize(
    ("schedule", "start", "expected"),
    [
        ("30 2 * * *", "2024-03-10 00:00", ["2024-03-10 07:00", "2024-03-11 06:30"]),
        ("30 1 * * *", "2024-11-03 00:00", ["2024-11-03 05:30", "2024-11-04 06:30"]),
        ("30 1 * * *", "2024-11-03 06:10", ["2024-11-04 06:30"]),
        ("30 * * * *", "2024-11-03 05:00", ["2024-11-03 05:30", "2024-11-03 06:30", "2024-11-03 07:30"]),
        ("30 * * * *", "2024-03-10 06:00", ["2024-03-10 06:30", "2024-03-10 07:30"]),
    ],
    ids=["skipped", "repeated", "within the repeated hour", "hourly in autumn", "hourly in spring"],
)
def test_change_of_the_clocks_neither_drops_nor_repeats_a_run(schedule, start, expected):
    time_us = microseconds(start)
    for in_utc in expected:
        time_us = next_job_time(schedule, time_us, ZoneInfo("America/New_York"))
        assert time_us == microseconds(in_utc)
