"""Prints stored definitions as SQL. A name is schema-qualified unless the session's search path finds it."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from txndb.sql.binder.definitions.restorer import Restorer, unique_names
from txndb.sql.binder.scalar.functions import literal
from txndb.sql.catalog.definitions import Definition, Node, Value
from txndb.sql.catalog.descriptors import FunctionDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.extensions import function_qualifier, member_qualifier
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.virtual import CatalogContext, VirtualTable
from txndb.sql.catalog.visibility import (
    find_functions,
    find_relation,
    name_parts,
    type_is_visible,
    type_prefix,
)
from txndb.sql.functions import function_exists, is_aggregate
from txndb.sql.functions.extensions import EXTENSIONS_BY_ID
from txndb.sql.functions.registry import FUNCTION_EXTENSIONS, SPECIAL_FORMS
from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse, quote_literal
from txndb.sql.parse.walk import nodes_in, transform_tree
from txndb.sql.types import EvalContext
from txndb.sql.types.core import USER_TYPES, type_by_oid, type_owner
from txndb.sql.types.text.strings import quote_ident
from txndb.sql.types.zones import session_zone

_LIKE_OPERATORS: Final = {"LIKE": "~~", "NOT LIKE": "!~~"}


class _QualifiedNames(CatalogNames):
    def name_of(self, kind: str, oid: int) -> str | None:
        found: Any = self.context.catalog.by_id(oid) if kind == "regclass" else None
        if hasattr(found, "schema_id"):
            return ".".join(map(quote_ident, SqlRestorer(self.context).object_name(found)))
        return super().name_of(kind, oid)


class SqlRestorer(Restorer):
    """Turns a stored definition, such as a view's query, into a syntax tree for printing.

    Names are qualified as needed, so that the printed SQL means the same if this session parses it again.
    """

    def __init__(self, context: CatalogContext, owner: Any = None) -> None:
        super().__init__(context.catalog, owner)
        self._context = context

    def output_context(self) -> EvalContext:
        made = EvalContext(names=_QualifiedNames(self._context))
        parameters = self._context.info.parameters
        if parameters is not None:
            made.zone = session_zone(parameters.show("timezone"))
        return made

    def object_name(self, found: TableDesc | ViewDesc | TypeDesc | FunctionDesc) -> tuple[str, ...]:
        context = self._context
        name = found.name
        if isinstance(found, FunctionDesc):
            # The arguments of a call may lack the casts that would choose this function over any other of its name.
            is_rivaled = function_exists(name) or is_aggregate(name) or name in SPECIAL_FORMS
            is_rivaled |= any(
                other.schema_id != found.schema_id for _, other in find_functions(context, (name,))
            )
        else:
            is_rivaled = name in self.cte_names
        return (self.find(found.schema_id).name, name) if is_rivaled else name_parts(context, found)

    def _type(self, oid: int, typmod: int) -> ast.TypeName:
        made = super()._type(oid, typmod)
        if oid < USER_TYPES:
            return made
        owner = self.find(type_owner(oid))
        parts = (self.find(owner.schema_id).name, owner.name)
        return replace(made, parts=parts[type_is_visible(self._context, oid) :])

    def function_name(self, function: FunctionDesc | str) -> tuple[tuple[str, ...], int]:
        name, oid = super().function_name(function)
        if isinstance(function, str) and find_functions(self._context, (function,)):
            return ("pg_catalog", function), oid
        return name, oid

    def _member(self, extension_id: int, expression: Value) -> Any:
        """Restore a use of an extension's function or operator, qualified with the extension's schema where needed.

        Without the schema, PostgreSQL would fail to find it in the printed SQL, or would compare citext values as text.
        """
        made = self._load(expression)
        extension = EXTENSIONS_BY_ID[extension_id].name
        if isinstance(made, ast.FunctionCall) and (name := made.name[-1]) in FUNCTION_EXTENSIONS:
            return replace(made, name=(*function_qualifier(self._context, extension, name), name))
        for schema in member_qualifier(self._context, extension):
            return _with_operator_schema(made, schema)
        return made

    def _mirrored(self, tree: Node) -> Any:
        """Restore a syntax node. A USING join of two tables keeps USING, unless a rename made its column
        names differ.
        """
        made = super()._mirrored(tree)
        on = tree.fields[3] if tree.kind == "join" else None
        if (
            isinstance(on, Node)
            and on.kind == "using"
            and type(made.left) is type(made.right) is ast.TableRef
        ):
            equalities = self._list(*on.fields)
            if not all(type(one.left) is type(one.right) is ast.ColumnRef for one in equalities):
                return made
            pairs = [(one.left.parts[-1], one.right.parts[-1]) for one in equalities]
            if pairs and all(left == right for left, right in pairs):
                return replace(made, on=None, using=tuple(left for left, _ in pairs))
        return made

    def _domain_value(self) -> ast.Expr:
        return ast.Verbatim("VALUE")

    def column_aliases(self, names: list[str]) -> tuple[str, ...]:
        return unique_names(names)

    def syntax(self, definition: Definition) -> Any:
        return transform_tree(super().syntax(definition), self._simplified)

    def _is_plain(self, name: str) -> bool:
        """Return whether a relation of pg_catalog needs no schema."""
        found = find_relation(self._context, (name,))
        return name not in self.cte_names and (found is None or isinstance(found, VirtualTable))

    def _simplified(self, node: ast.Node) -> ast.Node:
        """Remove the redundant syntax that PostgreSQL omits when it prints a definition."""
        match node:
            case ast.Literal(kind="integer" | "numeric", value=number) if str(number)[0] == "-":
                type_ = literal(node).type
                return ast.Cast(
                    ast.Literal("string", str(number)), ast.TypeName((str(type_),), oid=type_.oid)
                )
            case ast.Cast(arg=ast.Literal(kind="string", value=str(text)), type=ast.TypeName(name="integer")):
                return ast.Literal("integer", int(text)) if text.isdigit() else node
            case ast.Cast(arg=ast.Literal(kind="string", value=text), type=ast.TypeName(name="boolean")):
                return ast.Literal("boolean", text == "t")
            case ast.InList():
                return in_list_as_array(self.owner, node)
            case ast.SortKey():
                return replace(node, expr=_as_key(node.expr))
            case ast.Select():
                group_by, distinct_on = (
                    tuple(map(_as_key, keys)) for keys in (node.group_by, node.distinct_on)
                )
                return replace(node, group_by=group_by, distinct_on=distinct_on)
            case ast.TypeName() if prefix := type_prefix(self._context, node.oid):
                return replace(node, parts=(prefix + node.name,))
            case ast.TableRef(name=ast.Name(schema="pg_catalog", name=name)) if self._is_plain(name):
                return replace(node, name=ast.Name((name,)))
            case ast.SubqueryRef(alias=ast.Alias() as alias):
                first = _first_operand(node.query)
                if isinstance(first, ast.Select) and tuple(t.alias for t in first.targets) == alias.columns:
                    return replace(node, alias=ast.Alias(alias.name))
        return node


def in_list_as_array(owner: object, node: ast.Node) -> ast.Node:
    """Spell `column IN (constants)` as PostgreSQL does, with ANY and an array. Return other nodes unchanged.

    This is done for a string or enum column of `owner` and constants of its type, where both forms bind alike.
    """
    match node:
        case ast.InList(arg=ast.ColumnRef(parts=(name,)), items=(_, _, *_)) if isinstance(owner, TableDesc):
            column = owner.column(name)
        case _:
            return node
    oids = {
        item.type.oid if isinstance(item, ast.Cast) and isinstance(item.arg, ast.Literal) else 0
        for item in node.items
    }
    if column is None or oids != {column.type_oid} or type_by_oid(column.type_oid).category not in "SE":
        return node
    if node.negated:
        return ast.QuantifiedArray("<>", "ALL", node.arg, ast.ArrayExpr(node.items))
    return ast.QuantifiedArray("=", "ANY", node.arg, ast.ArrayExpr(node.items))


def _with_operator_schema(expr: ast.Expr, schema: str) -> ast.Expr:
    """Rewrite an expression to name its operator as OPERATOR(schema.op), or return it unchanged if SQL cannot."""
    match expr:
        case ast.Binary() | ast.QuantifiedArray() | ast.QuantifiedSubquery() if not isinstance(
            expr.left, ast.RowExpr
        ):
            return replace(expr, op=_LIKE_OPERATORS.get(expr.op, expr.op), schema=schema)
        case ast.Like(kind="LIKE", escape=None):
            return ast.Binary("!" * expr.negated + "~~", expr.arg, expr.pattern, schema=schema)
        case ast.InSubquery() if not isinstance(expr.arg, ast.RowExpr):
            found = ast.QuantifiedSubquery("=", "ANY", expr.arg, expr.query, schema=schema)
            return ast.Not(found) if expr.negated else found
        case ast.InList() if not isinstance(expr.arg, ast.RowExpr):
            tests = tuple(ast.Binary("=", expr.arg, item, schema=schema) for item in expr.items)
            either = ast.BoolOp("OR", tests) if tests[1:] else tests[0]
            return ast.Not(either) if expr.negated else either
        case ast.Between(symmetric=False):
            bounds = (
                ast.Binary(op, expr.arg, to, schema=schema)
                for op, to in ((">=", expr.low), ("<=", expr.high))
            )
            both = ast.BoolOp("AND", tuple(bounds))
            return ast.Not(both) if expr.negated else both
    return expr


def _as_key(key: ast.Expr) -> ast.Expr:
    """Protect a cast constant in ORDER BY, GROUP BY or DISTINCT ON from being simplified for printing.

    `'1'::integer` must not become `1`, which would refer to the first output column.
    """
    match key:
        case ast.Cast(arg=ast.Literal(kind="string", value=str(text))):
            return replace(key, arg=ast.Verbatim(quote_literal(text)))
        case ast.GroupingSet() | ast.RowExpr():
            return replace(key, items=tuple(map(_as_key, key.items)))
    return key


def definition_sql(
    context: CatalogContext, definition: Definition, owner: Any = None, pretty: bool = False
) -> str:
    """Return the SQL of an expression. `owner` is the table whose columns it reads."""
    if definition.tree is None:
        return definition.text
    return deparse(SqlRestorer(context, owner).syntax(definition), pretty=pretty)


def _first_operand(query: ast.QueryBody) -> ast.Select | ast.Values:
    while isinstance(query, ast.Query | ast.SetOperation):
        query = query.body if isinstance(query, ast.Query) else query.operands[0]
    return query


def _with_targets(query: Any, targets: tuple[ast.Target, ...]) -> Any:
    if isinstance(query, ast.Query):
        return replace(query, body=_with_targets(query.body, targets))
    if isinstance(query, ast.SetOperation):
        return replace(query, operands=(_with_targets(query.operands[0], targets), *query.operands[1:]))
    return replace(query, targets=targets)


def view_sql(context: CatalogContext, view: TableDesc | ViewDesc, pretty: bool = False) -> str:
    """Return a query that creates the same view, with the same names of columns."""
    assert view.query is not None
    if view.query.tree is None:
        return view.query.text
    query = SqlRestorer(context).syntax(view.query)
    names = tuple(column.name for column in view.columns if not column.hidden)
    first = _first_operand(query)
    if isinstance(first, ast.Select):
        query = _with_targets(
            query, tuple(replace(t, alias=n) for t, n in zip(first.targets, names, strict=True))
        )
    elif any(name != f"column{at}" for at, name in enumerate(names, 1)):
        targets = tuple(ast.Target(ast.ColumnRef(("named", name))) for name in names)
        query = ast.Select(targets, (ast.SubqueryRef(query, ast.Alias("named", names)),))
    return deparse(query, pretty=pretty)


def body_statements(context: CatalogContext, function: FunctionDesc) -> list[str]:
    """Return the statements of a SQL-standard function body. RETURN is given as SELECT."""
    assert function.sql_body is not None
    if function.sql_body.tree is None:
        return [function.sql_body.text.strip().rstrip(";")]
    statements = SqlRestorer(context).syntax(function.sql_body)
    if function.sql_body_kind != "RETURN":
        return list(map(deparse, statements))
    value = statements[0].body.targets[0].expr
    if not any(isinstance(one, ast.Query) for one in nodes_in(value)):
        names = [argument.name for argument in function.inputs]
        value = transform_tree(
            value,
            lambda n: (
                ast.ColumnRef((names[n.index - 1],)) if isinstance(n, ast.Param) and names[n.index - 1] else n
            ),
        )
    return [f"SELECT {deparse(value)}"]
