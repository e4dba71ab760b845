"""Binds both sides of WHERE CURRENT OF: a cursor's query returns hidden primary keys, by which DML finds the row.

DECLARE c CURSOR FOR SELECT a FROM t    => SELECT a, id FROM t
DELETE FROM t WHERE CURRENT OF c        => DELETE FROM t WHERE id = key_part(current_of('c', …), …)
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.query.inheritance import is_append_rel, key_of
from txndb.sql.binder.query.system_columns import Ctid, ctid_of, key_space
from txndb.sql.binder.scalar.functions import make_operator
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.hierarchy import hierarchy
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Const, Expr, Param
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.row_sources import RowKey, RowSource, StoredKey, StoredKeys
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, INT4, OID, RECORD, REFCURSOR, TEXT


def key_columns(
    st: BindContext, table: TableDesc, cols: Sequence[Col]
) -> tuple[StoredKeys, int, tuple[Expr, ...]]:
    """Return the first two fields of a scan's `RowSource`, and the expressions of its columns."""
    catalog = st.catalog.tracking(None)
    if is_append_rel(table):
        keys = catalog.cached(("stored keys", table.id), partial(_keys_of_children, table))
    else:
        keys = {table.id: _stored_key(catalog, table)}
    ctid = ctid_of(catalog, table, cols)
    if isinstance(ctid.fn, Ctid):
        return keys, ctid.fn.space.table_id, ctid.args
    return (
        keys,
        0,
        (Call(RECORD, "row_key", ctid.args, lambda table_id, row: keys[table_id].of(row), volatility="s"),),
    )


def _keys_of_children(table: TableDesc, catalog: Catalog) -> StoredKeys:
    return {child.id: _stored_key(catalog, child) for child in hierarchy(catalog, table).stored.values()}


def _stored_key(catalog: Catalog, table: TableDesc) -> StoredKey:
    return StoredKey(key_space(catalog, table).table_id, table.primary.columns, table.primary.id)


def hidden_keys(st: BindContext, query: ast.Query, scope: Scope, width: int) -> list[Expr]:
    """Return the columns to add after the `width` visible ones of a cursor, and describe them in `st.row_sources`.

    A cursor can change the tables that it locks or, if it locks none, its only table.
    """
    hidden: list[Expr] = []
    for alias, scan in scope.scans.items():
        is_locked = any(
            not clause.of or alias in [name.name for name in clause.of] for clause in query.locking
        )
        if is_locked or len(scope.tables) == 1:
            keys, unique_in_id, columns = key_columns(st, scan.table, scan.columns)
            start = width + len(hidden)
            st.row_sources += (
                RowSource(
                    keys,
                    unique_in_id,
                    start,
                    start + len(columns),
                    may_repeat=len(scope.tables) > 1,
                    is_locked=is_locked,
                ),
            )
            hidden += columns
    return hidden


def _cursor_name(st: BindContext, node: ast.CurrentOf) -> Expr:
    slot = st.variables.slots.get((node.cursor,)) if st.variables is not None else None
    if slot is not None and st.param_types[slot] == REFCURSOR:
        return Param(REFCURSOR, slot)
    return Const(TEXT, node.cursor)


def current_row_conditions(
    st: BindContext, node: ast.CurrentOf, table: TableDesc, cols: Sequence[Col]
) -> tuple[Expr, ...]:
    """Return the conditions that only the cursor's row meets. They need no privilege on the key's columns."""
    if st.resolver is not None:
        raise FeatureNotSupportedError("WHERE CURRENT OF is not supported in BEGIN ATOMIC", position=node.pos)
    st.needs_own_transaction = True
    keys, _, _ = key_columns(st, table, cols)

    def cursor_key(env: EvalContext, cursor: str | None, _table_id: int) -> RowKey:
        if cursor is None:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'cursor variable "{node.cursor}" is null')
        assert env.current_row_key is not None
        return env.current_row_key(cursor, table.name, keys)

    args = _cursor_name(st, node), Const(OID, table.id)
    key = Call(RECORD, "current_of", args, cursor_key, strict=False, volatility="s", needs="session")
    return has_key(st, table, cols, key)


def has_key(st: BindContext, table: TableDesc, cols: Sequence[Col], key: Expr) -> tuple[Expr, ...]:
    """Return the conditions that a scan's row has the `RowKey` to which `key` evaluates."""
    keys, unique_in_id, columns = key_columns(st, table, cols)
    if not unique_in_id:
        return (Call(BOOL, "is_same_row", (*columns, key), _IsSameRow(keys), volatility="s"),)
    return tuple(make_operator(st, "=", *pair) for pair in _with_values(columns, key, unique_in_id))


def cursor_key_in_child(conditions: Sequence[Expr], child: Scan) -> Iterator[tuple[Expr, Expr]]:
    """If a hierarchy's conditions include WHERE CURRENT OF, yield a child's key columns with the values to look up."""
    for condition in conditions:
        if isinstance(condition, Call) and isinstance(condition.fn, _IsSameRow):
            unique_in_id = condition.fn.keys[child.table.id].unique_in_id
            yield from _with_values(key_of(child.table, child.columns), condition.args[1], unique_in_id)


def _with_values(columns: Sequence[Expr], key: Expr, unique_in_id: int) -> Iterator[tuple[Expr, Expr]]:
    for part, column in enumerate(columns, 1):
        args = key, Const(OID, unique_in_id), Const(INT4, part)
        yield column, Call(column.type, "key_part", args, _key_part, strict=False, volatility="s")


def _key_part(key: RowKey, unique_in_id: int, part: int) -> Datum:
    return key[part] if key and key[0] == unique_in_id else None


class _IsSameRow:
    """Compares rows of a hierarchy whose tables share no key."""

    def __init__(self, keys: StoredKeys) -> None:
        self.keys = keys

    def __call__(self, key: RowKey, other: RowKey) -> bool:
        return repr(key) == repr(other)  # A NaN does not equal itself.
