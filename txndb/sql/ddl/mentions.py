"""The SQL texts that the catalogue keeps, and what they name.

Views, defaults, CHECKs and their like are kept as text. What one depends on is found by binding it; when that gets
another name or schema, the text is written anew at the places that binding has noted.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, SqlError
from txndb.sql.binder.coerce import coerce
from txndb.sql.binder.definitions import parse_located
from txndb.sql.binder.dml import no_rows
from txndb.sql.binder.domains import base_type
from txndb.sql.binder.expressions import ExprBinder
from txndb.sql.binder.from_clause import make_scan
from txndb.sql.binder.overloads import visible_functions
from txndb.sql.binder.policies import policy_binder
from txndb.sql.binder.queries import QueryBinder, output_name
from txndb.sql.binder.scope import Scope
from txndb.sql.binder.views import query_of_view
from txndb.sql.catalog.descriptors import (
    PUBLIC_SCHEMA_ID,
    Descriptor,
    FunctionDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.mentions import SELECT
from txndb.sql.catalog.names import find_stored_type
from txndb.sql.catalog.readset import relations_of
from txndb.sql.catalog.rowtypes import as_fields
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.stored import DOTTED_NAME
from txndb.sql.functions import function_exists
from txndb.sql.optimizer.routine_bodies import bind_when, plan_sql_body
from txndb.sql.parse import ast, parse
from txndb.sql.parse.tokens import end_before, tokenize
from txndb.sql.parse.walk import nodes_in, rebuilt
from txndb.sql.types.core import USER_TYPES, is_type_name, type_by_oid
from txndb.sql.types.text.strings import quote_ident

_SELECT: Final = len(SELECT)
Mention = tuple[int, ast.Node]


class KeptText(NamedTuple):
    """One of an object's: a field of the descriptor itself, or of its `part` in the tuple `parts`."""

    owner: Any
    field: str
    parts: str = ""
    part: Any = None

    @property
    def text(self) -> str:
        return getattr(self.part or self.owner, self.field) or ""

    @property
    def is_statement(self) -> bool:
        """Else it is an expression."""
        return self.field in ("query", "body")

    @property
    def prefix(self) -> str:
        """What makes a statement of the text."""
        return "" if self.is_statement else SELECT

    def _is_of(self, part: Any) -> bool:
        """A policy has two texts, of which one may be new already."""
        return bool(part.id == self.part.id if self.parts == "policies" else part == self.part)

    def put(self, c: DdlContext, text: str | None) -> None:
        """Change it in the object as that is now."""
        owner: Any = c.catalog.by_id(self.owner.id)
        if not self.parts:
            c.apply([replace(owner, **{self.field: text})])
            return
        changes = {self.field: text} | ({"name": f"({text})"} if getattr(self.part, "hidden", False) else {})
        parts = tuple(
            replace(part, **changes) if self._is_of(part) else part for part in getattr(owner, self.parts)
        )
        c.apply([replace(owner, **{self.parts: parts})])


_OF_PARTS: Final = (
    ("columns", "default"),
    ("columns", "generated"),
    ("checks", "expression"),
    ("statistics", "expression"),
    ("partition_key", "expression"),
    ("triggers", "when"),
    ("policies", "using"),
    ("policies", "check"),
    ("arguments", "default"),
)


def kept_texts(owner: Descriptor) -> Iterator[KeptText]:
    """All of one object's. The quoted body of a function is none: it depends on nothing."""
    for field in ("query", "default", "body"):
        if getattr(owner, field, None) and getattr(owner, "form", True):
            yield KeptText(owner, field)
    for parts, field in _OF_PARTS:
        yield from (
            KeptText(owner, field, parts, part) for part in getattr(owner, parts, ()) if getattr(part, field)
        )


def texts_with(c: DdlContext, catalog: Catalog, names: Iterable[str]) -> list[KeptText]:
    """Those of the database in which one of these names occurs."""
    pattern = re.compile("|".join(re.escape(name.replace('"', '""')) for name in names), re.IGNORECASE)
    owners = [d for d in catalog.descriptors.values() if getattr(d, "database_id", 0) == c.info.database_id]
    return [kept for owner in owners for kept in kept_texts(owner) if pattern.search(kept.text)]


