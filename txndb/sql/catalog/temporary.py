"""Decides whether DDL is *private*: whether it changes only temporary objects that no other session can use (rule D12).

Private DDL is stored and numbered like any other, but it ends no lease of another node. Those nodes learn of it when
they renew their leases, or run DDL themselves.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.catalog.descriptors import Descriptor, SchemaDesc, TableDesc
from txndb.sql.catalog.snapshot import Catalog

PREFIX: Final = "pg_temp_"


def temporary_schema_of(catalog: Catalog, found: Descriptor) -> str:
    """Return the name of the temporary schema that an object is or lies in, or "" if there is none."""
    schema = (
        found if isinstance(found, SchemaDesc) else catalog.descriptors.get(getattr(found, "schema_id", 0))
    )
    return schema.name if isinstance(schema, SchemaDesc) and schema.name.startswith(PREFIX) else ""


def is_private(before: Catalog, after: Catalog, own_schema: str) -> bool:
    """Return whether all changes are in the session's temporary schema, and nothing outside it depends on them.

    `after` must record its look-ups, so that the DDL conflicts with one that adds such a dependent.
    """
    if not own_schema:
        return False
    reached: list[Descriptor] = []
    for was, now in after.changes_since(before):
        for catalog, found in ((before, was), (after, now)):
            if found is not None and (temporary_schema_of(catalog, found) != own_schema or _has_job(found)):
                return False
        if now is not None and not isinstance(now, SchemaDesc):
            reached.append(now)
    seen = {found.id for found in reached}
    for found in reached:  # The list grows during this breadth-first search.
        for dependent in after.dependents(found.id):
            if dependent.id not in seen:
                if temporary_schema_of(after, dependent) != own_schema:
                    return False
                seen.add(dependent.id)
                reached.append(dependent)
    return True


def _has_job(found: Descriptor) -> bool:
    """Whether an index may be in the middle of a concurrent build, which another node can take over."""
    return isinstance(found, TableDesc) and not all(index.valid for index in found.indexes)


def without_temporary_changes(before: Catalog, after: Catalog) -> Catalog:
    """Return `after`, but with the temporary objects of `before`."""
    changes = [
        (was, now)
        for was, now in after.changes_since(before)
        if (was is None or temporary_schema_of(before, was))
        and (now is None or temporary_schema_of(after, now))
    ]
    if not changes:
        return after
    return after.with_changes(
        [was for was, _ in changes if was is not None], [now.id for _, now in changes if now is not None]
    )
