"""TPC-C as a workload of `txndb bench`."""

from __future__ import annotations

from collections.abc import Callable

from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.tools.bench_client import Client
from txndb.tools.connections import BenchConnection
from txndb.tools.tpcc.colocation import Router
from txndb.tools.tpcc.consistency import violated_conditions
from txndb.tools.tpcc.inputs import Scale
from txndb.tools.tpcc.population import Population
from txndb.tools.tpcc.terminal import Terminal


class Tpcc:
    """Loads, runs and checks TPC-C."""

    def __init__(self, scale: Scale) -> None:
        self.scale = scale
        self._router = Router(scale.warehouses)

    def load(self, connection: BenchConnection, rows: int) -> None:
        self.scale = self.scale._replace(items=rows)
        Population(connection, self.scale).load()

    def transaction(self, client: Client) -> Callable[[], None]:
        return Terminal(client, self.scale, self._router).run

    def check(self, connection: BenchConnection) -> None:
        """Raise an error unless the database is consistent."""
        if violated := violated_conditions(connection, self.scale):
            numbers = ", ".join(map(str, violated))
            raise SqlError(
                SqlState.DATA_CORRUPTED, f"the database violates TPC-C's consistency conditions {numbers}"
            )
