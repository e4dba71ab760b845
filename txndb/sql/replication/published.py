"""What a consumer that names several publications receives of a table: the actions, the columns and the rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import filterfalse
from typing import NamedTuple

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, ColumnDesc, PublicationDesc, TableDesc, column_type
from txndb.sql.catalog.inheritance import table_of, visible_columns
from txndb.sql.catalog.publications import (
    identity_columns,
    is_publishable,
    lineage_of,
    only_truncates_roots,
    published_as,
    published_columns,
    replica_identity,
    restriction_of,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo, VirtualSchemas
from txndb.sql.ddl.expressions.definitions import value_binder
from txndb.sql.executor.codegen import Codegen, Row, row_condition
from txndb.sql.types.context import EvalContext

__all__ = [
    "Publishing",
    "identity_columns",
    "is_publishable",
    "only_truncates_roots",
    "publishing",
    "replica_identity",
    "row_filter",
]


class Publishing(NamedTuple):
    """How the changes of one table are sent."""

    relation: TableDesc
    """The table itself or, under `publish_via_partition_root`, its highest published ancestor."""
    actions: frozenset[str]
    columns: tuple[ColumnDesc, ...]
    """The columns of `relation` that are sent."""
    publications: tuple[PublicationDesc, ...]
    """The publications that send the table as `relation`. Only their row filters count."""


def publishing(
    catalog: Catalog, publications: Sequence[PublicationDesc], table: TableDesc
) -> Publishing | None:
    """Combine publications for a table that stores rows. Return None if none of them includes it.

    Raise 0A000 if their column lists differ.
    """
    if not is_publishable(catalog, table):
        return None
    by_relation: dict[int, list[PublicationDesc]] = {}
    actions: set[str] = set()
    including = [publication for publication in publications if published_as(catalog, publication, table)]
    for publication in list(filterfalse(only_truncates_roots, including)) or including:
        relation = published_as(catalog, publication, table)
        assert relation is not None
        by_relation.setdefault(relation.id, []).append(publication)
        actions.update(publication.actions)
    for relation in reversed(lineage_of(catalog, table)):
        if chosen := by_relation.get(relation.id):
            return Publishing(
                relation, frozenset(actions), _common_columns(catalog, chosen, relation), tuple(chosen)
            )
    return None


def _common_columns(
    catalog: Catalog, publications: Sequence[PublicationDesc], relation: TableDesc
) -> tuple[ColumnDesc, ...]:
    first, *others = (published_columns(publication, relation) for publication in publications)
    if any(columns != first for columns in others):
        name = f"{catalog.descriptors[relation.schema_id].name}.{relation.name}"
        raise FeatureNotSupportedError(
            f'cannot use different column lists for table "{name}" in different publications'
        )
    return first


def row_filter(
    catalog: Catalog,
    publishing: Publishing,
    table: TableDesc,
    action: str,
    info: SessionInfo,
    virtual: VirtualSchemas,
    env: EvalContext,
) -> Callable[[Row], bool] | None:
    """Compile the test of whether a decoded row of `table` is sent for an action. Return None if all rows are.

    `table` may be the layout from before a rewrite. A filter matches no row of a layout that it does not fit.
    """
    filters = _filters(publishing, action)
    if not filters:
        return None
    owner = table_of(catalog, publishing.relation.id)
    context = BindContext(catalog, replace(info, role_id=ROOT_ROLE_ID), virtual, [], env)
    stored = stored_columns(catalog, table, owner)
    binder = value_binder(context, _with_stored_types(owner, stored), "publication WHERE expressions")
    layout = {position: column.position for position, column in stored.items()}
    conditions = []
    for definition in filters:
        try:
            conditions.append(
                binder.bind_condition(restore_as_statement(catalog, definition, owner), "PUBLICATION WHERE")
            )
        except SqlError:
            if table.primary.id == table_of(catalog, table.id).primary.id:
                raise
    tests = [row_condition(Codegen(layout, 0), (condition,)) for condition in conditions]
    return lambda row: any(test(row, (), env) for test in tests)


def _filters(publishing: Publishing, action: str) -> list[Definition]:
    """Return the filters of which a row must pass one, or [] if a publication sends all rows."""
    filters = []
    for publication in publishing.publications:
        if action in publication.actions:
            member = restriction_of(publication, publishing.relation)
            if member is None or member.row_filter is None:
                return []
            filters.append(member.row_filter)
    return filters


def stored_columns(catalog: Catalog, table: TableDesc, relation: TableDesc) -> dict[int, ColumnDesc]:
    """Return the columns of a layout by their positions in `relation`, which is that layout or an ancestor."""
    stored = {column.position: column for column in visible_columns(table).values()}
    if relation.id == table.id:
        return stored
    current = visible_columns(table_of(catalog, table.id))
    return {
        column.position: stored[current[name].position]
        for name, column in visible_columns(relation).items()
        if current[name].position in stored
    }


def _with_stored_types(owner: TableDesc, stored: dict[int, ColumnDesc]) -> TableDesc:
    """Return a filter's table with only those columns that a layout stores with a similar type, and with that type."""
    columns = tuple(
        replace(stored[column.position], name=column.name, position=column.position)
        for column in visible_columns(owner).values()
        if column.position in stored
        and column_type(stored[column.position]).category == column_type(column).category
    )
    return replace(owner, columns=columns)
