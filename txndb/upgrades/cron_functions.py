"""Gives an installation of pg_cron the functions of this release.

The extension's functions are stored like users' ones, so a database keeps those of the release that installed it. Only
their bodies differ between releases, and these use nothing that the previous release lacks.
"""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.objects.extension_scripts import read_script
from txndb.sql.functions.extensions import CRON
from txndb.sql.parse.ast.routines import CreateRoutine


@cache
def _bodies() -> dict[tuple[str, tuple[str, ...]], str]:
    """Return the body of each function by its name and the names of its arguments."""
    return {
        (node.name.parts[-1], tuple(formal.name for formal in node.formals)): option.value.text
        for node in read_script()
        if isinstance(node, CreateRoutine)
        for option in node.options
        if option.name == "body"
    }


def renewed_functions(catalog: Catalog) -> list[FunctionDesc]:
    """Return the new descriptors of the functions that are outdated."""
    renewed = []
    for database in catalog.databases():
        extension = catalog.extension(database.id, CRON.name)
        for member in map(catalog.by_id, () if extension is None else extension.member_ids):
            if isinstance(member, FunctionDesc):
                body = _bodies()[member.name, tuple(argument.name for argument in member.arguments)]
                if body != member.body:
                    renewed.append(replace(member, body=body))
    return renewed


async def renew_functions(c: DdlContext) -> None:
    if renewed := renewed_functions(c.catalog):
        c.apply(renewed)
