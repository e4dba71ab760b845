"""DROP and TRUNCATE."""

from __future__ import annotations

import msgspec

from txndb.errors import FeatureNotSupportedError, SqlError, sql_error
from txndb.sql.catalog.acl.lists import TRUNCATE, Owned
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    ColumnDesc,
    Descriptor,
    ForeignKeyDesc,
    FunctionDesc,
    SchemaDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.inheritance import family_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import allocate_ids, sequence_key
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.defaults import sequences_of
from txndb.sql.ddl.extensions import drop_extensions
from txndb.sql.ddl.foreign_keys import drop_referring, referring, without
from txndb.sql.ddl.indexes import without_unused
from txndb.sql.ddl.lookup import find_table, maybe_table, schema_id_of
from txndb.sql.ddl.partitioning.attach import referring_above, without_child
from txndb.sql.ddl.privileges import must_own
from txndb.sql.ddl.schemas import find_object, find_schema, objects_in
from txndb.sql.ddl.sequences import sequence_state
from txndb.sql.ddl.types import drop_type
from txndb.sql.parse import ast

_KINDS = {
    TableDesc: "table",
    ViewDesc: "view",
    SequenceDesc: "sequence",
    TypeDesc: "type",
    FunctionDesc: "function",
}


def _drop_database(c: DdlContext, name: ast.Name, if_exists: bool) -> None:
    found = c.catalog.database(name.name)
    if found is None:
        if not if_exists:
            raise sql_error("3D000", f'database "{name.name}" does not exist')
        c.note(f'database "{name.name}" does not exist, skipping')
        return
    if found.id == c.info.database_id:
        raise sql_error("55006", "cannot drop the currently open database")
    if found.name in ("defaultdb", "postgres"):
        raise sql_error("55006", f'database "{found.name}" cannot be dropped')
    dropped = [found.id]
    for table in c.catalog.tables(found.id):
        dropped.append(table.id)
        _discard_all(c, table)
    for sequence in c.catalog.sequences(found.id):
        dropped.append(sequence.id)
        c.txn.delete(sequence_key(sequence.id))
    dropped += [view.id for view in c.catalog.views(found.id)]
    dropped += [made.id for made in c.catalog.types(found.id)]
    dropped += [function.id for function in c.catalog.functions(found.id)]
    dropped += [schema.id for schema in c.catalog.schemas(found.id) if schema.database_id == found.id]
    c.apply([], dropped)


def _discard_all(c: DdlContext, table: TableDesc) -> None:
    for index in (table.primary, *table.indexes):
        c.discard(table, index)


async def drop(c: DdlContext, node: ast.Drop, *, follows: bool = False) -> str:
    """DROP TABLE, INDEX, DATABASE, SEQUENCE. What `follows` something else by CASCADE goes, whoever owns it."""
    if node.kind == "EXTENSION":
        must_own(c, node.kind, node.names[0])
        return drop_extensions(c, node)
    before = c.catalog
    for name in node.names:
        if not follows:  # one by one: a name may mean another object once the one before it is gone
            must_own(c, node.kind, name, or_its_schema=True)
        match node.kind:
            case "TABLE":
                _drop_table(c, name, node.if_exists)
            case "INDEX":
                _drop_index(c, name, node.if_exists, node.cascade)
            case "DATABASE":
                _drop_database(c, name, node.if_exists)
            case "TYPE" | "DOMAIN":
                drop_type(c, name, node)
            case "SCHEMA":
                _drop_schema(c, name, node)
            case "MATERIALIZED VIEW":
                found = find_object(c, node.kind, name, if_exists=node.if_exists)
                if isinstance(found, TableDesc):
                    _drop_found(c, found)
            case _:
                _drop_other(c, name, node)
    if node.kind in ("TABLE", "SEQUENCE", "SCHEMA"):
        names = ", ".join(name.name for name in node.names)
        what = f"{node.kind.lower()} {names}"
        _leave_families(c, before, what, cascade=node.cascade)
        _drop_keys_to(c, before, what, cascade=node.cascade)
        drop_defaults(c, before, what, node.cascade)
    return f"DROP {node.kind}"


