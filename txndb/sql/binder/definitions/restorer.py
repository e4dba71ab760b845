"""Turns a definition that the catalog stores, such as a view's query, back into a syntax tree with current names.

Relations, functions and types keep their ids in that tree, so the binder need not look up their names. Every column is
qualified by a unique alias. `deparse` can print the same tree as SQL.

    after ALTER TABLE t RENAME b TO c:  1.col1 > '50'::text  ->  t.c > '50'::text
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import count
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import InternalError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.constants import loaded_value
from txndb.sql.binder.definitions.former_catalog import former_order, former_source, with_former_type
from txndb.sql.binder.definitions.tree_format import SYNTAX_OF
from txndb.sql.catalog.definitions import Definition, Node, Value, nodes_of
from txndb.sql.catalog.descriptors import ColumnDesc, Descriptor, FunctionDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo
from txndb.sql.large_values import paced
from txndb.sql.parse import ast
from txndb.sql.types import EvalContext, format_text
from txndb.sql.types.core import USER_TYPES, format_type, type_by_oid, type_owner
from txndb.sql.types.corrections import AS_STATEMENT, Correction

_SCOPES = ("query", "select", "insert", "update", "delete", "merge")


class _NumericNames(CatalogNames):
    """Leaves the values of reg* types as numbers, which mean the same on every search path."""

    def name_of(self, kind: str, oid: int) -> str | None:
        return None


def restore(
    catalog: Catalog, definition: Definition, owner: Descriptor | None = None, corrections: int = 0
) -> Any:
    """Return the syntax of a definition for the binder. `owner` is the table whose columns it reads, if any.

    Its expressions have the meaning with which they were stored, but at least these `corrections`.
    """
    return Restorer(catalog, owner, corrections).syntax(definition)


def restore_as_statement(catalog: Catalog, definition: Definition, owner: Descriptor | None = None) -> Any:
    """Return the syntax of a definition whose results are not stored, with the meaning that it has in a statement."""
    return restore(catalog, definition, owner, AS_STATEMENT)


def _unique(wanted: str, taken: Iterable[str]) -> str:
    known = set(taken)
    return next(name for n in count() if (name := f"{wanted[:56]}_{n}" if n else wanted) not in known)


def _ranges(tree: Value) -> Iterator[tuple[Node, Node, Node]]:
    """Yield the FROM items and DML target of one stored query, without those of its subqueries.

    Each comes with its "range" node, which has its number and alias, and the node of its table, subquery or function.
    """
    if isinstance(tree, Node):
        match tree.kind, tree.fields:
            case ("query" | "from sample", (inner, *_)) | ("select", (_, inner, *_)):
                yield from _ranges(inner)
            case "list" | "join", fields:
                for field in fields if tree.kind == "list" else fields[1:3]:
                    yield from _ranges(field)
            case _, (Node() as source, Node(kind="range") as range_, *more):
                yield tree, range_, source
                if tree.kind in ("update", "delete", "merge"):
                    yield from _ranges(more[tree.kind == "update"])


class Restorer:
    """Turns one stored definition back into a syntax tree. `printing.SqlRestorer` overrides how names are spelled."""

    def __init__(self, catalog: Catalog, owner: Any, corrections: int = 0) -> None:
        self.catalog = catalog
        self._corrections = corrections
        self.owner = owner
        self._aliases: dict[Value, str] = {}
        self._taken: list[str] = []
        """The aliases of the enclosing query levels."""
        self._attributes: dict[tuple[Value, ...], tuple[str, int]] = {}
        self._former_sources: dict[Value, str] = {}
        self.cte_names: set[Value] = set()
        self.in_query = False
        self._env: EvalContext | None = None

    def syntax(self, definition: Definition) -> Any:
        if definition.tree is None:
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                "a definition that an earlier release stored as text is no longer valid",
                detail=f"The text is: {definition.text}",
                hint="Drop it, or replace it.",
            )
        self.catalog.note(definition.used_ids)
        return self._load(definition.tree)

    def _load(self, tree: Value) -> Any:
        if not isinstance(tree, Node):
            return tree
        if tree.kind not in SYNTAX_OF:
            return getattr(self, f"_{tree.kind.replace(' ', '_')}")(*tree.fields)
        if tree.kind not in _SCOPES:
            return self._mirrored(tree)
        outer = len(self._taken), self.in_query
        self._enter(tree)
        made = self._mirrored(tree)
        del self._taken[outer[0] :]
        self.in_query = outer[1]
        return made

    def _enter(self, tree: Node) -> None:
        """Assign a unique alias to each FROM item of a query, so that its expressions can refer to them."""
        if not self._taken:
            self.cte_names |= {one.fields[0] for one in nodes_of(tree) if one.kind == "cte"}
            self._taken += [self.owner.name if self.owner else "", "excluded"]
            references = (one.fields[0] for one in nodes_of(tree) if one.kind in ("column", "output", "row"))
            self._taken += dict.fromkeys(
                name for name in references if isinstance(name, str)
            )  # such as "old"
        for item, range_, source in _ranges(tree):
            self.in_query = True
            number, alias, columns = range_.fields
            if number not in self._aliases:
                wanted = alias or (
                    self._load(source).name if source.kind in ("relation", "name") else "subquery"
                )
                self._aliases[number] = _unique(str(wanted), self._taken)
            self._taken.append(self._aliases[number])
            if former := former_source(item):
                self._former_sources[number] = former
            self._column_names(number, columns)

    def _mirrored(self, tree: Node) -> Any:
        match tree.kind, tree.fields:
            case "record field", (Node(kind="row", fields=(range_,)), str(name)):
                if former_order(
                    self._former_sources.get(range_, "")
                ):  # The whole row lacks the former columns.
                    return self._output(range_, name, 0)
        syntax, names = SYNTAX_OF[tree.kind]
        fields = dict(zip(names, map(self._load, tree.fields), strict=False))
        match tree.kind:
            case "call":
                fields["name"], fields["oid"] = self.function_name(fields["name"])
            case "cast" if isinstance(arg := fields["arg"], ast.Cast) and self._is_modified(tree):
                fields["arg"] = arg.arg
            case "target":
                fields["expr"] = _as_one_value(fields["expr"])
            case "make row":
                fields["items"] = tuple(map(_as_one_value, fields["items"]))
            case "values":
                fields["rows"] = tuple(tuple(map(_as_one_value, row)) for row in fields["rows"])
            case "from table":
                alias = fields["alias"]
                fields["alias"] = None if alias == ast.Alias(fields["name"].name) else alias
            case "from function" if fields["definitions"]:
                defined = tuple(definition.name for definition in fields["definitions"])
                if fields["alias"].columns == defined:
                    fields["alias"] = ast.Alias(fields["alias"].name)
            case "insert" | "update" | "delete" | "merge":
                alias = fields["alias"]
                fields["alias"] = alias.name if alias and alias.name != fields["table"].name else None
                if tree.kind == "insert":
                    fields["column_positions"] = (0,) * len(fields["columns"])
        if issubclass(syntax, ast.Correctable):
            fields["corrections"] = self._corrections
        return syntax(**fields)

    def _row_key(self, row: Value) -> Any:
        return replace(self._load(row), has_key_word=True)

    def _corrected(self, expression: Value, corrections: int = Correction.ROWS_AND_XML) -> Any:
        return replace(self._load(expression), corrections=max(corrections, self._corrections))

    def _is_modified(self, cast: Any) -> bool:
        """Whether a cast only applies a type modifier or a domain to a constant that already has the base type."""
        arg = cast.fields[0]
        (oid, _) = cast.fields[1].fields
        domain = self.catalog.type_by_oid(oid)
        return arg.kind == "constant" and arg.fields[0].fields[0] in (oid, domain and domain.base_oid)

    def _list(self, *items: Value) -> tuple[Any, ...]:
        return tuple(map(self._load, paced(items)))

    def _using(self, *equalities: Value) -> ast.Expr:
        found = self._list(*equalities) or (ast.Literal("boolean", True),)
        return ast.BoolOp("AND", found) if found[1:] else found[0]

    def _literal(self, kind: Any, value: Any) -> ast.Literal:
        return ast.Literal(kind, Decimal(value) if kind == "numeric" else value)

    def _constant(self, type_node: Any, stored: Value) -> ast.Expr:
        type_ = type_by_oid(type_node.fields[0])
        name = self._load(type_node)
        if isinstance(stored, Node) and stored.kind == "by name":
            # Nothing keeps such an object from being dropped. The constant then means whatever has taken its name.
            oid = stored.fields[-1]
            if not isinstance(oid, int) or not (self.catalog.by_id(oid) or self.catalog.index_by_id(oid)):
                return ast.Cast(ast.Literal("string", str(stored.fields[0])), name)
            stored = Node("label", (oid,))
        self._env = self._env or self.output_context()
        text = format_text(type_, loaded_value(self.catalog, type_, stored), self._env)
        return ast.Cast(ast.Literal("string", text), name)

    def output_context(self) -> EvalContext:
        """Return the `EvalContext` in which stored constants are formatted as text. It leaves reg* values
        as numbers.
        """
        return EvalContext(names=_NumericNames(CatalogContext(self.catalog, SessionInfo("", "", 0))))

    # --- objects

    def find(self, object_id: int) -> Any:
        found = self.catalog.by_id(object_id)
        if found is None:
            raise InternalError(
                f"a view, function or expression refers to the object {object_id}, which does not exist"
            )
        return found

    def object_name(self, found: TableDesc | ViewDesc | TypeDesc | FunctionDesc) -> tuple[str, ...]:
        """Return the name parts for an object in restored syntax: an empty schema, and its current name.

        The binder finds the object by id. The empty schema only keeps it from mistaking the name for a CTE's.
        """
        return "", found.name

    def _relation(self, object_id: int, only: bool) -> ast.Name:
        return ast.Name(self.object_name(self.find(object_id)), only, object_id)

    def _function(self, object_id: int) -> FunctionDesc:
        found: FunctionDesc = self.find(object_id)
        return found

    def function_name(self, function: FunctionDesc | str) -> tuple[tuple[str, ...], int]:
        """Return the name and the id of a user's function, or of a built-in one."""
        return (
            ((function,), ast.BUILT_IN)
            if isinstance(function, str)
            else (self.object_name(function), function.id)
        )

    def _member(self, extension_id: int, expression: Value) -> Any:
        return self._load(expression)

    def _type(self, oid: int, typmod: int) -> ast.TypeName:
        if oid < USER_TYPES:
            name = format_type(oid, typmod)
            if name in ("bit", "bit[]"):  # without quotes it would mean bit(1)
                name = name.replace("bit", '"bit"')
            return ast.TypeName((name,), oid=oid, typmod=typmod)
        return ast.TypeName(self.object_name(self.find(type_owner(oid))), (), oid % 2, oid=oid, typmod=typmod)

    # --- columns

    def _name_of(self, owner_id: int, position: int) -> str:
        columns: tuple[ColumnDesc, ...] = (self.find(owner_id) if owner_id else self.owner).columns
        for column in columns:
            if column.position == position:
                return column.name
        raise InternalError(
            f"a view, function or expression refers to a dropped column of the object {owner_id}"
        )

    def _assigned(self, name: Node) -> ast.ColumnRef:
        return ast.ColumnRef((self._load(name),))

    def _field(self, base: Value, owner_id: int, position: int) -> ast.FieldSelect:
        return ast.FieldSelect(self._load(base), self._name_of(owner_id, position))

    def _make_composite(self, owner_id: int, *fields: Value) -> ast.RowExpr:
        """Restore a composite value as a row constructor. Attributes that were added after it was stored are NULL."""
        given = dict(zip(fields[::2], map(self._load, fields[1::2]), strict=True))
        positions = [column.position for column in self.find(owner_id).columns if not column.hidden]
        return ast.RowExpr(tuple(_as_one_value(given.get(at, ast.Literal("null", None))) for at in positions))

    def _qualifier(self, range_: Value) -> str:
        if range_ == "":
            return str(self.owner.name) if self.in_query else ""
        return self._aliases.get(range_, str(range_))

    def _output(self, range_: Value, name: str, nth: int) -> ast.Expr:
        name, nth = self._attributes.get((range_, name, nth), (name, 0))
        column = ast.ColumnRef((table, name) if (table := self._qualifier(range_)) else (name,), nth)
        return with_former_type(self._former_sources.get(range_, ""), column)

    def _column(self, range_: Value, owner_id: int, position: int, slot: int) -> ast.ColumnRef:
        if range_ == "" and owner_id:  # the conflict target of INSERT
            return ast.ColumnRef((self._name_of(owner_id, position),))
        name, nth = self._attributes.get((range_, slot, position)) or (self._name_of(owner_id, position), 0)
        return ast.ColumnRef((table, name) if (table := self._qualifier(range_)) else (name,), nth)

    def _domain_value(self) -> ast.Expr:
        return ast.ColumnRef(("value",))

    def _row(self, range_: Value) -> ast.Star:
        return ast.Star((self._qualifier(range_) or self.owner.name,))

    def _range_name(self, range_: Value) -> ast.Name:
        return ast.Name((self._aliases[range_],))

    def _range(self, number: Value, _alias: Value, columns: Node) -> ast.Alias:
        return ast.Alias(self._aliases[number], self._column_names(number, columns))

    def _column_names(self, number: Value, columns: Any) -> tuple[str, ...]:
        """Return the column aliases of a FROM item that is not a table or view, such as a subquery.

        They are also remembered, so that stored references to these columns can be restored.
        """
        keyed: list[tuple[tuple[Value, ...], str]] = []
        seen: Counter[str] = Counter()
        for slot, item in enumerate(columns.fields):
            if isinstance(item, Node):
                attributes = [c for c in self.find(int(str(item.fields[0]))).columns if not c.hidden]
                keyed += [((number, slot, c.position), c.name) for c in attributes]
            else:
                keyed.append(((number, item, seen[item]), item))
                seen[item] += 1
        if order := former_order(self._former_sources.get(number, "")):
            self._attributes |= {key: (name, 0) for (key, _), name in zip(keyed, order, strict=False)}
            return ()
        names = self.column_aliases([name for _, name in keyed])
        seen.clear()
        for (key, _), name in zip(keyed, names, strict=True):
            seen[name] += 1
            self._attributes[key] = name, seen[name]
        return names

    def column_aliases(self, names: list[str]) -> tuple[str, ...]:
        """Return the aliases for a FROM item's columns. Repeated names are kept, since `ColumnRef.nth` tells them
        apart.
        """
        return tuple(names)


def unique_names(names: list[str]) -> tuple[str, ...]:
    """Make names unique by adding a suffix to repeats: `a, a` becomes `a, a_1`."""
    made: dict[str, None] = {}
    for name in names:
        made[_unique(name, (*names, *made)) if name in made else name] = None
    return tuple(made)


def _as_one_value(expr: ast.Expr) -> ast.Expr:
    """Wrap `t.*` in COALESCE, so that in a list it stands for the whole row instead of its columns."""
    return ast.FunctionCall(("coalesce",), (expr,), oid=ast.BUILT_IN) if isinstance(expr, ast.Star) else expr
