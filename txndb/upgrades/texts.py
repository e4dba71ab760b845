"""Reads the views, defaults and other definitions that cluster versions before 5 stored as SQL text.

In memory, every definition is a resolved tree, which refers to objects by id. `resolve_catalog` binds the texts of a
catalog or a backup as it is loaded. `convert` replaces all texts by their trees in one transaction. Any DDL does that
too, because it might change what a name in a text refers to.

A text that fails to bind is kept as it is. Using its object fails, and no other object is affected.

Those versions also stored an extension only as a name in its database's descriptor. The same two steps turn these names
into descriptors.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import best_effort
from txndb.sql.binder.modify.dml import assign, next_value
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import STORED_AS_TEXT, definitions_in, with_definitions
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    ArgumentDesc,
    CheckDesc,
    ColumnDesc,
    DatabaseDesc,
    Descriptor,
    ExtensionDesc,
    FunctionDesc,
    PolicyDesc,
    TableDesc,
    TriggerDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.snapshot import CHANGES_PER_TURN, Catalog, Relation
from txndb.sql.catalog.virtual import VirtualSchemas, VirtualTable
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import (
    define,
    define_argument_default,
    define_body,
    define_check,
    define_default,
    define_over,
    define_policy,
    define_query,
    define_when,
    row_binder,
)
from txndb.sql.functions.extensions import EXTENSIONS, PLPGSQL
from txndb.sql.parse import ast, parse_one
from txndb.sql.parse.walk import transform_tree
from txndb.sql.types.context import EvalContext
from txndb.sql.types.corrections import Correction
from txndb.sql.types.text.strings import quote_ident, quote_literal
from txndb.upgrades.maintenance import as_root_in

_PUBLIC: Final = ("public",)
_LISTED_IDS: Final = 1 << 29
"""The base of the ids given to extensions that the old format stores only as names in a database's descriptor.