def drop_together(c: DdlContext, objects: list[Owned], *, cascade: bool) -> None:
    """Objects of any kinds, which may depend on each other."""
    before, what = c.catalog, "the objects of the role"
    for listed in sorted(objects, key=lambda one: isinstance(one, SchemaDesc)):
        found = c.catalog.by_id(listed.id)
        if isinstance(found, TableDesc):
            _drop_found(c, found)
        elif isinstance(found, SchemaDesc):
            _drop_schema(c, ast.Name((found.name,)), ast.Drop("SCHEMA", (), cascade=cascade))
        elif found is not None:
            if isinstance(found, SequenceDesc):
                c.txn.delete(sequence_key(found.id))
            c.apply([], [found.id])
    _leave_families(c, before, what, cascade=cascade)
    _drop_keys_to(c, before, what, cascade=cascade)
    drop_defaults(c, before, what, cascade)


def _drop_table(c: DdlContext, name: ast.Name, if_exists: bool) -> None:
    table = maybe_table(c.catalog, c.info, name)
    if table is None:
        _missing_schema(c, name, if_exists)
        if not if_exists:
            raise sql_error("42P01", f'table "{name.name}" does not exist')
        c.note(f'table "{name.name}" does not exist, skipping')
        return
    if table.query:
        hint = "Use DROP MATERIALIZED VIEW to remove a materialized view."
        raise sql_error("42809", f'"{table.name}" is not a table', hint=hint)
    _drop_found(c, table)


def _drop_other(c: DdlContext, name: ast.Name, node: ast.Drop) -> None:
    """A view or a sequence."""
    found = c.catalog.relation(c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name))
    kind = node.kind.lower()
    if found is None:
        _missing_schema(c, name, node.if_exists)
        if not node.if_exists:
            raise sql_error("42P01", f'{kind} "{name.name}" does not exist')
        c.note(f'{kind} "{name.name}" does not exist, skipping')
        return
    if not isinstance(found, ViewDesc if node.kind == "VIEW" else SequenceDesc):
        is_table = isinstance(found, TableDesc) and not found.query
        right = "TABLE" if is_table else "VIEW" if isinstance(found, ViewDesc) else "SEQUENCE"
        hint = f"Use DROP {right} to remove it."
        raise sql_error("42809", f'"{found.name}" is not a {kind}', hint=hint)
    if isinstance(found, SequenceDesc):
        owner = c.catalog.by_id(found.owner_table_id) if found.owner_table_id else None
        if isinstance(owner, TableDesc) and any(col.sequence_id == found.id for col in owner.columns):
            in_use = any(
                col.sequence_id == found.id and found.name in sequences_of(col) for col in owner.columns
            )
            if in_use and not node.cascade:
                raise _sequence_in_use(found, owner)
            columns = tuple(
                msgspec.structs.replace(col, sequence_id=0, default=None if in_use else col.default)
                if col.sequence_id == found.id
                else col
                for col in owner.columns
            )
            c.apply([msgspec.structs.replace(owner, columns=columns)])
        c.txn.delete(sequence_key(found.id))
    c.apply([], [found.id])


def _sequence_in_use(sequence: SequenceDesc, table: TableDesc) -> SqlError:
    column = next(col for col in table.columns if col.sequence_id == sequence.id)
    return sql_error(
        "2BP01",
        f"cannot drop sequence {sequence.name} because other objects depend on it",
        detail=f"default value for column {column.name} of table {table.name} depends on sequence {sequence.name}",
        hint="Use DROP ... CASCADE to drop the dependent objects too.",
    )


def _drop_schema(c: DdlContext, name: ast.Name, node: ast.Drop) -> None:
    schema = find_schema(c, name.name, if_exists=node.if_exists)
    if schema is None:
        return
    if schema.id == PUBLIC_SCHEMA_ID:
        raise FeatureNotSupportedError("the schema public cannot be dropped", position=node.pos)
    held = [found for found in objects_in(c, schema) if not getattr(found, "owner_table_id", 0)]
    made = [found for found in c.catalog.types(c.info.database_id) if found.schema_id == schema.id]
    functions = [found for found in c.catalog.functions(c.info.database_id) if found.schema_id == schema.id]
    inside: list[Descriptor] = [*held, *made, *functions]
    c.cascade(
        f"schema {schema.name}", [f"{_KINDS[type(d)]} {schema.name}.{d.name}" for d in inside], node.cascade
    )
    c.apply([], [function.id for function in functions])
    for found in held:
        if isinstance(found, TableDesc):
            _drop_found(c, found)
        elif c.catalog.by_id(found.id) is not None:
            c.apply([], [found.id])
    c.apply([], [*(stored.id for stored in made), schema.id])


