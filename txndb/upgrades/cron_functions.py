"""Gives an installation of pg_cron the functions of this release.

The extension's functions are stored like users' ones, so a database keeps those of the release that installed it. Only
their bodies differ between releases, and these use nothing that the previous release lacks.
"""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from txndb.exceptions import ignoring_expected_errors
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.extension_scripts import read_script
from txndb.sql.functions.extensions import CRON
from txndb.sql.parse.ast.routines import CreateRoutine
from txndb.sql.session.shared.services import SqlServices
from txndb.upgrades.maintenance import change_catalog


@cache
def _bodies() -> dict[tuple[str, tuple[str, ...]], str]:
    """Return the body of each function by its name and the names of its arguments."""
    return {
        (node.name.parts[-1], tuple(formal.name for formal in node.formals)): option.value.text
        for node in read_script(CRON.name)
        if isinstance(node, CreateRoutine)
        for option in node.options
        if option.name == "body"
    }


def _renewed_functions(catalog: Catalog, database_id: int) -> list[FunctionDesc]:
    """Return the new descriptors of a database's functions that are outdated."""
    renewed = []
    extension = catalog.extension(database_id, CRON.name)
    for member in map(catalog.by_id, () if extension is None else extension.member_ids):
        if isinstance(member, FunctionDesc):
            body = _bodies()[member.name, tuple(argument.name for argument in member.arguments)]
            if body != member.body:
                renewed.append(replace(member, body=body))
    return renewed


class CronRenewal:
    """Renews the functions at a login, so that even a program that opens an embedded database briefly gets them."""

    def __init__(self, services: SqlServices) -> None:
        self._services = services
        self._is_running = False

    async def before_session(self, catalog: Catalog, database_id: int) -> None:
        """The change may wait for a long transaction. Meanwhile others must get in, if only to end that transaction."""
        if self._is_running or not _renewed_functions(catalog.tracking(None), database_id):
            return

        async def renew(c: DdlContext) -> None:
            if renewed := _renewed_functions(c.catalog, database_id):
                c.apply(renewed)

        self._is_running = True
        try:
            with ignoring_expected_errors():  # The next session tries again.
                await change_catalog(self._services, "upgrade", renew)
        finally:
            self._is_running = False
