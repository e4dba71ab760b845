"""`txndb.dask` reads tables as Dask DataFrames at one timestamp (rule U7)."""

from __future__ import annotations

import pickle
import re
import sys
from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import dask
import pyarrow
import pytest

import txndb
from txndb.client import partitions
from txndb.client.cursor import Cursor
from txndb.client.target import parse_target
from txndb.dask import read_table, read_tables
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = pytest.mark.slow

GUIDE = Path(__file__).parents[2] / "docs/guides/outside-engines.md"
ACCOUNTS = (
    "CREATE TABLE accounts (id int PRIMARY KEY, branch text, balance bigint)",
    "INSERT INTO accounts SELECT i, 'b' || i % 2, 100 FROM generate_series(1, 90) i",
    "ALTER TABLE accounts SPLIT AT VALUES (31), (61), (1000)",
    "CREATE TABLE transfers (account_id int, amount bigint)",
    "INSERT INTO transfers VALUES (1, 5), (2, 7)",
)


@pytest.fixture(autouse=True)
def one_thread():
    with dask.config.set(scheduler="synchronous"):
        yield


@pytest.fixture
def bank(tmp_path):
    """Yield the directory of an embedded database, and a connection that keeps it open."""
    with txndb.connect(tmp_path, autocommit=True) as connection:
        for statement in ACCOUNTS:
            connection.execute(statement)
        yield tmp_path, connection


def test_frames_show_the_tables_as_they_were_at_the_call(bank) -> None:
    path, connection = bank
    accounts, transfers, again = read_tables(
        path, ["accounts", "transfers", "public.accounts"], hold=timedelta(minutes=5)
    )
    connection.execute("UPDATE accounts SET balance = 0; DELETE FROM transfers")
    assert accounts.npartitions == 4
    assert accounts.groupby("branch").balance.sum().compute().to_dict() == {"b0": 4500, "b1": 4500}
    assert len(again) == 90
    assert pickle.loads(pickle.dumps(transfers)).amount.sum().compute() == 12
    assert accounts.id.compute().tolist() == list(range(1, 91))


def test_only_the_wanted_rows_and_columns_are_read(bank, monkeypatch) -> None:
    frame = read_table(
        bank[0], "accounts", columns=["id", "balance"], where="branch LIKE '%1' OR id = 2 -- x"
    )
    statements = []
    execute = Cursor.execute
    monkeypatch.setattr(Cursor, "execute", lambda *call: statements.append(call[1]) or execute(*call))
    assert frame.balance.sum().compute() == 4600
    assert [sql.partition(" FROM")[0] for sql in statements] == ['SELECT "balance"'] * 4


def test_all_partitions_have_the_same_types_whatever_their_values(bank) -> None:
    path, connection = bank
    connection.execute(
        "CREATE TABLE t (k int PRIMARY KEY, n numeric, d numeric(5, 2), at timestamptz, a numeric[], m int[], u uuid);"
        "INSERT INTO t VALUES (1, 1.5, 1, now(), '{1.25}', '{{1}}', gen_random_uuid()),"
        "(2, 1 / 3.0, 2, NULL, '{}', '{}', NULL)"
    )
    connection.execute("ALTER TABLE t SPLIT AT VALUES (2), (3)")
    frame = read_table(path, "t", types={"m": pyarrow.list_(pyarrow.list_(pyarrow.int32()))})
    for part in frame.partitions:
        assert part.compute().dtypes.to_dict() == frame.dtypes.to_dict()
    assert frame.n.compute().tolist() == [Decimal("1.5"), Decimal("0.33333333333333333333")]
    assert frame[["d"]].sum().compute().tolist() == [3]
    with pytest.raises(txndb.DataError, match='column "m"'):
        read_table(path, "t").compute()


