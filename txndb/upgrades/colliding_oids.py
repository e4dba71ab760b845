"""Gives new oids to the constraints, defaults and similar parts whose computed oids collide.

Before cluster version 19 these oids were derived from their object's id, and so repeated in a cluster that had created
very many objects. A dump would attach such a part to the wrong object, so the repair precedes a database's sessions.
"""

from __future__ import annotations

import asyncio

from txndb.exceptions import ignoring_expected_errors
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.part_oids import COLLISION_DISTANCE, HasParts, parts_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.part_oids import store_part_oids
from txndb.sql.session.shared.services import SqlServices
from txndb.upgrades.maintenance import change_catalog


class OidRepair:
    """Checks each database once in the life of a process."""

    def __init__(self, services: SqlServices) -> None:
        self._services = services
        self._checked: set[int] = set()
        self._running: list[int] = []
        """The database's id for each check that is running."""

    async def before_session(self, catalog: Catalog, database_id: int, *, is_dump: bool) -> None:
        """The repair may wait for a long transaction. Meanwhile others must get in, if only to end that transaction."""
        if catalog.highest_id < FIRST_USER_ID + COLLISION_DISTANCE or database_id in self._checked:
            return
        if database_id in self._running and not is_dump:
            return

        async def resolve(c: DdlContext) -> None:
            for owner_id, keys in (await _find_collisions(c.catalog, database_id)).items():
                owner = c.catalog.by_id(owner_id)
                assert isinstance(owner, HasParts)
                kept = {part.key: part.id for part in parts_of(owner) if part.key not in keys}
                await store_part_oids(c, owner, kept)

        self._running.append(database_id)
        try:
            with ignoring_expected_errors():  # The next session tries again.
                if await _find_collisions(catalog, database_id):
                    await change_catalog(self._services, "resolving collisions of oids", resolve)
                self._checked = {database_id, *filter(catalog.descriptors.__contains__, self._checked)}
        finally:
            self._running.remove(database_id)


async def _find_collisions(catalog: Catalog, database_id: int) -> dict[int, set[str]]:
    """Return the keys of the parts that have the oid of an older object's part, by the id of their own object."""
    collisions: dict[int, set[str]] = {}
    seen: set[tuple[str, int]] = set()
    for owner in catalog.tracking(None).contents(database_id):
        for part in parts_of(owner) if isinstance(owner, HasParts) else ():
            address = (part.key.partition(" ")[0], part.id)
            if address in seen:
                collisions.setdefault(owner.id, set()).add(part.key)
            seen.add(address)
        await asyncio.sleep(0)
    return collisions
