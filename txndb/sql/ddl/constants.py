"""Constants in kept texts follow a renaming: a `regclass`, as in `nextval('s')`, and the label of an enum."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from txndb.errors import SqlError
from txndb.sql.binder.coerce import TypedConstant
from txndb.sql.binder.deparse import quote_literal
from txndb.sql.binder.dml import next_value_text
from txndb.sql.catalog.mentions import PUBLIC, Namespace, mentions_in
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.readset import relations_of
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.snapshot import Catalog, Relation
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl import mentions
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.mentions import KeptText, texts_with
from txndb.sql.parse.tokens import with_strings
from txndb.sql.types import format_text, parse_text
from txndb.sql.types.context import EvalContext


def follow_regclasses(c: DdlContext, before: Catalog) -> None:
    """Make the constants name what they named in `before`."""
    old, new = before.descriptors, c.catalog.descriptors
    moved: dict[int, str] = {}
    for was in old.values():
        now = new.get(was.id)
        if isinstance(was, Relation) and isinstance(now, Relation):
            if (was.name, old[was.schema_id].name) != (now.name, new[now.schema_id].name):
                moved[was.id] = qualified(c.catalog, now, ())
    if not moved:
        return
    c.catalog.note((relations_of(c.info.database_id),))  # no text with the old name may commit meanwhile (D9)
    for kept in texts_with(c, c.catalog, [old[one].name.replace("'", "''") for one in moved]):
        if (text := _with_relations(c, before.tracking(None), kept, moved)) != kept.text:
            kept.put(c, text)


def _with_relations(c: DdlContext, before: Catalog, kept: KeptText, moved: dict[int, str]) -> str:
    own = before.descriptors.get(getattr(kept.part, "sequence_id", 0))
    if own is not None and kept.text == next_value_text(own.name):  # this one is found without a schema
        return next_value_text(c.catalog.descriptors[own.id].name)
    if kept.is_statement:
        path = kept.owner.search_path
    else:  # earlier releases kept the constants of expressions without a schema
        owner: Any = before.descriptors[kept.owner.id]
        path = (before.descriptors[owner.schema_id].name, *PUBLIC)
    names, sql = Namespace(before, c.info.database_id, path), kept.prefix + kept.text
    for mention in reversed(mentions_in(sql)):
        if mention.kind == "regclass":
            for found in names.find(mention.kind, mention.parts)[1]:
                if found.id in moved:
                    sql = sql[: mention.start] + quote_literal(moved[found.id]) + sql[mention.end :]
    return sql.removeprefix(kept.prefix)


def follow_labels(c: DdlContext, before: Catalog) -> None:
    """Make the constants of enums, and of arrays and rows of them, mean the values that they meant in `before`."""
    c.catalog.note(
        (relations_of(c.info.database_id),)
    )  # no text with the old label may commit meanwhile (D9)
    old, new = (
        EvalContext(names=CatalogNames(CatalogContext(catalog, c.info, virtual=c.virtual)))
        for catalog in (before, c.catalog)
    )
    for kept in texts_with(c, before, ["'", "$"]):
        changed = {}
        for _, node in mentions.mentions_in(c, before, kept):
            if isinstance(node, TypedConstant):
                with suppress(SqlError):  # one that means nothing may be mended by this very renaming
                    value = parse_text(node.type, node.text, old)
                    if (text := format_text(node.type, value, new)) != format_text(node.type, value, old):
                        changed[node.pos] = quote_literal(text)
        if changed:
            kept.put(c, with_strings(kept.text, changed))
