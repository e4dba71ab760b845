"""Detection of system catalog scans that ask for one object rather than for all of them.

`WHERE relname = 'x'` depends only on the relations named x, so DDL on other relations does not conflict with the
transaction (rule D9). Any other scan depends on the whole list.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from txndb.sql.plan.expr import OUTER_PARAM, Call, Col, Const, Expr, Param
from txndb.sql.plan.physical import Physical, Root, VirtualRows

BY_NAME: Final = frozenset(
    ("relname", "tablename", "indexname", "sequencename", "table_name", "sequence_name")
)
BY_OID: Final = frozenset(("attrelid", "indrelid", "indexrelid", "conrelid", "adrelid", "seqrelid"))
"""These columns of system catalogs identify the relation or index that a row describes."""


def narrow_catalog_scan(below: VirtualRows, conditions: tuple[Expr, ...]) -> VirtualRows:
    """Record in a catalog scan which object the conditions of the filter above it name, if any."""
    for condition in conditions:
        if isinstance(condition, Call) and condition.name == "=" and len(condition.args) == 2:
            for column, value in (condition.args, condition.args[::-1]):
                by_oid = isinstance(column, Col) and _is_oid(column.name, below)
                value = _strip_relabel(value)
                given = isinstance(value, Const) or (isinstance(value, Param) and value.index < OUTER_PARAM)
                if isinstance(column, Col) and given and (by_oid or column.name in BY_NAME):
                    return msgspec.structs.replace(below, asked=value, by_oid=by_oid)
    return below


def _is_oid(name: str, below: VirtualRows) -> bool:
    return name in BY_OID or (name == "oid" and below.table.name == "pg_class")


def _strip_relabel(value: Expr) -> Expr:
    """Remove casts that change only the type."""
    while isinstance(value, Call) and value.name.startswith("relabel "):
        value = value.args[0]
    return value


def scans_of_one(plan: Root) -> Iterator[VirtualRows]:
    """The scans of a query's plan that ask for one object."""
    if isinstance(plan, VirtualRows) and plan.asked is not None:
        yield plan
    if isinstance(plan, Physical):
        for below in plan.inputs():
            yield from scans_of_one(below)
