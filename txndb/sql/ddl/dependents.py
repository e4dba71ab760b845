"""Drops objects together with their dependents, by following the dependency graph (`catalog.dependencies`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import with_yield_points
from txndb.sql.catalog.acl.lists import noun
from txndb.sql.catalog.dependencies import PARTS, Address, Edge, edges_of
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    CheckDesc,
    ColumnDesc,
    Descriptor,
    ExtensionDesc,
    FunctionDesc,
    IndexDesc,
    PublishedSchema,
    PublishedTable,
    SchemaDesc,
    SearchDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import sequence_key
from txndb.sql.catalog.visibility import printed_name, signature_of
from txndb.sql.ddl.context import VISIT_STEPS, DdlContext
from txndb.sql.ddl.index_data.backfill import without_primary_key
from txndb.sql.ddl.index_data.index_columns import drop_unused_columns
from txndb.sql.ddl.partitioning.attach import foreign_keys_to_ancestors, without_child
from txndb.sql.functions.extensions import EXTENSIONS


def key_of(part: Any) -> object:
    if isinstance(part, ColumnDesc):
        return part.position
    return part.name if isinstance(part, CheckDesc) else part.id


def part_at(catalog: Catalog, address: Address) -> Any:
    parts = getattr(catalog.descriptors[address.object_id], PARTS[address.part].field)
    return next(part for part in parts if key_of(part) == address.key)


def describe(c: DdlContext, address: Address) -> str:
    """Return the description of an object, or of a part of one such as a column or an index, for error messages."""
    found = c.catalog.descriptors[address.object_id]
    if isinstance(found, FunctionDesc):
        whole = f"function {signature_of(c.naming, found)}"
    elif isinstance(found, TableDesc | ViewDesc | SequenceDesc | TypeDesc | SearchDesc):
        whole = f"{noun(found)} {printed_name(c.naming, found)}"
    else:
        whole = f"{found.KIND.name} {found.name}"
    if address.part not in PARTS:
        return whole
    part = part_at(c.catalog, address)
    if isinstance(part, PublishedTable | PublishedSchema):
        object_id = part.table_id if isinstance(part, PublishedTable) else part.schema_id
        return PARTS[address.part].description.format(describe(c, Address(object_id)), whole)
    is_constraint = isinstance(part, IndexDesc) and part.constraint
    return PARTS["check" if is_constraint else address.part].description.format(part.name, whole)


def edges_to(c: DdlContext, address: Address) -> Iterator[Edge]:
    """Yield the dependency edges that point to `address`, whose sources are the objects that depend on it.

    The address is either a part of an object, such as a column or an index, or a whole object including all its parts.
    """
    found = c.catalog.descriptors[address.object_id]
    if isinstance(found, SchemaDesc):
        yield from (
            Edge(Address(one.id), address) for one in c.catalog.in_schema(c.info.database_id, found.id)
        )
        for publication in c.catalog.publications_naming(c.info.database_id, found.id):
            yield from (edge for edge in edges_of(publication) if edge.target == address)
    if isinstance(found, ExtensionDesc):
        edges = (edge for one in c.catalog.users_of(found.database_id, found.name) for edge in edges_of(one))
        yield from (edge for edge in edges if edge.target.object_id == EXTENSIONS[found.name].id)
        yield from (Edge(Address(member_id), address, automatic=True) for member_id in found.member_ids)
    if address.part not in ("", "column", "index") or isinstance(found, SchemaDesc):
        return
    sources = with_yield_points((found, *c.catalog.dependents(found.id)), 2 * VISIT_STEPS)
    for edge in chain.from_iterable(map(edges_of, sources)):
        target = edge.target
        if target.object_id == found.id and target.part == "key" and isinstance(found, TableDesc):
            index = found.primary if target.key is None else found.referenced_index(*target.key)
            target = Address(found.id, "index", index and index.id)
        if target == address or (not address.part and target.object_id == found.id):
            yield edge


def _edges_of_keys_above(c: DdlContext, address: Address, seen_ids: set[int]) -> Iterator[Edge]:
    """Yield the edges to a partition from the foreign keys to its ancestors, which need all their partitions."""
    found = c.catalog.descriptors[address.object_id]
    if isinstance(found, TableDesc) and found.bound is not None and not address.part:
        for table, key in foreign_keys_to_ancestors(c, table_of(c.catalog, found.parent_ids[0]), seen_ids):
            yield Edge(Address(table.id, "foreign key", key.id), address)


def causes_of(c: DdlContext, addresses: Sequence[Address]) -> dict[Address, Address | None]:
    """Return these objects or parts, and all that depends on them.

    Each maps to the object whose drop cascades to it, or to None if it is dropped even without CASCADE.
    """
    causes: dict[Address, Address | None] = dict.fromkeys(addresses)
    queue = list(causes)
    seen_ids: set[int] = set()
    visited: set[Address] = set()
    for address in with_yield_points(queue, 1):
        if Address(address.object_id) in visited:  # The edges to an object include those to its parts.
            continue
        visited.add(address)
        for source, _, automatic in chain(edges_to(c, address), _edges_of_keys_above(c, address, seen_ids)):
            source = Address(source.object_id) if source.part == "rule" else source
            if source not in causes:
                queue.append(source)
            causes[source] = None if automatic else causes.get(source, address)
    return causes


async def drop_objects(c: DdlContext, addresses: Sequence[Address], *, cascade: bool) -> None:
    """Drop objects, or parts of objects such as columns, together with everything that depends on them.

    Automatic dependents, such as an index on a dropped column, are always dropped. Without `cascade`, any other
    dependent raises 2BP01.
    """
    causes = causes_of(c, addresses)
    doomed = [address for address in causes if not (address.part and Address(address.object_id) in causes)]
    reported = [
        (describe(c, address), cause)
        for address in with_yield_points(doomed, 1)
        if (cause := causes[address])
        and not (address.part == "foreign key" and part_at(c.catalog, address).parent_id)
    ]
    if reported and not cascade:
        what = f"{describe(c, addresses[0])} because other objects depend on it"
        raise sql_error(
            SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
            f"cannot drop {'desired object(s) because other objects depend on them' if addresses[1:] else what}",
            detail="\n".join(f"{dependent} depends on {describe(c, cause)}" for dependent, cause in reported),
            hint="Use DROP ... CASCADE to drop the dependent objects too.",
        )
    c.cascaded += [dependent for dependent, _ in reported]
    for address in doomed:
        if not address.part:
            _remove_object(c, c.catalog.descriptors[address.object_id])
    for address in sorted((one for one in doomed if one.part), key=lambda one: _turn(c, one)):
        c.apply([await _without_part(c, c.catalog.descriptors[address.object_id], address)])


def _turn(c: DdlContext, address: Address) -> tuple[int, bool]:
    """Return the sort key for the order in which the indexes, constraints and columns of an object are dropped.

    Columns come last. The primary key follows the other indexes, because its removal gives them new ids.
    """
    found = c.catalog.descriptors[address.object_id]
    return list(PARTS).index(address.part), isinstance(found, TableDesc) and address.key == found.primary.id


def _remove_object(c: DdlContext, found: Descriptor) -> None:
    if isinstance(found, TableDesc):
        c.check_no_pending_checks(found, "DROP TABLE")
        c.discard(found, *found.all_indexes)
        for parent in map(c.catalog.by_id, found.parent_ids):
            if isinstance(parent, TableDesc):
                c.apply([without_child(parent, found.id)])
    elif isinstance(found, SequenceDesc):
        c.txn.delete(sequence_key(found.storage_id))
        if isinstance(table := c.catalog.by_id(found.owner_table_id), TableDesc):
            columns = (
                replace(k, sequence_id=0, identity="") if k.sequence_id == found.id else k
                for k in table.columns
            )
            c.apply([replace(table, columns=tuple(columns))])
    if found.id == PUBLIC_SCHEMA_ID:
        acls = tuple(one for one in c.database.default_acls if one.schema_id != found.id)
        c.apply([replace(c.database, public_dropped=True, default_acls=acls)])
    else:
        c.apply([], [found.id])


async def _without_part(c: DdlContext, owner: Any, address: Address) -> Any:
    part = part_at(c.catalog, address)
    field = PARTS[address.part].field
    match address.part:
        case "index" if part is owner.primary:
            return await without_primary_key(c, owner)
        case "index":
            c.discard(owner, part)
            return drop_unused_columns(
                replace(owner, indexes=tuple(one for one in owner.indexes if one is not part))
            )
        case "default":
            return replace(
                owner, columns=tuple(replace(k, default=None) if k is part else k for k in owner.columns)
            )
    return replace(owner, **{field: tuple(one for one in getattr(owner, field) if one is not part)})


def check_type_change(c: DdlContext, owner: TableDesc | TypeDesc, position: int) -> None:
    """Raise 0A000 if a column's type cannot be changed, because an object such as a view, trigger or policy uses it."""
    column = Address(owner.id, "column", position)
    users = {"rule": "by a view or rule", "column": "by a generated column"}
    users |= {"trigger": "in a trigger definition", "policy": "in a policy definition"}
    users |= {"published table": "by a publication WHERE clause"}
    for source, _, automatic in edges_to(c, column):
        if not automatic and source.part != "foreign key":
            is_function = isinstance(c.catalog.descriptors[source.object_id], FunctionDesc)
            user = (
                "by a function or procedure" if is_function else users.get(source.part, "by another object")
            )
            detail = f'{describe(c, source)} depends on column "{part_at(c.catalog, column).name}"'
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, f"cannot alter type of a column used {user}", detail=detail
            )
