"""The functions `pg_reload_conf` and `pg_conf_load_time`, which concern the nodes' certificates, rules and keys."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.types.core import BOOL, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US


async def _nothing_to_reload() -> list[str]:
    return []


class ConfigurationFiles:
    """The files with which the nodes were started. An embedded or simulated node has none."""

    def __init__(self, loaded_us: int) -> None:
        self.loaded_us = loaded_us
        self.reload_everywhere: Callable[[], Awaitable[list[str]]] = _nothing_to_reload
        """Makes all nodes read their files again, and returns what went wrong."""

    def functions(self) -> Iterator[CatalogFunction]:
        yield CatalogFunction("pg_reload_conf", (), BOOL, self._reload, volatility="v")
        yield CatalogFunction("pg_conf_load_time", (), TIMESTAMPTZ, lambda _: self.loaded_us - UNIX_EPOCH_US)

    def _reload(self, context: CatalogContext) -> Datum:
        async def reload() -> bool:
            problems = await self.reload_everywhere()
            for problem in problems:
                context.info.backend.locks.warn(problem)
            return not problems

        if not context.info.acl_checker(context.catalog).superuser:
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, "permission denied for function pg_reload_conf")
        return wait(reload())