def test_plain_numeric_columns_can_be_computed_with(bank) -> None:
    path, connection = bank
    connection.execute(
        "CREATE TABLE t (k int PRIMARY KEY, quantity int, price numeric, huge numeric, absent numeric);"
        "INSERT INTO t VALUES (1, 2, 9.25, 1e37), (2, 2, 9.5, -1e-38), (3, 2, NULL, NULL)"
    )
    connection.execute("ALTER TABLE t SPLIT AT VALUES (2), (4)")
    frame = read_table(path, "t")
    assert (frame.price * frame.quantity + 1).compute().tolist()[:2] == [Decimal("19.5"), 20]
    assert (frame.price * frame.price).compute().iloc[1] == Decimal("90.25")
    assert frame.groupby("quantity").price.sum().compute().tolist() == [Decimal("18.75")]
    floats = frame.astype({"price": "float64[pyarrow]"})
    assert floats.groupby("quantity").price.mean().compute().tolist() == [pytest.approx(9.375)]
    assert frame.huge.compute().tolist()[:2] == [Decimal("1e37"), Decimal("-1e-38")]


def test_read_fails_when_the_node_is_silent_for_the_timeout(bank) -> None:
    with pytest.raises(txndb.OperationalError, match="sent nothing"):
        read_table(
            bank[0],
            "accounts",
            where="pg_sleep(id * 1000) IS NULL",
            timeout=timedelta(seconds=0.2),
            retry_for=timedelta(0),
        ).compute()


@pytest.mark.quick
def test_mistakes_are_reported_before_any_task_runs(bank, monkeypatch) -> None:
    path, _ = bank
    for sqlstate, call in {
        "42P01": lambda: read_table(path, "nothing"),
        "42703": lambda: read_table(path, "accounts", columns=["nothing"]),
        "42601": lambda: read_table(path, "accounts", where="id ="),
        "22023": lambda: read_table(path, "accounts", hold=timedelta(0)),
    }.items():
        with pytest.raises(txndb.DatabaseError) as raised:
            call()
        assert raised.value.sqlstate == sqlstate
    for call in (
        lambda: read_tables(path, "accounts"),
        lambda: read_tables(path, ["accounts"], where={"acounts": "true"}),
        lambda: read_table(path, "accounts", columns=[]),
        lambda: read_table(path, "accounts", types={"nothing": pyarrow.int8()}),
    ):
        with pytest.raises(txndb.InterfaceError):
            call()
    monkeypatch.setitem(sys.modules, "dask.dataframe", None)
    with pytest.raises(txndb.NotSupportedError, match=r"txndb\[dask\]"):
        read_table(path, "accounts")


@pytest.mark.process
def test_guide_runs_and_a_partition_is_read_again_when_its_node_is_killed(tmp_path, monkeypatch) -> None:
    with LocalCluster(tmp_path, 3, ["--store", "memory"]) as cluster:
        wait_replicated(cluster.nodes)
        by_address = {node.info.sql: node for node in cluster.nodes}
        url = cluster.nodes[0].url
        with txndb.connect(url, autocommit=True) as connection:
            for statement in ACCOUNTS:
                connection.execute(statement)
            for (addresses,) in connection.execute("SELECT sql_addresses FROM txndb_partitions('accounts')"):
                assert sorted(addresses) == sorted(by_address)
            monkeypatch.setenv("DATABASE_URL", url)
            names = {}
            for block in re.findall(r"^```python\n(.*?)^```", GUIDE.read_text("utf-8"), re.M | re.S):
                if "pyspark" not in block:
                    exec(compile(block, GUIDE.name, "exec"), names)
            connection.execute("UPDATE accounts SET balance = 0")

        gateways = []
        execute = Cursor.execute

        def kill_first_gateway(cursor, *arguments):
            gateways.append(re.search("@(.*)/", cursor.connection.where)[1])
            if len(gateways) == 1:
                by_address[gateways[0]].kill()
                cursor.connection._session.reconnects = False  # as if the statement had been sent already
            return execute(cursor, *arguments)

        monkeypatch.setattr(Cursor, "execute", kill_first_gateway)
        monkeypatch.setattr(partitions, "_avoided_until_s", {})
        assert names["accounts"].balance.sum().compute() == 9000
        assert gateways[0] != gateways[-1]
        assert len(gateways) > names["accounts"].npartitions

        cluster.kill()
        source = partitions.Source(parse_target(url), {}, retry_s=0)
        with pytest.raises(txndb.OperationalError, match="cannot connect"):
            partitions.list_partitions(source, ["accounts"], None)
