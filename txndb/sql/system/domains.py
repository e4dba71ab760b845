"""The CHECK constraints of domains, as rows of pg_constraint and as definitions."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.sql.catalog.descriptors import CheckDesc, TypeDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.system import objects
from txndb.sql.system.relations import Row, View, handle


def domain_checks(catalog: Catalog, database_id: int) -> Iterator[tuple[int, TypeDesc, CheckDesc]]:
    """Yield each domain CHECK constraint with its oid and its domain."""
    for domain in catalog.types(database_id):
        for place, check in enumerate(domain.checks):
            yield objects.check_oid(domain, place), domain, check


def pg_constraint(view: View) -> Iterator[Row]:
    """List the constraints of tables and domains."""
    yield from objects.pg_constraint(view)
    for oid, domain, check in domain_checks(view.catalog, view.info.database_id):
        yield {
            **dict.fromkeys(("confupdtype", "confdeltype", "confmatchtype"), " "),
            "oid": oid,
            "conname": check.name,
            "connamespace": domain.schema_id,
            "contype": "c",
            "contypid": domain.oid,
            "convalidated": check.valid,
            "conislocal": True,
            "conbin": handle("CHECK", domain.id, domain.checks.index(check)),
        }
