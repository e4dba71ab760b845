"""Gives oids to new constraints, defaults and similar parts."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import PartOid, TableDesc, TypeDesc
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.part_oids import HasParts, check_part, parts_of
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
        await store_part_oids(c, now, kept)


def _renamed_checks(was: HasParts, now: HasParts) -> dict[str, int]:
    if not isinstance(was, TableDesc | TypeDesc) or not isinstance(now, TableDesc | TypeDesc):
        return {}
    common_names = {check.name for check in was.checks} & {check.name for check in now.checks}
    return {
        check_part(now, place).key: check_part(was, place).id
        for place, (old, new) in enumerate(zip(was.checks, now.checks, strict=False))
        if common_names.isdisjoint((old.name, new.name)) and old.expression == new.expression
    }


async def store_part_oids(c: DdlContext, owner: HasParts, kept: Mapping[str, int]) -> None:
    """Store the oids of an object's parts, with a new one for each part that is not in `kept`."""
    keys = [part.key for part in parts_of(owner)]
    oids = dict(kept)
    if new_keys := [key for key in keys if key not in kept]:
        oids.update(zip(new_keys, map(oid_of, await c.new_storage_ids(len(new_keys))), strict=True))
    part_oids = tuple(PartOid(key, oids[key]) for key in sorted(keys))
    if part_oids != owner.part_oids:
        c.apply([replace(owner, part_oids=part_oids)])
