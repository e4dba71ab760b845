"""Compatibility with cluster versions before 5, which store views, defaults and other definitions as SQL text.

In memory, every definition is a resolved tree, which refers to objects by id. Three steps convert between the two
forms. `resolve_catalog` binds the SQL texts of a catalog or a backup as it is loaded. While the cluster may still have
older nodes, `write_texts` stores each DDL statement's changes as text again. Once version 5 is in use, `migrate`
replaces all texts by their trees in one transaction, so a crash cannot leave a mix of the two.

A text that fails to bind is kept as it is. Using its object fails, and no other object is affected.

The old versions also store an extension only as a name in its database's descriptor. The same three steps convert these
names to and from extension descriptors.
"""

from __future__ import annotations

import asyncio
import re
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from txndb.errors import best_effort
from txndb.releases.versions import Since
from txndb.sql.binder.modify.dml import assign, next_value
from txndb.sql.binder.printing import body_statements, definition_sql, view_sql
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import Definition, Node, transformed
from txndb.sql.catalog.dependencies import STORED_AS_TEXT, definitions_in, referenced_ids, with_definitions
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
from txndb.sql.catalog.readset import row_types_in
from txndb.sql.catalog.snapshot import CHANGES_PER_TURN, Catalog, Relation
from txndb.sql.catalog.store import load_catalog
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo, VirtualSchemas, VirtualTable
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
    unlocated,
)
from txndb.sql.functions.extensions import EXTENSIONS, PLPGSQL
from txndb.sql.parse import ast, parse, parse_one
from txndb.sql.parse.walk import transform_tree
from txndb.sql.types.context import EvalContext
from txndb.sql.types.text.strings import quote_ident, quote_literal
from txndb.txn.api import ReadView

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

    def corrects(self, node: ast.Correctable, since: int = Since.CORRECTED_EXPRESSIONS) -> bool:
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

    The sequence name is unqualified, and older nodes recognize such a default by this exact text.
    """
    own = catalog.descriptors.get(getattr(column, "sequence_id", 0))
    return f"nextval({quote_literal(quote_ident(own.name))}::regclass)" if own else ""


def _session(catalog: Catalog, owner: Any, path: tuple[str, ...]) -> SessionInfo:
    return SessionInfo("root", catalog.descriptors[owner.database_id].name, owner.database_id, path)


def _bind_text(
    catalog: Catalog, virtual: VirtualSchemas, owner: Any, part: Any, field: str, text: str
) -> Definition:
    if text == _serial_text(catalog, part):
        return next_value(part.sequence_id)
    is_statement = field in ("query", "sql_body")
    path = owner.search_path if is_statement else (*_PUBLIC, catalog.descriptors[owner.schema_id].name)
    st = _TextContext(catalog, _session(catalog, owner, path), virtual, [], EvalContext())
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


def _write_extension_lists(c: DdlContext, before: Catalog) -> None:
    """Store changed extensions in the old format, a list of names in the database's descriptor. Warn if an extension
    has properties that this format cannot store.
    """
    for old, new in c.changes_since(before):
        if isinstance(one := new or old, ExtensionDesc):
            c.apply([], [one.id])
            if isinstance(database := c.catalog.descriptors.get(one.database_id), DatabaseDesc):
                names = tuple(name for name in database.extensions if name != one.name)
                is_listed = new is not None and one.name != PLPGSQL.name
                c.apply([replace(database, extensions=names + (one.name,) * is_listed)])
                listed = _listed_extension(database, one.name)
                if new and replace(one, id=listed.id, owner_id=listed.owner_id, listed=True) != listed:
                    c.warn(
                        f'the schema, version and comment of extension "{one.name}" are not stored before all members'
                        " of the cluster run this release"
                    )
    c.catalog = _with_listed_extensions(c.catalog)


async def resolve_catalog(virtual: VirtualSchemas, loaded: Catalog, known: Catalog | None = None) -> Catalog:
    """Return the catalog `loaded` with each definition that is stored as SQL text bound to a resolved tree.

    `known` is an earlier catalog that is already bound. An object that is unchanged since then is bound again only if
    an object that it uses has changed, because an older node may have made a name refer to something else.
    """
    changes = loaded.changes_since(known or Catalog(0, ()))
    if any(isinstance(old or new, DatabaseDesc | ExtensionDesc) for old, new in changes):
        loaded = _with_listed_extensions(loaded)
    stale = {new.id: new for _, new in changes if new is not None}
    if needs_migration(loaded):
        stale |= {one.id: one for old, _ in changes if old for one in loaded.dependents(old.id)}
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


async def load_resolved(
    virtual: VirtualSchemas, view: ReadView, version: int, known: Catalog | None
) -> Catalog:
    """Load a version of the catalog, and bind the definitions that it stores as SQL text."""
    return await resolve_catalog(virtual, await load_catalog(view, version, known), known)


def _with_plain_operators(_: object, __: str, one: Definition) -> Definition:
    """Return the definition with its operators unqualified, for printing it as SQL text.

    Older releases cannot parse OPERATOR(public.=), and do not need the schema.
    """

    def change(tree: Node) -> Node:
        match tree:
            case Node(kind="member", fields=(_, Node() as inner)) if inner.kind != "call":
                return inner
        return tree

    return Definition(one.tree and transformed(one.tree, change), one.references, one.text)


def _with_texts(c: DdlContext, owner: Any) -> Descriptor:
    """Return the descriptor `owner` with SQL text added to each of its definitions, as older releases expect."""
    catalog = c.catalog.tracking(None)
    context = CatalogContext(catalog, _session(catalog, owner, ()), virtual=c.virtual)
    if c.kv.version_in_use < Since.SCHEMA_OBJECTS:
        context.info.search_path = _PUBLIC

    def with_text(part: Any, field: str, one: Definition) -> Definition:
        if field == "query":
            text = view_sql(context, with_definitions(owner, _with_plain_operators))
        elif field == "sql_body":
            text = "; ".join(body_statements(context, with_definitions(owner, _with_plain_operators)))
        elif getattr(part, "sequence_id", 0) and one.tree == next_value(part.sequence_id).tree:
            text = _serial_text(catalog, part)
        else:
            text = definition_sql(context, _with_plain_operators(part, field, one), owner)
        if one.tree and text != one.text:
            with unlocated():  # the printed text can be nested deeper than the parser allows
                parse(text if field in ("query", "sql_body") else f"SELECT {text}")
        return Definition(one.tree, one.references, text or " ")

    def uses(*definitions: Definition | None) -> tuple[int, ...]:
        return tuple(sorted({used for one in definitions if one for used in one.used_ids}))

    made = with_definitions(owner, with_text)
    if isinstance(made, TableDesc):
        policies = tuple(replace(one, uses=uses(one.using, one.check)) for one in made.policies)
        return replace(made, policies=policies, search_path=_PUBLIC if made.query else ())
    if isinstance(made, ViewDesc) and made.query.tree:
        return replace(made, search_path=_PUBLIC, uses=uses(made.query))
    if isinstance(made, FunctionDesc) and made.sql_body and made.sql_body.tree:
        return replace(made, body=made.sql_body.text, search_path=_PUBLIC, uses=uses(made.sql_body))
    return made  # type: ignore[no-any-return]


def _names(found: Descriptor | None) -> set[object]:
    """Return the names by which SQL text may refer to an object, its columns or its labels, and its schema's id."""
    parts = (*getattr(found, "columns", ()), *getattr(found, "labels", ()))
    return {*(part.name for part in parts), getattr(found, "name", ""), getattr(found, "schema_id", 0)}