Every node derives the same ids from it, and ordinary id allocation never gets this high.
"""


class _TextContext(BindContext):
    """A context for binding a definition that an older release stored as SQL text.

    As in those releases, an unqualified name preferably resolves to a relation in `uses`, the ids stored with the text.
    """

    uses: tuple[int, ...] = ()

    def corrects(self, node: ast.Correctable, correction: Correction) -> bool:
        return False

    def search_relation(self, name: ast.Name) -> Relation | VirtualTable:
        if name.schema is None and self.virtual.find("pg_catalog", name.name) is None:
            for schema in self.catalog.schemas_named(self.info.database_id, self.info.search_path):
                found = self.catalog.relation(self.info.database_id, name.name, schema.id)
                if found is not None and found.id in self.uses:
                    return found
        return super().search_relation(name)


def _serial_text(catalog: Catalog, column: object) -> str:
    """Return the SQL text `nextval('name'::regclass)` for a column that owns a sequence, or else "".

    The sequence name is unqualified, and such a default is recognized by this exact text.
    """
    own = catalog.descriptors.get(getattr(column, "sequence_id", 0))
    return f"nextval({quote_literal(quote_ident(own.name))}::regclass)" if own else ""


def _bind_text(
    catalog: Catalog, virtual: VirtualSchemas, owner: Any, part: Any, field: str, text: str
) -> Definition:
    if text == _serial_text(catalog, part):
        return next_value(part.sequence_id)
    is_statement = field in ("query", "sql_body")
    path = owner.search_path if is_statement else (*_PUBLIC, catalog.descriptors[owner.schema_id].name)
    st = _TextContext(catalog, as_root_in(catalog, owner.database_id, path), virtual, [], EvalContext())
    st.uses = getattr(part, "uses", ())
    if field == "sql_body":
        return define_body(st, owner, text)
    query: Any = parse_one(text if is_statement else f"SELECT {text}\n")
    if is_statement:
        return define_query(st, query)
    expr = query.body.targets[0].expr
    if isinstance(part, PolicyDesc):
        return define_policy(st, owner, expr)
    if isinstance(part, TriggerDesc):
        return define_when(st, owner, expr)
    expr = transform_tree(
        expr, lambda n: replace(n, parts=n.parts[-1:]) if isinstance(n, ast.ColumnRef) else n
    )
    match part:
        case CheckDesc():
            return define_check(st, owner, expr)
        case ArgumentDesc():
            return define_argument_default(st, part, expr)
        case TypeDesc():
            return define_default(st, ColumnDesc(0, part.name, part.base_oid, part.typmod), expr)
        case ColumnDesc(hidden=False):
            if field == "default":
                return define_default(st, part, expr)
            binder = row_binder(st, owner)
            return define(st, expr, lambda e: assign(st, binder.bind(e), part))
    return define_over(st, owner, expr, "index expressions")


def _resolved(
    catalog: Catalog, virtual: VirtualSchemas, owner: Any, part: Any, field: str, one: Definition
) -> Definition:
    if one.tree is None:
        with best_effort():
            made = _bind_text(catalog, virtual, owner, part, field, one.text)
            return Definition(made.tree, made.references, one.text)
    return one


def _unbound(found: Descriptor) -> Descriptor:
    if isinstance(found, FunctionDesc) and found.sql_body_kind and found.body:
        found = replace(found, sql_body=Definition(None, (), found.body))
    if not any(one.text for one in definitions_in(found)):
        return found
    return with_definitions(found, lambda _, __, one: Definition(None, (), one.text) if one.text else one)


def _unresolved_count(found: Descriptor) -> int:
    return sum(one.tree is None for one in definitions_in(found))


def _listed_extension(database: DatabaseDesc, name: str) -> ExtensionDesc:
    one = EXTENSIONS[name]
    listed_id = _LISTED_IDS + 8 * database.id + one.id - PLPGSQL.id
    return ExtensionDesc(
        listed_id,
        database.id,
        PUBLIC_SCHEMA_ID,
        name,
        one.versions[-1],
        one.comment,
        database.owner_id,
        listed=True,
    )


def _with_listed_extensions(catalog: Catalog) -> Catalog:
    """Return the catalog with its extension descriptors synchronized with the old storage format, in which each
    database has a list of extension names.
    """
    plain = catalog.tracking(None)
    wanted = [_listed_extension(one, name) for one in plain.databases() for name in one.extensions]
    found = [one for one in plain.dependents(STORED_AS_TEXT) if isinstance(one, ExtensionDesc)]
    return catalog if set(wanted) == set(found) else catalog.with_changes(wanted, [one.id for one in found])


async def resolve_catalog(virtual: VirtualSchemas, loaded: Catalog, known: Catalog | None = None) -> Catalog:
    """Return the catalog `loaded` with each definition that is stored as SQL text bound to a resolved tree.

    `known` is an earlier catalog that is already bound. Only the objects that differ from it are examined.
    """
    changes = loaded.changes_since(known or Catalog(0, ()))
    if any(isinstance(old or new, DatabaseDesc | ExtensionDesc) for old, new in changes):
        loaded = _with_listed_extensions(loaded)
    stale = {new.id: new for _, new in changes if new is not None}
    pending: list[Descriptor] = []
    for count, object_id in enumerate(sorted(stale), 1):
        if _unresolved_count(unbound := _unbound(stale[object_id])):
            pending.append(unbound)
        if count % CHANGES_PER_TURN == 0:
            await asyncio.sleep(0)
    if not pending:
        return loaded
    catalog = loaded.with_changes(pending, ())
    progress = True
    while progress:  # a text binds only after those that it uses
        progress = False
        for at, owner in enumerate(pending):
            pending[at] = with_definitions(owner, partial(_resolved, catalog, virtual, owner))
            if _unresolved_count(pending[at]) < _unresolved_count(owner):
                catalog = catalog.with_changes([pending[at]], ())
                progress = True
            await asyncio.sleep(0)
        pending = list(filter(_unresolved_count, pending))
    return catalog


def _without_texts(owner: Any) -> Descriptor:
    if isinstance(owner, ExtensionDesc):
        return replace(owner, listed=False)
    made = with_definitions(
        owner, lambda _, __, one: Definition(one.tree, one.references) if one.tree else one
    )
    if isinstance(made, TableDesc):
        policies = tuple(
            p if any(d.text for d in definitions_in(p)) else replace(p, uses=()) for p in made.policies
        )
        return replace(
            made, policies=policies, search_path=made.search_path if made.query and made.query.text else ()
        )
    if isinstance(made, ViewDesc) and made.query.tree:
        return replace(made, search_path=(), uses=())
    if isinstance(made, FunctionDesc) and made.sql_body and made.sql_body.tree:
        return replace(made, body="", search_path=(), uses=())
    return made  # type: ignore[no-any-return]


def are_left(catalog: Catalog) -> bool:
    return bool(catalog.tracking(None).dependents(STORED_AS_TEXT))


def convert(c: DdlContext) -> None:
    """Convert definitions stored as SQL text to resolved trees, and warn about each one that fails to bind."""
    c.apply(list(map(_without_texts, c.catalog.dependents(STORED_AS_TEXT))))
    for found in c.catalog.descriptors.values():
        if isinstance(found, DatabaseDesc) and found.extensions:
            c.apply([replace(found, extensions=())])
        for one in definitions_in(found):
            if one.tree is None:
                c.warn(f'a definition of "{found.name}" is no longer valid, and is kept as text: {one.text}')
