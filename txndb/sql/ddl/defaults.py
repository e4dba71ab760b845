"""Sequences in the stored text of defaults."""

from __future__ import annotations

import re
from typing import Final

from txndb.sql.catalog.descriptors import ColumnDesc
from txndb.sql.catalog.names import CatalogNames, split_name
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.plan.expr import Call, Const, Expr, walk
from txndb.sql.types.core import REGCLASS, UNKNOWN

_SEQUENCE: Final = re.compile(r"\b((?:nextval|currval|setval)\()'((?:[^']|'')+)'(?=(?:::regclass)?[,)])")


def sequences_of(column: ColumnDesc) -> set[str]:
    """The names of sequences in the column's default."""
    return {split_name(name.replace("''", "'"))[-1] for _, name in _SEQUENCE.findall(column.default or "")}


def must_name_relations(c: DdlContext, default: Expr) -> Expr:
    """42P01 where a sequence or table that a default names does not exist: it would fail at the first row."""
    names = CatalogNames(CatalogContext(c.catalog, c.info, virtual=c.virtual))
    for node in walk(default):
        if isinstance(node, Call) and node.type.oid == REGCLASS.oid:
            for arg in node.args:
                if isinstance(arg, Const) and arg.type.oid == UNKNOWN.oid and arg.value is not None:
                    names.oid_of("regclass", arg.value)
    return default
