"""No new object or column takes the place of its namesake in a view or an unquoted function body.

These are bound anew along their maker's search path, and may run with their owner's rights. So a name that would come
to mean something else gets its schema or table written before it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, cast

from txndb.errors import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.mentions import KeptText, Mention, mentions_in, spliced, texts_with
from txndb.sql.parse import ast, parse
from txndb.sql.parse.walk import nodes_in
from txndb.sql.types.text.strings import quote_ident


def keep_from_namesakes(c: DdlContext, before: Catalog) -> None:
    """0A000 where no qualified name says what was meant."""
    texts = list(_texts(c, before))
    if not texts:
        return
    objects: list[tuple[str, str]] = []
    columns: set[str] = set()
    for now in c.catalog.descriptors.values():
        was = before.descriptors.get(now.id)
        if (place := _place(c.catalog, now)) and place != _place(before, was):
            objects.append(place)
        if was is not None and was is not now:
            columns |= _column_names(was) ^ _column_names(now)
    for kept in texts:
        names = {name for schema, name in objects if schema in kept.owner.search_path and _has(kept, name)}
        names |= {name for name in columns if _has(kept, name)}
        if names:
            _qualify(c, before, kept, names)


def must_keep_places(c: DdlContext, before: Catalog) -> None:
    """0A000 if a column that was added or dropped shifts those that a text means by their place: by aliases, as in
    `t AS q (x, y)`, or by an INSERT that names none."""
    old, new = before.descriptors, c.catalog.descriptors
    changed = (now for now in new.values() if old.get(now.id, now) is not now)
    if all(_positions(old[now.id]) == _positions(now) for now in changed):
        return
    for kept in texts_with(c, before, ["(", "insert"]):
        if (
            kept.owner.id in new
            and (kept.is_statement or kept.parts == "policies")
            and _may_count_columns(kept.prefix + kept.text)
        ):
            was, now = (
                [node.columns for _, node in mentions_in(c, catalog, kept) if isinstance(node, ast.Alias)]
                for catalog in (before, c.catalog)
            )
            if was and now and was != now:
                message = (
                    f'this would shift the columns in the definition of "{(kept.part or kept.owner).name}"'
                )
                raise FeatureNotSupportedError(
                    message, hint="Drop it first, and create it again.", position=1
                )


def _positions(found: object) -> list[int]:
    return [column.position for column in getattr(found, "columns", ()) if not column.hidden]


@lru_cache(maxsize=4096)
def _may_count_columns(sql: str) -> bool:
    return any(
        isinstance(node, ast.Insert | ast.Merge) or (isinstance(node, ast.Alias) and node.columns)
        for node in nodes_in(tuple(parse(sql)))
    )


def _texts(c: DdlContext, before: Catalog) -> Iterator[KeptText]:
    """Those that are as they were, and new ones, whose owner may be the namesake."""
    for owner in c.catalog.descriptors.values():
        field = "body" if getattr(owner, "form", "") else "query"
        text = getattr(owner, field, "")
        if (
            text
            and getattr(owner, "database_id", 0) == c.info.database_id
            and getattr(before.descriptors.get(owner.id), field, text) == text
        ):
            yield KeptText(owner, field)


def _place(catalog: Catalog, found: Any) -> tuple[str, str] | None:
    schema = catalog.descriptors.get(getattr(found, "schema_id", 0))
    return None if schema is None else (schema.name, found.name)


def _column_names(found: object) -> set[str]:
    return {column.name for column in getattr(found, "columns", ())}


def _has(kept: KeptText, name: str) -> bool:
    written = re.escape(name.replace('"', '""'))
    return re.search(rf"(?<![a-z]){written}(?!\w)", kept.text, re.IGNORECASE) is not None


def _meaning(mentions: list[Mention]) -> list[tuple[int, tuple[str, ...]]]:
    return [(found, node.parts if isinstance(node, ast.ColumnRef) else ()) for found, node in mentions]


def _qualify(c: DdlContext, before: Catalog, kept: KeptText, names: set[str]) -> None:
    was = mentions_in(c, before, kept)
    if not was or _meaning(was) == _meaning(mentions_in(c, c.catalog, kept)):
        return
    full = {}
    for found, node in was:
        if isinstance(node, ast.ColumnRef):
            if node.parts[-1] in names:
                full[node.pos] = ".".join(map(quote_ident, node.parts))
        elif (meant := c.catalog.descriptors.get(found)) and meant.name in names:
            full[node.pos] = qualified(c.catalog, cast(TableDesc, meant), ())
    kept.put(c, spliced(kept.text, full, {}))
    now = mentions_in(c, c.catalog, kept._replace(owner=c.catalog.descriptors[kept.owner.id]))
    if now and _meaning(was) != _meaning(now):  # a view that means nothing is left to `check_views`
        message = f'"{min(names)}" would change what the definition of "{kept.owner.name}" means'
        raise FeatureNotSupportedError(message, position=1)
