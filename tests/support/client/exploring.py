"""A counter for explorations, and a way to get the failure of one."""

import pytest

from txndb.testing.errors import ExplorationError

COUNTER = "CREATE TABLE counter AS SELECT 0 AS n"


def increment(conn):
    conn.execute("UPDATE counter SET n = n + 1")


def every_increment_counts(conn, outcomes):
    (n,) = conn.execute("SELECT n FROM counter").fetchone()
    assert len(outcomes.ok) <= n <= len(outcomes.ok) + len(outcomes.unknown)


def failure_of(function, *arguments, **options):
    with pytest.raises(ExplorationError) as raised:
        function(*arguments, **options)
    return raised.value
