"""Refuses indexes, generated columns and partition keys that use `current_user` or the like.

PostgreSQL refuses them all. Earlier releases accepted them, so existing ones can still be rebuilt and inherited.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import Definition, nodes_of
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import row_binder, syntax_of


def uses_session_values(st: BindContext, table: TableDesc, definition: Definition) -> bool:
    """Whether an expression over a table's columns uses such a value, also as the default of a function's argument."""
    if definition.tree is None:
        return False
    if not any(part.kind in ("value function", "function") for part in nodes_of(definition.tree)):
        return False
    count_before = st.session_value_count
    row_binder(st, table, "index expressions").bind(syntax_of(st.catalog, definition, table))
    return st.session_value_count > count_before


def check_session_values(c: DdlContext, before: Catalog) -> None:
    """After any DDL, raise 42P17 if a table has gained such a definition that it does not inherit."""
    for was, table in c.changes_since(before):
        if not isinstance(table, TableDesc):
            continue
        earlier = was if isinstance(was, TableDesc) else None
        if earlier is not None and list(_definitions(earlier)) == list(_definitions(table)):
            continue
        messages = _complaints(c.inspecting(), table, with_inherited=False)
        if messages and earlier is not None:
            messages -= _complaints(c.statement(before), earlier, with_inherited=True)
        if messages:
            raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, next(iter(messages)))


def _complaints(st: BindContext, table: TableDesc, *, with_inherited: bool) -> Counter[str]:
    """Count the table's definitions that use a session's values, by the message that refuses them."""
    return Counter(
        message
        for definition, message in _definitions(table, with_inherited=with_inherited)
        if uses_session_values(st, table, definition)
    )


def _definitions(table: TableDesc, *, with_inherited: bool = True) -> Iterator[tuple[Definition, str]]:
    """Yield the definitions that must be immutable, each with PostgreSQL's message for one that is not."""
    for part in table.partition_key:
        yield part.expression, "functions in partition key expression must be marked IMMUTABLE"
    for column in table.columns:
        if column.generated is not None and not column.hidden and (with_inherited or column.local):
            yield column.generated, "generation expression is not immutable"
    for index in table.indexes:
        for column in map(table.column_at, index.inputs):
            if column.generated is not None and column.hidden and (with_inherited or not index.parent_id):
                clause = "predicate" if column.position == index.where else "expression"
                yield column.generated, f"functions in index {clause} must be marked IMMUTABLE"
