"""The dependency graph: which objects each catalog object needs in order to exist."""

from __future__ import annotations

from txndb.sql.catalog.descriptors import Descriptor, FunctionDesc, TableDesc, ViewDesc


def referenced_ids(descriptor: Descriptor) -> set[int]:
    """Return the ids of the relations, types and functions that an object depends on."""
    match descriptor:
        case ViewDesc() | FunctionDesc():
            return set(descriptor.uses)
        case TableDesc():
            return {*descriptor.parent_ids, *(key.table_id for key in descriptor.foreign_keys)}
    return set()
