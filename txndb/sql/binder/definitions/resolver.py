"""Builds the tree in which the catalog stores a definition: a view's query, a default, a CHECK and the like.

The tree refers to tables, columns and functions by id, so that it survives renames. It is built from the syntax tree
and from what the binder resolved each name to.

    SELECT * FROM t JOIN u USING (k) WHERE b > '50'
      -> SELECT 1.col0 AS k, 1.col1 AS b FROM table#100 1 JOIN table#102 2 ON 1.col0 = 2.col0 WHERE 1.col1 > '50'::text

Stars are expanded, and USING becomes ON. Each FROM item (a "range", as in PostgreSQL's range table) gets a number, by
which its columns refer to it. The binder reports its results to the `Resolver` under the position of each syntax node,
which `with_unique_positions` makes unique.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from copy import copy
from itertools import count, islice
from typing import Any, Final, Protocol, TypeVar

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.sql.binder.definitions.constants import stored_value
from txndb.sql.binder.definitions.tree_format import KIND_OF, SYNTAX_OF
from txndb.sql.catalog.definitions import Definition, Node, Reference, Value, node, nodes_of, references_in
from txndb.sql.catalog.descriptors import FIRST_USER_ID, TableDesc, ViewDesc
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.rowtypes import attributes_of, fields_of
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.extensions import EXTENSIONS_BY_ID
from txndb.sql.large_values import paced
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name
from txndb.sql.parse.walk import transform_tree
from txndb.sql.types import EvalContext, parse_text
from txndb.sql.types.core import SqlType, type_owner
from txndb.sql.types.corrections import Correction

T = TypeVar("T")
POSITION_SHIFT: Final = 32
_BY_NAME: Final = ("regclass", "regrole", "regnamespace")
"""The reg* types whose constants also store a name, which applies if their object is dropped. Indexes, roles and
schemas are outside the dependency graph.
"""
OWN_TABLE: Final = ""
"""Stands in for a FROM item's number in references to the table that owns a definition, such as a CHECK.