def bound_mentions(c: DdlContext, catalog: Catalog, kept: KeptText) -> list[Mention]:
    """What a text names in that catalogue, and where; raises if it means nothing there."""
    st, owner = c.inspecting(catalog.tracking(None)), kept.owner
    st.mentions, st.variables = [], None
    whole = kept.is_statement
    st.info = replace(st.info, search_path=owner.search_path if whole else ("public", *st.info.search_path))
    if kept.field == "query":
        QueryBinder(st).bind_query(query_of_view(kept.text), Scope())
    elif kept.field == "body":
        plan_sql_body(st, owner)
    elif kept.parts == "policies":
        st.info = replace(st.info, search_path=("public",))
        policy_binder(QueryBinder(st), owner, make_scan(st, owner, "").columns).bind(parse_located(kept.text))
    elif kept.field == "when":
        bind_when(st, owner, parse_located(kept.text))
    else:
        fields = (
            (("value", base_type(owner)),)
            if isinstance(owner, TypeDesc)
            else as_fields(getattr(owner, "columns", ()))
        )
        scope = Scope()
        scope.add_table("", [name for name, _ in fields], [st.new_col(type_, name) for name, type_ in fields])
        bound = ExprBinder(st, scope, no_rows).bind(rebuilt(parse_located(kept.text), _unqualified))
        oid = getattr(kept.part, "type_oid", 0) if kept.part else owner.base_oid
        if oid >= USER_TYPES:  # a default's constants get their type from what it is for
            coerce(st, bound, type_by_oid(oid), "e")
    return [(found, replace(node, pos=node.pos - len(kept.prefix))) for found, node in st.mentions]


def mentions_in(c: DdlContext, catalog: Catalog, kept: KeptText) -> list[Mention]:
    """The same; a text that means nothing names nothing, and so keeps nobody from mending the schema."""
    try:
        return bound_mentions(c, catalog, kept)
    except (SqlError, FeatureNotSupportedError):
        return []


def _unqualified(node: ast.Node) -> ast.Node:
    return replace(node, parts=node.parts[-1:]) if isinstance(node, ast.ColumnRef) else node


def spliced(text: str, names: Mapping[int, str], aliases: Mapping[int, str]) -> str:
    """The text with other names at these positions, some of them with an alias behind."""
    for position in sorted(names, reverse=True):
        found = DOTTED_NAME.match(text, position - 1)
        if found is not None:
            alias = f" AS {quote_ident(aliases[position])}" if position in aliases else ""
            text = text[: found.start()] + names[position] + alias + text[found.end() :]
    return text


# --- names that change


def follow_renames(c: DdlContext, before: Catalog) -> None:
    """Make the texts name what they named in `before`."""
    old, new = before.tracking(None), c.catalog.tracking(None)
    moved: set[int] = set()
    columns: dict[tuple[int, str], str] = {}
    for was in old.descriptors.values():
        now: Any = new.by_id(was.id)
        if now is not None and isinstance(was, TableDesc | ViewDesc | TypeDesc | FunctionDesc):
            if was.name != now.name or old.by_id(was.schema_id) != new.by_id(now.schema_id):
                moved.add(was.id)
            if now is not was and isinstance(was, TableDesc | ViewDesc):
                names = {column.position: column.name for column in now.columns if not column.hidden}
                columns |= {
                    (was.id, k.name): names[k.position]
                    for k in was.columns
                    if names.get(k.position, k.name) != k.name
                }
    if moved or columns:
        c.catalog.note(
            (relations_of(c.info.database_id),)
        )  # no text with the old name may commit meanwhile (D9)
        sought = [old.descriptors[found].name for found in (*moved, *(found for found, _ in columns))]
        texts = texts_with(c, old, [*sought, *(name for _, name in columns)])
        for kept in sorted(texts, key=lambda one: one.parts == "policies"):  # which may read views
            _follow(c, kept, mentions_in(c, old, kept), moved, columns)


def _follow(
    c: DdlContext,
    kept: KeptText,
    mentions: list[Mention],
    moved: set[int],
    columns: dict[tuple[int, str], str],
) -> None:
    named = {found for found, _ in mentions}
    if named.isdisjoint({*moved, *(found for found, _ in columns)}):
        return
    if kept.parts == "policies":
        _follow_policy(c, kept, mentions, moved, columns)
        return
    names: dict[int, str] = {}
    for found, node in mentions:
        if isinstance(node, ast.ColumnRef):
            table, column = node.parts
            if (found, column) in columns or column in columns.values():
                names[node.pos] = f"{quote_ident(table)}.{quote_ident(columns.get((found, column), column))}"
        elif found in moved:
            names[node.pos] = qualified(c.catalog, cast(TableDesc, c.catalog.by_id(found)))
    tree = tuple(parse(kept.text)) if kept.is_statement else ()
    text = spliced(kept.text, names, dict(_implied_aliases(tree)))
    kept.put(c, _with_outputs_of(tree, text) if tree else text)
    now = [one for one in kept_texts(c.catalog.descriptors[kept.owner.id]) if one.field == kept.field]
    if tree and named != {found for found, _ in mentions_in(c, c.catalog, now[0])}:
        raise FeatureNotSupportedError(
            f'the definition of "{kept.owner.name}" cannot follow this renaming', position=1
        )


