"""The system columns of a table: `tableoid`, `ctid`, `xmin` and `xmax`. Each is computed from the row.

`ctid` stands for the primary key (`types.tid`). `xmin` is a checksum of the row's values, so it is known before the
commit, and differs between statements that share one. `xmax` is 0, except in what an upsert returns for an updated row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from zlib import crc32

import msgspec

from txndb.encoding.rows import pack_row, written
from txndb.sql.binder.inheritance import TABLEOID, is_append_rel, key_of
from txndb.sql.binder.privileges import RelationPrivileges
from txndb.sql.binder.scope import ScopeColumn
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.plan.expr import Call, Case, Col, Const, Expr, IsTest
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, OID, TID, XID

_WHOLE_TABLE: Final = -1
"""No grant on a column covers this position, so it needs the privilege on the table."""


class Ctid(msgspec.Struct, frozen=True):
    """The function that computes `ctid` from the key columns of one table."""

    table_id: int

    def __call__(self, env: EvalContext, *key: Any) -> int:
        return env.ctids.of_row(env.txn_time_us, self.table_id, key)


def system_columns(
    table: TableDesc, cols: Sequence[Col], alias: str, required: RelationPrivileges | None = None
) -> list[ScopeColumn]:
    """Return the system columns of a scan. They are NULL on the null-extended side of an outer join."""
    key = key_of(table, cols)
    exists = IsTest(BOOL, key[0], "NULL", True)

    def of_row(value: Expr) -> Expr:
        return Case(value.type, ((exists, value),), Const(value.type, None))

    visible = {c.name: col for c, col in zip(table.columns, cols, strict=True) if not c.hidden}
    table_oid = key[0] if is_append_rel(table) else of_row(Const(OID, table.id))
    if table.strategy and table.has_primary_key:
        key = tuple(visible[table.column_at(position).name] for position in table.primary.columns)
    values = {
        "ctid": Call(TID, "ctid", key, Ctid(table.id), volatility="s", needs="session"),
        "xmin": of_row(xmin_of(tuple(visible.values()))),
        "xmax": of_row(Const(XID, 0)),
    }
    source = None if required is None else (required, _WHOLE_TABLE)
    return [ScopeColumn(TABLEOID, alias, table_oid, starred=False, listed=False)] + [
        ScopeColumn(name, alias, value, starred=False, listed=False, source=source)
        for name, value in values.items()
        if name not in visible
    ]


def xmin_of(values: tuple[Expr, ...]) -> Expr:
    return Call(XID, "xmin", values, _checksum, strict=False, volatility="s")


def _checksum(*values: Any) -> int:
    return crc32(pack_row(list(map(written, values)))) or 1


def with_upsert_xmax(columns: Sequence[ScopeColumn], was_updated: Col) -> list[ScopeColumn]:
    """Return the columns for the RETURNING of an upsert, in which `xmax` is `xmin` for an updated row."""
    system = {column.name: column.col for column in columns if not column.listed}
    if not {"xmin", "xmax"} <= system.keys():
        return list(columns)
    xmax = Case(XID, ((was_updated, system["xmin"]),), Const(XID, 0))
    return [msgspec.structs.replace(one, col=xmax) if one.name == "xmax" else one for one in columns]
