"""Which rows of the system catalogue a query asks for: those of one object, or the whole list.

`WHERE relname = 'x'` uses whatever is called x, and not every relation there is. So DDL on others does not disturb the
transaction (rule D9). A scan that is not understood here uses the list.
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
"""Columns of relations of the system that say which relation or index a row is about."""


def rows_asked_for(below: VirtualRows, conditions: tuple[Expr, ...]) -> VirtualRows:
    """The scan below a filter, told which object the filter names."""
    for condition in conditions:
        if isinstance(condition, Call) and condition.name == "=" and len(condition.args) == 2:
            for column, value in (condition.args, condition.args[::-1]):
                by_oid = isinstance(column, Col) and _is_oid(column.name, below)
                value = _as_written(value)
                given = isinstance(value, Const) or (isinstance(value, Param) and value.index < OUTER_PARAM)
                if isinstance(column, Col) and given and (by_oid or column.name in BY_NAME):
                    return msgspec.structs.replace(below, asked=value, by_oid=by_oid)
    return below


def _is_oid(name: str, below: VirtualRows) -> bool:
    return name in BY_OID or (name == "oid" and below.table.name == "pg_class")


def _as_written(value: Expr) -> Expr:
    """Without a cast that changes only the type."""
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
