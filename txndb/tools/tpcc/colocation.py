"""Co-locates the tables of TPC-C by warehouse, and sends each warehouse's clients to its leaseholder (rule N7).

Both are skipped where they are impossible: on PostgreSQL, and for a role that may not create a tablespace.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from txndb.client import Error
from txndb.encoding.keys import group_bucket
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.parameters import STORAGE_PARAMETERS
from txndb.tools.bench_client import Client, NodeAddress, is_txndb
from txndb.tools.connections import BenchConnection

GROUP: Final = "bench_warehouses"
ITEM_TABLESPACE: Final = "txndb_reference"
"""The tablespace of the items, which belong to no warehouse, if the other tables are co-located."""
FRESH_S: Final = 3.0
AVOID_S: Final = 30.0
"""How long a node to which a client could not connect is not tried again."""

_NO_GROUPS: Final = (SqlState.FEATURE_NOT_SUPPORTED, SqlState.SYNTAX_ERROR, SqlState.INSUFFICIENT_PRIVILEGE)
_IS_COLOCATED: Final = f"""SELECT FROM pg_tables
    WHERE schemaname = current_schema AND tablename = 'bench_warehouse' AND tablespace = '{GROUP}'"""
_LEASEHOLDERS: Final = f"""SELECT concat_ws(' ', warehouse, leaseholder, sql_address)
    FROM generate_series(1, $1::int) AS warehouse
        JOIN txndb_internal.buckets ON tablespace = '{GROUP}' AND bucket = txndb_bucket('{GROUP}', warehouse)
    WHERE sql_address IS NOT NULL"""


def bucket_count_for(warehouses: int) -> int:
    """Return the fewest buckets with which each warehouse has its own, or else the most that a group can have."""
    fewest, most = map(int, STORAGE_PARAMETERS["bucket_count"].values)
    for count in range(max(fewest, warehouses), most):
        if len({group_bucket(warehouse, count) for warehouse in range(1, warehouses + 1)}) == warehouses:
            return count
    return most


def create_group(connection: BenchConnection, warehouses: int) -> bool:
    """Replace the group, and return whether there is one. It is kept if another database has tables in it."""
    if not is_txndb(connection):
        return False
    options = f"bucket_count = {bucket_count_for(warehouses)}"
    with _ignoring(*_NO_GROUPS):
        with _ignoring(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE):
            connection.execute(f"DROP TABLESPACE IF EXISTS {GROUP}".encode())
        with _ignoring(SqlState.DUPLICATE_OBJECT):
            connection.execute(f"CREATE TABLESPACE {GROUP} WITH ({options})".encode())
        return True
    return False


@contextmanager
def _ignoring(*sqlstates: str) -> Iterator[None]:
    try:
        yield
    except Error as error:
        if error.sqlstate not in sqlstates:
            raise


class Router:
    """The leaseholders of all warehouses. The clients share it, and the first one that finds it stale reads it anew."""

    def __init__(self, warehouses: int) -> None:
        self._warehouses = warehouses
        self._leaseholders: dict[int, NodeAddress] = {}
        self._stale_s = float("-inf")
        self._avoided_until_s: dict[NodeAddress, float] = {}

    def prepare(self, client: Client) -> bool:
        """Prepare a client for `route`. Return False if the tables are not co-located, so that it must stay."""
        if not client.is_txndb or not client.run(client.prepare("is_colocated", _IS_COLOCATED)):
            return False
        client.prepare("leaseholders", _LEASEHOLDERS)
        return True

    def route(self, client: Client, warehouse: int) -> None:
        """Between two transactions, move a client to its warehouse's leaseholder, if that is known and answers."""
        now_s = time.monotonic()
        if now_s >= self._stale_s:
            self._stale_s = now_s + FRESH_S
            rows = map(str.split, client.fetch_column(b"leaseholders", self._warehouses))
            self._leaseholders = {int(key): NodeAddress(int(node), address) for key, node, address in rows}
        wanted = self._leaseholders.get(warehouse)
        if wanted is None or wanted == client.node or now_s < self._avoided_until_s.get(wanted, now_s):
            return
        if not client.move_to(wanted):
            self._avoided_until_s[wanted] = time.monotonic() + AVOID_S