def _follow_policy(
    c: DdlContext,
    kept: KeptText,
    mentions: list[Mention],
    moved: set[int],
    columns: dict[tuple[int, str], str],
) -> None:
    """Its own table can have no alias: columns are qualified by the new names instead."""
    now = c.catalog.descriptors
    called = {found: node.name for found, node in mentions if isinstance(node, ast.Name)} | {
        kept.owner.id: kept.owner.name
    }
    names = {}
    for found, node in mentions:
        if isinstance(node, ast.ColumnRef) and (written := DOTTED_NAME.match(kept.text, node.pos - 1)):
            table, column = node.parts
            parts = (
                now[found].name if called.get(found) == table else table,
                columns.get((found, column), column),
            )
            names[node.pos] = ".".join(map(quote_ident, parts if "." in written[0] else parts[1:]))
        elif found in moved:
            names[node.pos] = qualified(c.catalog, cast(TableDesc, now[found]))
    kept.put(c, text := spliced(kept.text, names, {}))
    after = kept._replace(owner=now[kept.owner.id], part=replace(kept.part, **{kept.field: text}))
    if [found for found, _ in mentions] != [found for found, _ in mentions_in(c, c.catalog, after)]:
        raise FeatureNotSupportedError(f'policy "{kept.part.name}" cannot follow this renaming', position=1)


def _implied_aliases(tree: object) -> Iterator[tuple[int, str]]:
    """The names that tables have without AS, which they keep."""
    for node in nodes_in(tree):
        if isinstance(node, ast.TableRef) and node.alias is None:
            yield node.name.pos, node.name.name


def _with_outputs_of(before: object, text: str) -> str:
    """The text, with AS where an output column would have another name than in the syntax of before."""
    old, new = (
        [n for n in nodes_in(tree) if isinstance(n, ast.Target)] for tree in (before, tuple(parse(text)))
    )
    names = {
        now.end: output_name(was.expr)
        for was, now in zip(old, new, strict=True)
        if now.end and output_name(was.expr) != output_name(now.expr)
    }
    tokens = tokenize(text)
    for offset in sorted(names, reverse=True):
        end = end_before(tokens, offset)
        text = (
            f"{text[:end]} AS {quote_ident(names[offset])}{' ' * text[end : end + 1].isalpha()}{text[end:]}"
        )
    return text


def must_keep_meaning(c: DdlContext, before: Catalog, name: str) -> None:
    """0A000 if a function of that name, as it is now, would be called by a text that has called another one."""
    for kept in texts_with(c, before, [name]):
        was, now = ([found for found, _ in mentions_in(c, catalog, kept)] for catalog in (before, c.catalog))
        if was != now and kept in kept_texts(c.catalog.descriptors[kept.owner.id]):
            message = f'function "{name}" would change what the definition of "{kept.owner.name}" calls'
            raise FeatureNotSupportedError(message, position=1)


# --- new texts


def with_schemas(c: DdlContext, statement: ast.Statement) -> ast.Statement:
    """A definition whose expressions name the schemas of their functions and types (`Statement.schemas_of`)."""
    if set(c.info.path_to_keep(c.catalog)) <= {"public", c.info.temporary}:
        return statement
    st = c.statement()

    def schema_of(node: ast.Node) -> tuple[str, ...]:
        found: FunctionDesc | TypeDesc | None = None
        if isinstance(node, ast.FunctionCall) and len(node.name) == 1 and not function_exists(node.name[0]):
            found = next((function for _, function in visible_functions(st, node.name)), None)
        elif isinstance(node, ast.TypeName) and len(node.parts) == 1 and not is_type_name(node.name):
            found = find_stored_type(CatalogContext(c.catalog, c.info), node.parts)
        if found is None or found.schema_id == PUBLIC_SCHEMA_ID:
            return ()
        return c.catalog.descriptors[found.schema_id].name, found.name

    def change(node: ast.Node) -> ast.Node:
        if isinstance(node, ast.Check) and node.text:
            inside = {
                n.pos - _SELECT: schema_of(n) for n in nodes_in(parse_located(node.text)) if schema_of(n)
            }
            names = {position: ".".join(map(quote_ident, parts)) for position, parts in inside.items()}
            return replace(node, text=spliced(node.text, names, {}))
        parts = schema_of(node)
        return (
            replace(node, **{"parts" if isinstance(node, ast.TypeName) else "name": parts}) if parts else node
        )

    return rebuilt(statement, change)