def _drop_found(c: DdlContext, table: TableDesc) -> None:
    c.must_have_settled(table, "DROP TABLE")
    without(c, table, [key for key in table.foreign_keys if key.table_id != table.id])
    dropped = [table.id]
    for column in table.columns:
        if column.sequence_id:
            dropped.append(column.sequence_id)
            c.txn.delete(sequence_key(column.sequence_id))
    _discard_all(c, table)
    c.apply([], dropped)


def _leave_families(c: DdlContext, before: Catalog, what: str, *, cascade: bool) -> None:
    """Of the tables that went since `before`: partitions go too, other children by CASCADE; parents forget them."""
    gone = [t for t in before.tracking(None).tables(c.info.database_id) if t.id not in c.catalog.descriptors]
    for table in gone:
        for child_id in table.child_ids:
            if isinstance(child := c.catalog.by_id(child_id), TableDesc):
                c.cascade(what, [] if table.strategy else [f"table {child.name}"], cascade)
                _drop_found(c, child)
                gone.append(child)
    for table in gone:
        for parent_id in table.parent_ids:
            if isinstance(parent := c.catalog.by_id(parent_id), TableDesc):
                c.apply([without_child(parent, table.id)])
                if parent.strategy:
                    drop_referring(
                        c, referring_above(c, parent), what, f"table {table.name}", cascade=cascade
                    )


def _drop_keys_to(c: DdlContext, before: Catalog, what: str, *, cascade: bool) -> None:
    """Foreign keys of other tables to those that went with `what` since `before`."""
    here = c.info.database_id
    before, after = before.tracking(None), c.catalog.tracking(None)
    needing: list[tuple[TableDesc, ForeignKeyDesc]] = []
    on = ""
    for table in before.tables(here):
        if after.by_id(table.id) is None:
            for child_id in table.referenced_by:
                child = after.by_id(child_id)
                if isinstance(child, TableDesc):
                    needing += [(child, key) for key in child.foreign_keys if key.table_id == table.id]
                    on = f"table {table.name}"
    drop_referring(c, needing, what, on, cascade=cascade)


def drop_defaults(c: DdlContext, before: Catalog, what: str, cascade: bool) -> None:
    """Defaults that name a sequence which went with `what` since `before`: they go as well by CASCADE, else 2BP01."""
    here = c.info.database_id
    # Nothing is noted: whoever adds such a default looks up the sequence, which this changes (D9).
    before, after = before.tracking(None), c.catalog.tracking(None)
    gone = {s.name for s in before.sequences(here)} - {s.name for s in after.sequences(here)}
    if not gone:
        return
    users = [(t, col) for t in after.tables(here) for col in t.columns if gone & sequences_of(col)]
    if not users:
        return
    defaults = [f"default value for column {column.name} of table {table.name}" for table, column in users]
    if not cascade:
        raise sql_error(
            "2BP01",
            f"cannot drop {what} because other objects depend on it",
            detail="\n".join(
                f"{default} depends on sequence {min(gone & sequences_of(column))}"
                for default, (_, column) in zip(defaults, users, strict=True)
            ),
            hint="Use DROP ... CASCADE to drop the dependent objects too.",
        )
    c.cascaded += defaults
    for table in {table.id: table for table, _ in users}.values():
        columns = tuple(
            msgspec.structs.replace(column, default=None) if (table, column) in users else column
            for column in table.columns
        )
        c.apply([msgspec.structs.replace(table, columns=columns)])


def _missing_schema(c: DdlContext, name: ast.Name, if_exists: bool) -> None:
    """3F000 if the name's schema does not exist, which IF EXISTS forgives; 42501 for a table of the system's."""
    if c.virtual.find(name.schema or "pg_catalog", name.name) is not None:
        raise sql_error("42501", f'permission denied: "{name.name}" is a system catalog')
    if (
        not if_exists
        and name.schema is not None
        and c.catalog.schema(name.schema, c.info.database_id) is None
    ):
        raise sql_error("3F000", f'schema "{name.schema}" does not exist')


