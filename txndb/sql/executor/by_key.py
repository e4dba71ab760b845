"""Recognizes the plans that read and write a few rows by their keys. Such statements may share a transaction with those
of other sessions, provided that they behave exactly as in a transaction of their own (rule B4)."""

from __future__ import annotations

from typing import Final

from txndb.sql.binder.modify.fk_relations import keyed_columns
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.plan import physical as ph

ROWS_MAX: Final = 32
"""The most rows that a VALUES list may have."""


def is_by_key(plan: ph.Plan, catalog: Catalog) -> bool:
    """Return whether a plan reads and writes only by key, so that it can share a transaction with other sessions."""
    if plan.calls or plan.changes or plan.needs_own_transaction or plan.wants_constants:
        return False
    if plan.as_of is not None or plan.procedure is not None or plan.choices is not None:
        return False
    root = plan.root
    if isinstance(root, ph.Physical):
        return not (plan.locks or plan.has_effects) and _reads_by_key(root) and reads_table(root)
    return _writes_by_key(root, catalog) and _reads_by_key(ph.rows_of(root))


def uses_reference_table(plan: ph.Plan, uses: frozenset[LookupKey], catalog: Catalog) -> bool:
    """Return whether a plan reads a reference table, or checks a foreign key to one. A batch would lock its rows."""
    object_ids = {*(plan.scanned_tables or ()), *(key for key in uses if isinstance(key, int))}
    found = map(catalog.descriptors.get, object_ids)
    return any(isinstance(table, TableDesc) and table.is_reference for table in found)


def _reads_by_key(node: ph.Physical) -> bool:
    match node:
        case ph.IndexScan():
            return node.point and not node.wait_policy
        case ph.ConstantRows():
            return (len(node.exprs) if node.folded is None else node.folded.rows_max) <= ROWS_MAX
        case ph.ProjectRows() | ph.FilterRows() | ph.LimitRows():
            return all(map(_reads_by_key, node.inputs()))
    return False


def reads_table(node: ph.Physical) -> bool:
    return isinstance(node, ph.IndexScan) or any(map(reads_table, node.inputs()))


def _writes_by_key(plan: ph.ModifyPlan, catalog: Catalog) -> bool:
    table = plan.table
    if plan.inheritance is not None or not isinstance(catalog.descriptors.get(table.id), TableDesc):
        return False
    if any(index.deferral or index.operators for index in table.indexes):
        return False
    if any(key.deferral for key in table.foreign_keys):
        return False
    if isinstance(plan, ph.UpdatePlan) and plan.actions:
        return False
    is_parent = catalog.is_referenced(table.id) or table.ancestor_is_referenced
    return not (is_parent and _may_remove_keys(plan))


def _may_remove_keys(plan: ph.ModifyPlan) -> bool:
    """Whether the statement may delete or change a referenced key, which requires a search for referencing rows."""
    if isinstance(plan, ph.DeletePlan):
        return True
    if isinstance(plan, ph.UpdatePlan):
        assignments = plan.assignments
    elif plan.conflict is not None and plan.conflict.update:
        assignments = plan.conflict.assignments
    else:
        return False
    return not keyed_columns(plan.table).isdisjoint(at for at, _ in (*assignments, *plan.generated))
