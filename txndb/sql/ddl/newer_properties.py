"""Refuses to store the properties that PostgreSQL 16 to 18 added while a node that would ignore them may still run."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.releases.versions import Since
from txndb.sql.catalog.definitions import nodes_of
from txndb.sql.catalog.dependencies import definitions_in
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext


def check_newer_properties(c: DdlContext, before: Catalog) -> None:
    """Raise 0A000 if an object that changed since `before` has a property for which the cluster version is too old."""
    if c.kv.version_in_use < Since.POSTGRES_18_OBJECTS:
        for _, changed in c.catalog.changes_since(before):
            for what in () if changed is None else _newer_properties(changed):
                c.needs(what, version=Since.POSTGRES_18_OBJECTS)


def _newer_properties(stored: Descriptor) -> Iterator[str]:
    for definition in definitions_in(stored):
        if definition.tree and any(
            one.kind == "name" and one.fields[2:] for one in nodes_of(definition.tree)
        ):
            yield "definitions that read the system catalog of PostgreSQL 18"