def _drop_index(c: DdlContext, name: ast.Name, if_exists: bool, cascade: bool) -> None:
    found = c.catalog.index(c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name))
    if found is None:
        if (
            c.catalog.relation(c.info.database_id, name.name, schema_id_of(c.catalog, c.info, name))
            is not None
        ):
            raise sql_error("42809", f'"{name.name}" is not an index')
        _missing_schema(c, name, if_exists)
        if not if_exists:
            raise sql_error("42704", f'index "{name.name}" does not exist')
        c.note(f'index "{name.name}" does not exist, skipping')
        return
    table, index = found
    if index.constraint or index.id == table.primary.id:
        raise sql_error(
            "2BP01",
            f"cannot drop index {index.name} because constraint {index.name} on table {table.name} requires it",
            hint=f"You can drop constraint {index.name} on table {table.name} instead.",
        )
    needing = [
        (child, key) for child, key in referring(c, table) if table.referenced_index(key.referenced) == index
    ]
    drop_referring(c, needing, f"index {index.name}", f"index {index.name}", cascade=cascade)
    found_again = c.catalog.by_id(table.id)
    assert isinstance(found_again, TableDesc)
    table = found_again
    c.discard(table, index)
    kept = tuple(i for i in table.indexes if i.id != index.id)
    c.apply([without_unused(msgspec.structs.replace(table, indexes=kept))])


def truncated_tables(c: DdlContext, node: ast.Truncate) -> list[TableDesc]:
    """All that a TRUNCATE empties."""
    tables: list[TableDesc] = []
    for name in node.tables:
        if maybe_table(c.catalog, c.info, name) is None:
            _missing_schema(c, name, if_exists=True)
        table = find_table(c.catalog, c.info, name)
        c.authority.must_have(table, TRUNCATE)
        if name.only and table.strategy:
            raise sql_error("42809", "cannot truncate only a partitioned table")
        tables += [table] if name.only else family_of(c.catalog, table)
    return _with_referring(c, tables, cascade=node.cascade)


async def truncate(c: DdlContext, node: ast.Truncate) -> str:
    """TRUNCATE: every index gets a new id, so that its old data is garbage."""
    for table in truncated_tables(c, node):
        first = await allocate_ids(c.kv, 1 + len(table.indexes))
        _discard_all(c, table)
        primary = msgspec.structs.replace(table.primary, id=first)
        indexes = tuple(
            msgspec.structs.replace(index, id=first + i) for i, index in enumerate(table.indexes, 1)
        )
        table = msgspec.structs.replace(table, primary=primary, indexes=indexes)
        if node.restart_identity:
            table = await _restart_identity(c, table)
        c.apply([table])
    return "TRUNCATE TABLE"


def _with_referring(c: DdlContext, tables: list[TableDesc], *, cascade: bool) -> list[TableDesc]:
    """The tables to be emptied, each once, and by CASCADE those that refer to them; else these must be among them."""
    found = {table.id: table for table in tables}
    queue = list(found.values())
    for table in queue:
        c.must_have_settled(table, "TRUNCATE")
        for child, _ in referring_above(c, table):
            if child.id in found:
                continue
            if not cascade:
                raise sql_error(
                    "0A000",
                    "cannot truncate a table referenced in a foreign key constraint",
                    detail=f'Table "{child.name}" references "{table.name}".',
                    hint=f'Truncate table "{child.name}" at the same time, or use TRUNCATE ... CASCADE.',
                )
            c.authority.must_have(child, TRUNCATE)
            c.note(f'truncate cascades to table "{child.name}"')
            found[child.id] = child
            queue.append(child)
    return queue


async def _restart_identity(c: DdlContext, table: TableDesc) -> TableDesc:
    """New ids for the table's sequences: the blocks that nodes still have of the old ones are nobody's any more."""
    columns: list[ColumnDesc] = []
    for column in table.columns:
        sequence = c.catalog.by_id(column.sequence_id) if column.sequence_id else None
        if isinstance(sequence, SequenceDesc):
            c.authority.must_own(sequence)
            fresh = await allocate_ids(c.kv, 1)
            c.txn.delete(sequence_key(sequence.id))
            sequence_state(c).follow_restart(sequence.id, fresh)
            c.apply([msgspec.structs.replace(sequence, id=fresh)], [sequence.id])
            column = msgspec.structs.replace(column, sequence_id=fresh)
        columns.append(column)
    return msgspec.structs.replace(table, columns=tuple(columns))