def write_texts(c: DdlContext, before: Catalog) -> None:
    """Print the definitions that a DDL statement changed as SQL text, and store them for older nodes to read.

    Definitions whose stored text mentions a new or changed name are printed again too, because the old text could
    resolve to a different object.
    """
    changes = c.catalog.changes_since(before)
    stale = {new.id for _, new in changes if new and any(not one.text for one in definitions_in(new))}
    words: set[str] = set()
    for old, new in changes:
        if new is not None and (different := _names(old) ^ _names(new)):
            words |= {word.lower() for word in (*different, new.name) if word and isinstance(word, str)}
            stale |= {new.id, *(one.id for one in c.catalog.dependents(new.id))} if old else set()
    for one in c.catalog.tracking(None).dependents(STORED_AS_TEXT) if words else ():
        texts = " ".join(definition.text for definition in definitions_in(one)).lower()
        if words & set(re.findall(r"\w+", texts)) or any(
            word in texts for word in words if not word.isidentifier()
        ):
            stale.add(one.id)
    found = [c.catalog.descriptors[one] for one in sorted(stale)]
    made = [(one, _with_texts(c, one)) for one in found if any(definitions_in(one))]
    c.apply([new for old, new in made if new != old])


def _write_back_references(c: DdlContext, before: Catalog) -> None:
    """Update the fields `referenced_by` and `is_column_type` of the affected tables, which older nodes rely on.

    They record which tables have foreign keys to the table, and whether any column has its row type.
    """
    catalog = c.catalog.tracking(None)
    ids = set()
    for one in (one for change in c.changes_since(before) for one in change):
        if isinstance(one, TableDesc | TypeDesc):
            ids |= {one.id, *referenced_ids(one), *row_types_in(one.columns)}
    for table in map(catalog.by_id, sorted(ids)):
        if isinstance(table, TableDesc):
            made = replace(
                table,
                referenced_by=tuple(child.id for child in catalog.referencing(table.id)),
                is_column_type=bool(catalog.with_columns_of_type(table.id)),
            )
            if made != table and c.catalog.by_id(table.id):  # the look-up puts the table in the read set
                c.apply([made])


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


def needs_migration(catalog: Catalog) -> bool:
    return bool(catalog.tracking(None).dependents(STORED_AS_TEXT))


def migrate(c: DdlContext) -> None:
    """Convert definitions stored as SQL text to resolved trees, and warn about each one that fails to bind."""
    c.apply(list(map(_without_texts, c.catalog.dependents(STORED_AS_TEXT))))
    for found in c.catalog.descriptors.values():
        if isinstance(found, DatabaseDesc) and found.extensions:
            c.apply([replace(found, extensions=())])
        for one in definitions_in(found):
            if one.tree is None:
                c.warn(f'a definition of "{found.name}" is no longer valid, and is kept as text: {one.text}')


def store_changes(c: DdlContext, before: Catalog) -> None:
    """Finish a DDL statement by converting its catalog changes to the storage format of the current cluster version."""
    if c.kv.version_in_use < Since.DERIVED_BACK_REFERENCES:
        _write_back_references(c, before)
    if c.kv.version_in_use < Since.RESOLVED_DEFINITIONS:
        _write_extension_lists(c, before)
        write_texts(c, before)
    elif needs_migration(c.catalog) or needs_migration(before):
        migrate(c)
    else:
        for old, new in c.changes_since(before):
            if old and new and _names(old) != _names(new):
                # A transaction that began earlier must not commit a text with the old name.
                c.catalog.dependents(new.id)
