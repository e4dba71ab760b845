"""Helpers for the tests of pg_cron, which run on simulated nodes. A claim on a run expires there after 2 s."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError

AS_ALICE = "SET SESSION AUTHORIZATION alice"


def cluster_with_cron(*canaries: str, nodes: int = 1) -> LeaseWorld:
    """Return a cluster with the extension, a table `log`, and a role `alice` that may use both."""
    world = LeaseWorld(*canaries, started=nodes, machines=nodes)
    world.at(
        1,
        "CREATE EXTENSION pg_cron",
        "CREATE TABLE log (note text)",
        "CREATE ROLE alice LOGIN",
        "GRANT USAGE ON SCHEMA cron TO alice",
        "GRANT ALL ON log TO alice",
    )
    return world


def rows_when_any(
    world: LeaseWorld, query: str, *, node: int = 1, database: str = "defaultdb", bound_s: int = 90
) -> list[tuple[Any, ...]]:
    """Advance virtual time until a query returns rows, and return them."""
    connection = world.connect(node, database)
    for _ in range(2 * bound_s):
        if rows := world.execute(connection, query):
            return rows
        world.wait(0.5)
    raise AssertionError(f"no rows within {bound_s} s: {query}")


def next_outcome(world: LeaseWorld, job_id: int = 1, database: str = "defaultdb") -> tuple[str, str]:
    """Return the status and message of the next run of a job that starts."""
    ((last,),) = world.execute(
        world.connect(1, database), "SELECT coalesce(max(runid), 0) FROM cron.job_run_details"
    )
    query = f"""SELECT status, return_message FROM cron.job_run_details
        WHERE jobid = {job_id} AND runid > {last} AND end_time IS NOT NULL ORDER BY runid"""
    status, message = rows_when_any(world, query, database=database)[0]
    return status, message


def sqlstate_of(world: LeaseWorld, *statements: str) -> str:
    with pytest.raises(TxndbError) as raised:
        world.at(1, *statements)
    return raised.value.code