Other rows that have no FROM item are identified by a name, such as "new" in a trigger's condition.
"""


def with_unique_positions(tree: T) -> T:
    """Return a syntax tree in which every node has a different `pos`, so that `pos` can identify the node.

    `pos >> POSITION_SHIFT` recovers the position in the SQL text.
    """
    numbers = count(1)
    return transform_tree(tree, lambda one: replace(one, pos=(one.pos << POSITION_SHIFT) + next(numbers)))


def type_node(type_: SqlType) -> Node:
    return node("type", type_.oid, type_.typmod)


def list_node(items: Sequence[Value]) -> Node:
    return node("list", *items)


class ResolvedColumn(Protocol):
    """The fields of `scope.ScopeColumn` that the resolver uses.

    `origin` is the node by which a stored definition refers to the column, and `range` identifies the column's FROM
    item.
    """

    name: str
    origin: Node | None
    range: int | str | None


class Resolver:
    """Records what the binder resolves each name to, and then builds the tree that the catalog stores.

    One resolver serves one definition, such as a view's query. Its maps are keyed by the position of a syntax node.
    """

    def __init__(self, context: CatalogContext, env: EvalContext) -> None:
        self._catalog = context.catalog
        self._env = copy(env)
        self._env.names = CatalogNames(context)
        self.values: dict[int, Node] = {}
        """The node to store for each column reference, parameter, and sort or grouping key that names an
        output column.
        """
        self.stars: dict[int, list[ResolvedColumn]] = {}
        self.row_types: dict[int, SqlType] = {}
        """For each field access `(x).f`, the row type of `x`."""
        self.relations: dict[int, Node] = {}
        self.types: dict[int, Node] = {}
        self.calls: dict[int, tuple[int, list[SqlType | None]]] = {}
        """For each call of a user-defined function: its id, and the type that each argument is cast to, if any."""
        self.members: dict[int, int] = {}
        """The id of the extension whose function or operator an expression uses."""
        self.corrected: dict[int, int] = {}
        """The last `Correction` of each expression whose meaning depends on that (`scalar.corrections`)."""
        self.subquery_names: dict[int, str] = {}
        self.row_keys: set[int] = set()
        """The row constructors that are one key of a grouping set."""
        self.joins: dict[int, list[Node]] = {}
        """The conditions that USING or NATURAL stands for."""
        self.ranges: dict[int, list[Value]] = {}
        """The column names of each FROM item that is not a table or view, such as a subquery."""
        self.locked: dict[int, int | str | None] = {}
        self.insert_columns: dict[int, tuple[str, ...]] = {}
        self.duplicates: dict[int, ast.Node] = {}
        """Maps a node that was not bound, such as a repeated GROUP BY key, to the equivalent node to store for it."""
        self.rows: dict[int, tuple[object, int]] = {}
        """Maps the `id()` of each bound ROW constructor to that expression and the position of its syntax."""
        self.references: set[Reference] = set()
        """Dependencies that no node of the stored tree names, such as a primary key that a GROUP BY relies on."""
        self._constants: dict[int, set[SqlType]] = {}
        self._numbers: dict[int, int] = {}
        self._target: Any = None

    def note_constant(self, position: int, type_: SqlType) -> None:
        """Record the type that a literal or a row constructor is coerced to."""
        self._constants.setdefault(position, set()).add(type_)

    def range_number(self, position: int) -> int:
        """Return the number that identifies the FROM item at `position`, assigning the next one on first use."""
        return self._numbers.setdefault(position, len(self._numbers) + 1)

    def function_range(
        self, position: int, columns: Sequence[ResolvedColumn], results: Sequence[SqlType]
    ) -> None:
        """Record how the stored definition refers to each output column of a function in FROM.

        The columns of a composite result refer to the type's attributes by position, and all other columns go by name.
        """
        number = self.range_number(position)
        left = iter(columns)
        stored: list[Value] = []
        named: list[ResolvedColumn] = []
        for type_ in results:
            attributes = attributes_of(self._catalog, type_.oid) if type_.category == "C" else []
            for attribute, column in zip(attributes, left, strict=False):
                owner = type_owner(type_.oid)
                column.range, column.origin = (
                    number,
                    node("column", number, owner, attribute.position, len(stored)),
                )
            plain = [] if attributes else list(islice(left, len(type_.fields) or 1))
            stored += [node("attributes", type_owner(type_.oid))] if attributes else [c.name for c in plain]
            named += plain
        name_derived_columns(named, number)
        self.ranges[position] = stored

    def whole_row(self, columns: Sequence[ResolvedColumn], *, may_be_missing: bool) -> Node:
        """Return the node to store for a whole-row reference, such as `t` in `SELECT t FROM t`.

        Usually that is a reference to the FROM item. For a join, or a table with column aliases, it is a row
        constructor over `columns`, wrapped in COALESCE so that it stays one value. With `may_be_missing`, that value is
        NULL when an outer join has null-extended all the FROM items that the columns come from.
        """
        if columns and columns[0].range is not None and not any(map(self._has_alias, columns)):
            return node("row", columns[0].range)
        items = list_node([c.origin for c in columns])
        names = list_node([c.name for c in columns])
        built = node("call", "coalesce", list_node([node("make row", items, names)]))
        if not (may_be_missing and columns):
            return built
        below = {one.fields[0]: None for one in nodes_of(items) if one.kind in ("column", "output")}
        present = node("call", "num_nonnulls", list_node([node("row", one) for one in below]))
        when = node("when", node("binary", ">", present, node("literal", "integer", 0)), built)
        return node("case", None, list_node([when]), None)

    def _has_alias(self, column: ResolvedColumn) -> bool:
        match column.origin:
            case Node(kind="column", fields=(_, int(owner_id), position, _)) if owner_id:
                owner: Any = self._catalog.by_id(owner_id)
                return any(c.position == position and c.name != column.name for c in owner.columns)
        return False

    def definition(self, syntax: ast.Node | tuple[ast.Node, ...]) -> Definition:
        """Return the `Definition` to store for syntax that has been bound: its resolved tree and its dependencies."""
        tree = self._store(syntax)
        assert isinstance(tree, Node)
        references = references_in(tree) | self.references
        references -= {Reference(one.object_id) for one in references if one.column >= 0}
        system = {
            r for r in references if 0 < r.object_id < FIRST_USER_ID and r.object_id not in EXTENSIONS_BY_ID
        }
        return Definition(tree, tuple(sorted(references - system)))

    def _store(self, syntax: Any) -> Value:
        if isinstance(syntax, tuple):
            return list_node([stored for item in paced(syntax) for stored in self._items(item)])
        if not isinstance(syntax, ast.Node):
            return syntax  # type: ignore[no-any-return]
        if syntax.pos in self.duplicates:
            return self._store(self.duplicates[syntax.pos])
        if isinstance(syntax, ast.ColumnRef | ast.FieldSelect) and syntax.pos in self.calls:
            row = self.values.get(syntax.pos) or self._store(getattr(syntax, "base", None))
            return node("call", node("function", self.calls[syntax.pos][0]), list_node([row]))
        found = self.values.get(syntax.pos) or self.relations.get(syntax.pos) or self.types.get(syntax.pos)
        stored = found or self._expression(syntax) or self._clause(syntax) or self._mirrored(syntax)
        if syntax.pos in self.row_keys:
            stored = node("row key", stored)
        if (corrections := self.corrected.get(syntax.pos, 0)) > Correction.ROWS_AND_XML:
            stored = node("corrected", stored, corrections)
        elif corrections:
            stored = node("corrected", stored)
        return node("member", self.members[syntax.pos], stored) if syntax.pos in self.members else stored

    def _mirrored(self, syntax: ast.Node, **given: Value) -> Node:
        kind = KIND_OF.get(type(syntax))
        if kind is None:
            raise FeatureNotSupportedError(
                "this syntax is not supported in a stored definition", position=syntax.pos
            )
        fields = SYNTAX_OF[kind][1]
        return node(kind, *(given[f] if f in given else self._store(getattr(syntax, f)) for f in fields))

    def _items(self, syntax: Any) -> list[Value]:
        """Return the nodes to store for one item of a syntax list: one node, or one per column for `*` or `(row).*`."""
        is_target = isinstance(syntax, ast.Target)
        value = syntax.expr if is_target else syntax
        named: list[tuple[str, Value]]
        if isinstance(value, ast.Star) and value.pos in self.stars:
            named = [(column.name, column.origin) for column in self.stars[value.pos]]
        elif isinstance(value, ast.FieldSelect) and value.field == "*":
            type_ = self.row_types[value.pos]
            base = self._store(value.base)
            named = [(name, self.field(base, type_, name)) for name, _ in fields_of(self._catalog, type_)]
            if len(dict(named)) < len(named):
                message = "a stored definition cannot expand a record that has two fields of the same name"
                raise FeatureNotSupportedError(message, position=value.pos)
        else:
            alias = (syntax.alias or output_name(value, self.subquery_names)) if is_target else ""
            named = [(alias, self._store(value))]
        return [node("target", stored, name) if is_target else stored for name, stored in named]

    def field(self, base: Value, type_: SqlType, name: str) -> Node:
        """Return the node to store for `(base).name`: by position for a composite type, by name for a plain record."""
        if type_.category != "C":
            return node("record field", base, name)
        position = next(c.position for c in attributes_of(self._catalog, type_.oid) if c.name == name)
        return node("field", base, type_owner(type_.oid), position)

    def _expression(self, syntax: ast.Node) -> Node | None:
        match syntax:
            case ast.Literal():
                return self._literal(syntax)
            case ast.Cast():
                arg = self._store(syntax.arg)
                type_ = self._store(syntax.type)
                is_typed = isinstance(arg, Node) and arg.kind == "constant" and arg.fields[0] == type_
                return arg if isinstance(arg, Node) and is_typed else node("cast", arg, type_)
            case ast.RowExpr() if len(types := self._constants.get(syntax.pos, set())) == 1:
                (row_type,) = types
                items = [stored for item in syntax.items for stored in self._items(item)]
                pairs = zip(attributes_of(self._catalog, row_type.oid), items, strict=True)
                values = (part for column, item in pairs for part in (column.position, item))
                return node("make composite", type_owner(row_type.oid), *values)
            case ast.Collate(arg=ast.Literal() as literal):  # its type may have no collation
                if any(type_.category != "S" for type_ in self._constants.get(literal.pos, ())):
                    return self._literal(literal)
            case ast.FieldSelect():
                return self.field(self._store(syntax.base), self.row_types[syntax.pos], syntax.field)
            case ast.FunctionCall() if syntax.pos in self.calls:
                function_id, casts = self.calls[syntax.pos]
                args = [self._argument(*pair) for pair in zip(syntax.args, casts, strict=True)]
                return self._mirrored(syntax, name=node("function", function_id), args=list_node(args))
            case ast.FunctionCall(name=(name,), args=(row,)) if syntax.pos in self.row_types:
                return self.field(self._store(row), self.row_types[syntax.pos], name)
            case ast.FunctionCall():
                return self._mirrored(syntax, name=syntax.name[-1])
        return None

    def _argument(self, syntax: ast.Expr, cast: SqlType | None) -> Value:
        """Store a function argument with an explicit cast, so that restoring a dump cannot choose a newer overload."""
        if isinstance(syntax, ast.NamedArg):
            return node("named", syntax.name, self._argument(syntax.value, cast))
        return self._store(syntax) if cast is None else node("cast", self._store(syntax), type_node(cast))

    def _literal(self, syntax: ast.Literal) -> Node:
        types = self._constants.get(syntax.pos, set())
        if len(types) != 1:
            value: Any = str(syntax.value) if syntax.kind == "numeric" else syntax.value
            return node("literal", syntax.kind, value)
        (type_,) = types
        try:
            value = parse_text(type_, str(syntax.value), self._env)
        except SqlError as error:
            error.position = syntax.pos
            raise
        stored = stored_value(self._catalog, type_, value)
        if type_.name in _BY_NAME and stored == node("label", value) and value >= FIRST_USER_ID:
            stored = node("by name", str(syntax.value), value)
        return node("constant", type_node(type_.base), stored)

    def _range(self, position: int, alias: str | None) -> Node:
        return node("range", self.range_number(position), alias, list_node(self.ranges.get(position, ())))

    def _clause(self, syntax: ast.Node) -> Node | None:
        match syntax:
            case ast.TableRef() | ast.SubqueryRef():
                return self._mirrored(
                    syntax, alias=self._range(syntax.pos, syntax.alias.name if syntax.alias else None)
                )
            case ast.FunctionRef():
                alias = syntax.alias.name if syntax.alias else output_name(syntax.call)
                return self._mirrored(syntax, alias=self._range(syntax.pos, alias))
            case ast.Join() if syntax.natural or syntax.using:
                return self._mirrored(syntax, on=node("using", *self.joins[syntax.pos]))
            case ast.Locking():
                return self._mirrored(
                    syntax, of=list_node([node("range name", self.locked[n.pos]) for n in syntax.of])
                )
            case ast.Select() if syntax.as_of is not None:
                raise FeatureNotSupportedError(
                    "AS OF SYSTEM TIME is supported on a whole query only", position=syntax.as_of.pos
                )
            case ast.Insert() | ast.Update() | ast.Delete() | ast.Merge():
                return self._dml(syntax)
            case ast.Assignment():
                columns = list_node(list(map(self._assigned, syntax.columns)))
                parts = list_node(list(map(self._part, syntax.parts)))
                return self._mirrored(syntax, columns=columns, target=self._part(syntax.target), parts=parts)
        return None

    def _assigned(self, name: str) -> Node:
        position = next(column.position for column in self._target.columns if column.name == name)
        return node("name of", self._target.id, position)

    def _part(self, target: ast.Expr | None) -> Value:
        """Return the node to store for the target of a partial assignment, such as `a[1]` in `SET a[1] = 0`."""
        match target:
            case ast.ColumnRef():
                return node("assigned", self._assigned(target.parts[-1]))
            case ast.FieldSelect():
                return self.field(self._part(target.base), self.row_types[target.pos], target.field)
            case ast.Subscript() | ast.Slice():
                return self._mirrored(target, base=self._part(target.base))
        return None

    def _dml(self, syntax: ast.Insert | ast.Update | ast.Delete | ast.Merge) -> Node:
        outer = self._target
        given: dict[str, Value] = {}
        # An action of MERGE has no table name of its own.
        if (relation := self.relations.get(syntax.table.pos)) is not None:
            self._target = self._catalog.by_id(int(str(relation.fields[0])))
            given["alias"] = self._range(syntax.table.pos, syntax.alias)
        if isinstance(syntax, ast.Insert):
            given["columns"] = list_node(list(map(self._assigned, self.insert_columns.get(syntax.pos, ()))))
            given["parts"] = list_node(list(map(self._part, syntax.parts)))
        stored = self._mirrored(syntax, **given)
        self._target = outer
        return stored


def name_stored_columns(
    columns: Sequence[ResolvedColumn], relation: TableDesc | ViewDesc, range_: int | str, owner: int
) -> None:
    """Set each column's `origin`, by which a stored definition refers to it, for a table or view in FROM.

    The relation's own columns are referred to by position, which survives a rename. System columns follow them in
    `columns`, and are referred to by name.
    """
    positions = [column.position for column in relation.columns if not column.hidden]
    for column, position in zip(columns, positions, strict=False):
        column.range, column.origin = range_, node("column", range_, owner, position, 0)
    name_derived_columns(columns[len(positions) :], range_)


def name_derived_columns(columns: Sequence[ResolvedColumn], range_: int | str) -> None:
    """Set each column's `origin`, by which a stored definition refers to it, to a reference by name.

    This suits columns that cannot be renamed, such as a subquery's. Columns that share a name also get a sequence
    number.
    """
    seen: Counter[str] = Counter()
    for column in columns:
        column.range, column.origin = range_, node("output", range_, column.name, seen[column.name])
        seen[column.name] += 1
