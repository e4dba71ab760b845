"""Gives oids to new constraints, defaults and similar parts, and to older ones whose computed oids collide."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import FIRST_USER_ID, PartOid, TableDesc, TypeDesc
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.part_oids import COLLISION_DISTANCE, HasParts, check_part, parts_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext


async def assign_part_oids(c: DdlContext, before: Catalog) -> None:
    """Store the oids of the parts of each object whose parts have changed. Remaining parts keep theirs."""
    for was, now in c.changes_since(before):
        if not isinstance(now, HasParts):
            continue
        kept = {part.key: part.id for part in now.part_oids}  # A restored object comes with new oids.
        if isinstance(was, HasParts):
            if list(parts_of(was)) == list(parts_of(now)):
                continue
            kept |= {part.key: part.id for part in parts_of(was)} | _renamed_checks(was, now)
        await _store(c, now, kept)


def _renamed_checks(was: HasParts, now: HasParts) -> dict[str, int]:
    if not isinstance(was, TableDesc | TypeDesc) or not isinstance(now, TableDesc | TypeDesc):
        return {}
    common_names = {check.name for check in was.checks} & {check.name for check in now.checks}
    return {
        check_part(now, place).key: check_part(was, place).id
        for place, (old, new) in enumerate(zip(was.checks, now.checks, strict=False))
        if common_names.isdisjoint((old.name, new.name)) and old.expression == new.expression
    }


async def _store(c: DdlContext, owner: HasParts, kept: Mapping[str, int]) -> None:
    keys = [part.key for part in parts_of(owner)]
    oids = dict(kept)
    if new_keys := [key for key in keys if key not in kept]:
        oids.update(zip(new_keys, map(oid_of, await c.new_storage_ids(len(new_keys))), strict=True))
    part_oids = tuple(PartOid(key, oids[key]) for key in sorted(keys))
    if part_oids != owner.part_oids:
        c.apply([replace(owner, part_oids=part_oids)])


async def find_collisions(catalog: Catalog, database_id: int) -> dict[int, set[str]]:
    """Return the keys of the parts that have the oid of an older object's part, by the id of their own object."""
    if catalog.highest_id < FIRST_USER_ID + COLLISION_DISTANCE:
        return {}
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


async def resolve_collisions(c: DdlContext, database_id: int) -> None:
    for owner_id, keys in (await find_collisions(c.catalog, database_id)).items():
        owner = c.catalog.by_id(owner_id)
        assert isinstance(owner, HasParts)
        await _store(c, owner, {part.key: part.id for part in parts_of(owner) if part.key not in keys})
