"""Tests of admission control on a real node, when a role submits more statements than its queue can hold."""

from __future__ import annotations

import asyncio
from pathlib import Path
from urllib.request import urlopen

import pytest

from txndb import aio
from txndb.client.errors import OperationalError
from txndb.tools.localcluster import LocalCluster, LocalNode

pytestmark = pytest.mark.slow

CLIENTS, ROUNDS = 12, 5
ADD = "UPDATE t SET v = v + 1 WHERE k = %s"


async def _add_under_overload(node: LocalNode) -> tuple[list[OperationalError], int]:
    """Increment counters from many concurrent clients, so that the admission queue overflows.

    Return the errors of the autocommit statements, and the final sum of the counters.
    """
    errors: list[OperationalError] = []

    async def client(key: int) -> None:
        async with await aio.connect(node.url_with(user="ann"), autocommit=True) as connection:
            for _ in range(ROUNDS):
                try:
                    await connection.execute(ADD, [key])
                except OperationalError as error:
                    errors.append(error)
            await aio.run_transaction(connection, lambda inner: inner.execute(ADD, [key]), attempts=200)

    async with await aio.connect(node.url, autocommit=True) as root:
        await root.execute(
            """CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t SELECT k, 0 FROM generate_series(0, 99) k;
            CREATE ROLE ann LOGIN; GRANT ALL ON t TO ann;
            ALTER ROLE ann SET txndb.cpu_limit = 3; ALTER ROLE ann SET txndb.max_queue_length = 2"""
        )
        await asyncio.gather(*map(client, range(CLIENTS)))
        with pytest.raises(OperationalError, match="cannot be set for a session"):
            await aio.connect(node.url_with(user="ann"), options={"txndb.cpu_limit": "0"})
        row = await (await root.execute("SELECT sum(v) FROM t")).fetchone()
    assert row is not None
    return errors, row[0]


def test_statements_rejected_by_a_full_admission_queue_have_no_effect_and_can_be_retried(
    tmp_path: Path,
) -> None:
    with LocalCluster(tmp_path, 1) as cluster:
        errors, total = asyncio.run(_add_under_overload(cluster.nodes[0]))
        with urlopen(f"http://{cluster.nodes[0].info.http}/metrics") as page:
            (refused,) = [line for line in page if line.startswith(b"txndb_admission_refused_total")]
    assert {(error.sqlstate, error.retryable, bool(error.hint)) for error in errors} == {
        ("53000", True, True)
    }
    assert total == CLIENTS * (ROUNDS + 1) - len(errors)
    assert float(refused.split()[1]) >= len(errors)
