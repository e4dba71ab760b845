"""What depends on functions, types, relations and columns that were dropped: it goes too by CASCADE, else 2BP01."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import FunctionDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.readset import relations_of
from txndb.sql.catalog.signatures import qualified, signature_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.columns import drop_column
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.drop import drop
from txndb.sql.ddl.mentions import KeptText, mentions_in, texts_with
from txndb.sql.ddl.partitioning.keys import key_columns
from txndb.sql.ddl.triggers import without_triggers_of
from txndb.sql.parse import ast
from txndb.sql.types.core import USER_TYPES, type_owner

Remove = Callable[[], Awaitable[object]]
_Named = TableDesc | ViewDesc | TypeDesc | FunctionDesc


def _title(catalog: Catalog, found: _Named) -> str:
    if isinstance(found, FunctionDesc):
        return f"function {signature_of(catalog, found)}"
    kind = (
        "type"
        if isinstance(found, TypeDesc)
        else "view"
        if isinstance(found, ViewDesc)
        else "materialized view"
        if found.query
        else "table"
    )
    return f"{kind} {qualified(catalog, found)}"


async def drop_dependents(c: DdlContext, before: Catalog, *, cascade: bool) -> None:
    """Of all that has gone since `before`, and of what goes with it."""
    old = before.tracking(None)
    while True:
        gone = {
            d.id: d
            for d in old.descriptors.values()
            if d.id not in c.catalog.descriptors and isinstance(d, _Named)
        }
        if any(
            isinstance(d, TypeDesc | FunctionDesc) or getattr(d, "is_column_type", False)
            for d in gone.values()
        ):
            c.catalog.note((relations_of(c.info.database_id),))  # no new dependent may commit meanwhile (D9)
        found = dict(_dependents(c, old, gone)) if gone else {}
        if not found:
            return
        c.cascade(", ".join(_title(old, d) for d in gone.values()), list(found), cascade)
        for remove in found.values():
            await remove()


async def drop_users_of_columns(c: DdlContext, before: Catalog, *, cascade: bool) -> None:
    """Unquoted function bodies and materialised views that mean nothing without a column that has gone."""
    for was in before.descriptors.values():
        now = c.catalog.descriptors.get(was.id)
        if now is was or not (isinstance(was, TableDesc) and isinstance(now, TableDesc)):
            continue
        left = {column.position for column in now.columns}
        gone = [column.name for column in was.columns if not column.hidden and column.position not in left]
        for kept in texts_with(c, c.catalog, gone) if gone else ():
            if kept.is_statement and not isinstance(kept.owner, ViewDesc):
                if mentions_in(c, before, kept) and not mentions_in(c, c.catalog, kept):
                    dropped = f"column {', '.join(gone)} of {_title(before, was)}"
                    c.cascade(dropped, [_title(before, kept.owner)], cascade)
                    await _drop_whole(c, kept.owner)


def _dependents(c: DdlContext, old: Catalog, gone: Mapping[int, _Named]) -> Iterator[tuple[str, Remove]]:
    def is_gone(oid: int, domain_id: int) -> bool:
        return domain_id in gone or (oid >= USER_TYPES and type_owner(oid) in gone)

    for kept in texts_with(c, c.catalog, [d.name for d in gone.values()]):
        if any(found in gone for found, _ in mentions_in(c, old, kept)):
            yield from _holder(c, old, kept)
    for owner in c.catalog.descriptors.values():
        if not isinstance(owner, _Named):
            continue
        parts = (*owner.arguments, owner.result) if isinstance(owner, FunctionDesc) else owner.columns
        typed = [
            part
            for part in parts
            if is_gone(part.type_oid, part.domain_id) and not getattr(part, "hidden", False)
        ]
        whole = isinstance(owner, FunctionDesc) or bool(getattr(owner, "query", ""))
        whole |= isinstance(owner, TableDesc) and any(part.name in key_columns(owner) for part in typed)
        if (
            isinstance(owner, FunctionDesc)
            and owner.aggregate
            and (gone.keys() & owner.uses or is_gone(owner.aggregate.state_oid, 0))
        ):
            yield _title(old, owner), partial(_drop_whole, c, owner)
        if (typed and whole) or (isinstance(owner, TypeDesc) and is_gone(owner.base_oid, owner.domain_id)):
            yield _title(old, owner), partial(_drop_whole, c, owner)
            continue
        for column in typed:
            yield (
                f"column {column.name} of {_title(old, owner)}",
                partial(_drop_part, c, owner, "columns", column.name),
            )
        for trigger in getattr(owner, "triggers", ()):
            if trigger.function_id in gone:
                yield from _holder(c, old, KeptText(owner, "when", "triggers", trigger))


def _holder(c: DdlContext, old: Catalog, kept: KeptText) -> Iterator[tuple[str, Remove]]:
    """What cannot be without a text."""
    owner, part, title = kept.owner, kept.part, _title(old, kept.owner)
    if kept.parts in ("", "arguments", "partition_key"):
        yield title, partial(_drop_whole, c, owner)
    elif kept.field == "default":
        yield f"default value for column {part.name} of {title}", partial(_drop_default, c, kept)
    elif kept.parts == "columns" and part.hidden:
        for index in owner.indexes:
            if part.position in (*index.columns, index.where):
                yield f"index {index.name}", partial(_drop_named, c, owner, "INDEX", index.name)
    else:
        kind = {
            "columns": "column {} of",
            "checks": "constraint {} on",
            "triggers": "trigger {} on",
            "policies": "policy {} on",
            "statistics": "statistics object {} on",
        }[kept.parts]
        yield f"{kind.format(part.name)} {title}", partial(_drop_part, c, owner, kept.parts, part.name)


async def _drop_default(c: DdlContext, kept: KeptText) -> None:
    if c.catalog.by_id(kept.owner.id) is not None:
        kept.put(c, None)


async def _drop_named(c: DdlContext, owner: TableDesc, kind: Any, name: str) -> None:
    if c.catalog.name_taken(owner.database_id, owner.schema_id, name):
        schema = c.catalog.descriptors[owner.schema_id]
        await drop(c, ast.Drop(kind, (ast.Name((schema.name, name)),), cascade=True), follows=True)


async def _drop_whole(c: DdlContext, owner: _Named) -> None:
    if isinstance(owner, TableDesc):
        await _drop_named(c, owner, "MATERIALIZED VIEW" if owner.query else "TABLE", owner.name)
    else:
        c.apply([], [owner.id])


async def _drop_part(c: DdlContext, owner: _Named, parts: str, name: str) -> None:
    now = c.catalog.by_id(owner.id)
    if isinstance(now, TableDesc) and parts == "columns":
        action = ast.DropColumn(name, if_exists=True, cascade=True)
        c.apply([await drop_column(c, without_triggers_of(c, now, action), action)])
    elif now is not None:
        c.apply([replace(now, **{parts: tuple(part for part in getattr(now, parts) if part.name != name)})])
