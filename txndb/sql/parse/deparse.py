"""The deparser, which prints syntax trees as SQL for functions such as pg_get_viewdef, for pg_dump and for EXPLAIN.

As in PostgreSQL, every operator expression is put in parentheses, unless the output is `pretty`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from txndb.exceptions import InternalError
from txndb.sql.functions.registry import SPECIAL_FORMS
from txndb.sql.parse import ast
from txndb.sql.types.core import USER_TYPES
from txndb.sql.types.text.strings import quote_ident

_KEYWORD_CALLS: Final = frozenset(("coalesce", "nullif", "greatest", "least", "grouping"))
_OR, _AND, _NOT, _IS, _COMPARISON, _LIKE, _OTHER, _SUM, _PRODUCT, _PRIMARY = range(1, 11)
_PRECEDENCE: Final = {
    **dict.fromkeys(("=", "<>", "<", "<=", ">", ">="), _COMPARISON),
    **dict.fromkeys("+-", _SUM),
    **dict.fromkeys("*/%", _PRODUCT),
}


def quote_literal(text: str) -> str:
    """Return `text` as a SQL string literal: in single quotes, with embedded quotes doubled."""
    return "'" + text.replace("'", "''") + "'"


def deparse(node: ast.Node, *, pretty: bool = False) -> str:
    """Return the SQL of an expression or a statement."""
    return _Deparser(pretty).sql(node)


def deparse_element(expr: ast.Expr, *, pretty: bool = False) -> str:
    """Return the SQL of one key of an index or a partitioned table.

    It is put in parentheses unless it is a column or a function call, as the grammar requires.
    """
    text = deparse(expr, pretty=pretty)
    return text if isinstance(expr, ast.ColumnRef | ast.FunctionCall) else f"({text})"


def _operator(n: ast.Operation) -> str:
    return f"OPERATOR({quote_ident(n.schema)}.{n.op})" if n.schema else n.op


def _dotted(parts: Iterable[str]) -> str:
    return ".".join(map(quote_ident, parts))


def _names(names: Sequence[str]) -> str:
    return f"({', '.join(map(quote_ident, names))})" if names else ""


def _words(*words: object) -> str:
    return " ".join(str(word) for word in words if word)


class _Deparser:
    def __init__(self, pretty: bool) -> None:
        self._pretty = pretty

    def sql(self, node: ast.Node, above: int = 0) -> str:
        """Print a node. `above` is the precedence of the enclosing operator, which decides on parentheses."""
        if (operator := self._operator(node)) is not None:
            text, precedence = operator
            return text if self._pretty and precedence > above else f"({text})"
        text = self._primary(node) or self._clause(node) or self._from_item(node) or self._statement(node)
        return f"({text})" if above > _PRODUCT and text[0] == "-" else text

    def _list(self, nodes: Iterable[ast.Node]) -> str:
        return ", ".join(map(self.sql, nodes))

    def _after(self, words: str, part: ast.Node | Sequence[ast.Node] | None) -> str:
        """Return the keywords `words` followed by the SQL of `part`, as in `WHERE a > 1`, or "" if `part` is absent."""
        return f"{words} {self.sql(part) if isinstance(part, ast.Node) else self._list(part)}" if part else ""

    def _operator(self, n: Any) -> tuple[str, int] | None:
        sql = self.sql
        no = "NOT " * getattr(n, "negated", False)
        match n:
            case ast.Binary():
                level = _PRECEDENCE.get(op := _operator(n), _OTHER)
                left, right = (level - (level >= _SUM), level) if level != _OTHER else (_PRODUCT, _PRODUCT)
                return f"{sql(n.left, left)} {op} {sql(n.right, right)}", level
            case ast.Unary():
                return f"{n.op} {sql(n.arg, _PRIMARY)}", _OTHER
            case ast.BoolOp():
                level = _AND if n.op == "AND" else _OR
                return f" {n.op} ".join(sql(arg, level) for arg in n.args), level
            case ast.Not():
                return f"NOT {sql(n.arg, _NOT)}", _NOT
            case ast.IsTest():
                return f"{sql(n.arg, _LIKE)} IS {no}{n.test}", _IS
            case ast.IsJson():
                return _words(f"{sql(n.arg, _LIKE)} IS {no}JSON", n.kind, "WITH UNIQUE KEYS" * n.unique), _IS
            case ast.IsDistinct():
                return f"{sql(n.left, _LIKE)} IS {no}DISTINCT FROM {sql(n.right, _LIKE)}", _IS
            case ast.Like():
                escape = f" ESCAPE {sql(n.escape, _PRODUCT)}" if n.escape else ""
                return f"{sql(n.arg, _LIKE)} {no}{n.kind} {sql(n.pattern, _PRODUCT)}{escape}", _LIKE
            case ast.Between():
                bounds = f"{'SYMMETRIC ' * n.symmetric}{sql(n.low, _LIKE)} AND {sql(n.high, _LIKE)}"
                return f"{sql(n.arg, _LIKE)} {no}BETWEEN {bounds}", _LIKE
            case ast.InList():
                return f"{sql(n.arg, _LIKE)} {no}IN ({self._list(n.items)})", _LIKE
            case ast.InSubquery():
                return f"{sql(n.arg, _LIKE)} {no}IN ({sql(n.query)})", _LIKE
            case ast.QuantifiedArray() | ast.QuantifiedSubquery():
                right_side = n.array if isinstance(n, ast.QuantifiedArray) else n.query
                return (
                    f"{sql(n.left, _PRIMARY)} {_operator(n)} {n.quantifier} ({sql(right_side)})",
                    _COMPARISON,
                )
            case ast.Collate():
                return f"{sql(n.arg, _PRIMARY)} COLLATE {_dotted(n.collation.parts)}", _OTHER
        return None

    def _primary(self, n: ast.Node) -> str:
        match n:
            case ast.Literal(kind="string" | "bit"):
                return "B" * (n.kind == "bit") + quote_literal(str(n.value))
            case ast.Literal():
                point = n.kind == "numeric" and str(n.value).lstrip("-").isdigit() and len(str(n.value)) < 20
                return "NULL" if n.value is None else str(n.value).lower() + "." * point
            case ast.Param():
                return f"${n.index}"
            case ast.ColumnRef(parts=("system_user",)):
                return '"system_user"'
            case ast.ColumnRef():
                return _dotted(n.parts)
            case ast.Verbatim():
                return n.text
            case ast.Star():
                return f"{_dotted(n.qualifier)}.*"
            case ast.Default():
                return "DEFAULT"
            case ast.Cast(arg=ast.ArrayExpr(items=())):
                return f"ARRAY[]::{self.sql(n.type)}"
            case ast.Cast():
                bare = self._pretty or isinstance(n.arg, ast.Literal | ast.Verbatim) or self._operator(n.arg)
                return f"{self.sql(n.arg, _PRIMARY) if bare else f'({self.sql(n.arg)})'}::{self.sql(n.type)}"
            case ast.TypeName():
                is_spelled = n.oid and n.oid < USER_TYPES
                modifiers = f"({self._list(n.modifiers)})" if n.modifiers else ""
                name = n.name if is_spelled else f"interval {n.fields}" if n.fields else _dotted(n.parts)
                return name + modifiers + "[]" * n.array_dims
            case ast.FunctionCall():
                return self._standard_call(n) or self._call(n)
            case ast.JsonSyntax() | ast.JsonColumn():
                return self._json_syntax(n)
            case ast.NamedArg():
                return f"{quote_ident(n.name)} => {self.sql(n.value)}"
            case ast.SqlValueFunction():
                return n.name.upper() + (f"({n.precision})" if n.precision is not None else "")
            case ast.Case():
                whens = (f"WHEN {self.sql(w.condition)} THEN {self.sql(w.result)}" for w in n.whens)
                return _words(
                    "CASE", n.operand and self.sql(n.operand), *whens, self._after("ELSE", n.otherwise), "END"
                )
            case ast.Subscript() | ast.Slice() | ast.FieldSelect():
                return self._indirection(n, enclose=True)
            case ast.ArrayExpr():
                return f"ARRAY[{self._list(n.items)}]"
            case ast.RowExpr() if n.names:
                fields = self._list(map(ast.Target, n.items, n.names))
                return f"(SELECT COALESCE(joined.*) FROM (SELECT {fields}) joined)"
            case ast.RowExpr():
                return f"ROW({self._list(n.items)})"
            case ast.Exists():
                return f"(EXISTS ({self.sql(n.query)}))"
            case ast.ArraySubquery():
                return f"ARRAY({self.sql(n.query)})"
            case ast.ScalarSubquery():
                return f"({self.sql(n.query)})"
        return ""

    def _indirection(self, n: ast.Expr, *, enclose: bool) -> str:
        """Return the SQL of a chain of subscripts, slices and field accesses.

        With `enclose`, the base is parenthesized where an expression needs it, as in `(a).f`. The target of an
        assignment is printed without `enclose`, as `a.f`.
        """
        if not isinstance(n, ast.Subscript | ast.Slice | ast.FieldSelect):
            return self.sql(n)
        base = self._indirection(n.base, enclose=enclose)
        if isinstance(n, ast.FieldSelect):
            return f"{f'({base})' if enclose else base}.{quote_ident(n.field)}"
        goes_on = isinstance(n.base, ast.ColumnRef | ast.Verbatim) or not getattr(n.base, "enclosed", True)
        bounds = (n.index,) if isinstance(n, ast.Subscript) else (n.lower, n.upper)
        inside = ":".join(self.sql(bound) if bound else "" for bound in bounds)
        return f"{base}[{inside}]" if goes_on or not enclose else f"({base})[{inside}]"

    def _standard_call(self, n: ast.FunctionCall) -> str:
        """Print a built-in function in the SQL standard's syntax, or return "" if it is usually written as a call.

        A stored call does not record its syntax. So TRIM, SUBSTRING and AT TIME ZONE, for which both spellings are
        common, are printed as calls.
        """
        if n.oid != ast.BUILT_IN or any(isinstance(arg, ast.NamedArg) for arg in n.args):
            return ""
        match n.name, n.args:
            case ("system_user",), ():
                return "SYSTEM_USER"
            case ("extract",), (ast.Cast(arg=ast.Literal(kind="string", value=str(field))), source):
                word = field if quote_ident(field) == field else quote_literal(field)
                return f"EXTRACT({word} FROM {self.sql(source)})"
            case ("position",), (whole, part):
                return f"POSITION(({self.sql(part)}) IN ({self.sql(whole)}))"
            case ("overlay",), (text, placed, start, *count):
                operands = f"{self.sql(text)} PLACING {self.sql(placed)} FROM {self.sql(start)}"
                return f"OVERLAY({_words(operands, self._after('FOR', count))})"
        return ""

    def _xml_syntax(self, n: ast.FunctionCall) -> str:
        """Return the SQL/XML syntax that a call of a built-in function stands for, or ""."""
        match n.name[-1], n.args:
            case "xml_is_document", (value,):
                return f"(({self.sql(value)}) IS DOCUMENT)"
            case "xmlparse" | "xmlserialize" as name, (
                value,
                ast.Literal(kind="boolean") as is_document,
                *length,
            ):
                operand = f"{'DOCUMENT' if is_document.value else 'CONTENT'} ({self.sql(value)})"
                type_ = f"character varying({self.sql(length[0])})" if length else "text"
                return f"XMLPARSE({operand})" if name == "xmlparse" else f"XMLSERIALIZE({operand} AS {type_})"
        return ""

    def _call(self, n: ast.FunctionCall) -> str:
        if (n.oid == ast.BUILT_IN or n.name[0] == "pg_catalog") and (xml := self._xml_syntax(n)):
            return xml
        clauses = [arg for arg in n.args if isinstance(arg, ast.JsonClause)]
        args = list(map(self.sql, n.args[: len(n.args) - len(clauses)]))
        if n.variadic:
            args[-1] = f"VARIADIC {args[-1]}"
        is_keyword = len(n.name) == 1 and n.name[0] in _KEYWORD_CALLS and n.oid <= 0
        is_keyword |= len(n.name) == 1 and n.name[0] in SPECIAL_FORMS and n.oid <= 0
        is_keyword |= any(isinstance(arg, ast.JsonSyntax) for arg in n.args)
        inside = _words(
            "DISTINCT" * n.distinct,
            "*" * n.star,
            ", ".join(args),
            self._after("ORDER BY", n.order_by),
            *map(self.sql, clauses),
        )
        return _words(
            f"{n.name[-1].upper() if is_keyword else _dotted(n.name)}({inside})",
            n.within and f"WITHIN GROUP (ORDER BY {self._list(n.within)})",
            n.filter and f"FILTER (WHERE {self.sql(n.filter)})",
            self._after("OVER", n.over),
        )

    def _json_syntax(self, n: ast.Node) -> str:
        match n:
            case ast.JsonPair():
                return f"{self.sql(n.key)} : {self.sql(n.value)}"
            case ast.JsonFormatted():
                return f"{self.sql(n.arg)} FORMAT {n.format}"
            case ast.JsonColumn(name=""):
                return _words("NESTED", *map(self.sql, n.clauses))
            case ast.JsonColumn():
                type_ = self.sql(n.type) if n.type else "FOR ORDINALITY"
                return _words(quote_ident(n.name), type_, *map(self.sql, n.clauses))
            case ast.JsonClause(kind="RETURNING" | "FORMAT"):
                return _words(self._after("RETURNING", n.args), n.word and f"FORMAT {n.word}")
            case ast.JsonClause(kind="AS" | "PATH"):
                return f"{n.kind} {quote_ident(n.word) if n.kind == 'AS' else quote_literal(n.word)}"
            case ast.JsonClause(kind="PASSING"):
                variables = (one for one in n.args if isinstance(one, ast.NamedArg))
                return "PASSING " + ", ".join(
                    f"{self.sql(v.value)} AS {quote_ident(v.name)}" for v in variables
                )
            case ast.JsonClause(kind="COLUMNS"):
                return f"COLUMNS ({self._list(n.args)})"
        assert isinstance(n, ast.JsonClause)
        return _words(n.word, self._list(n.args), n.kind != "QUERY" and n.kind)

    def _clause(self, n: ast.Node) -> str:
        match n:
            case ast.Target():
                named = isinstance(n.expr, ast.ColumnRef) and n.expr.parts[-1] == n.alias
                return _words(self.sql(n.expr), n.alias and not named and f"AS {quote_ident(n.alias)}")
            case ast.SortKey():
                order = f"USING {n.operator}" if isinstance(n, ast.PatternSortKey) else "DESC" * n.descending
                return _words(self.sql(n.expr), order, n.nulls and f"NULLS {n.nulls}")
            case ast.WindowSpec():
                base = n.base and quote_ident(n.base)
                keys = self._after("PARTITION BY", n.partition_by), self._after("ORDER BY", n.order_by)
                return str(base) if n.named else f"({_words(base, *keys, n.frame and self.sql(n.frame))})"
            case ast.NamedWindow():
                return f"{quote_ident(n.name)} AS {self.sql(n.spec)}"
            case ast.Frame():
                bounds = f"BETWEEN {self.sql(n.start)} AND {self.sql(n.end)}" if n.end else self.sql(n.start)
                return _words(
                    n.mode, bounds, n.exclude and f"EXCLUDE {n.exclude.replace('CURRENT', 'CURRENT ROW')}"
                )
            case ast.FrameBound():
                offset = self.sql(n.offset, _PRIMARY) if n.offset else "UNBOUNDED"
                return (
                    "CURRENT ROW"
                    if n.kind == "CURRENT"
                    else f"{offset} {'PRECEDING' if n.preceding else 'FOLLOWING'}"
                )
            case ast.GroupingSet():
                return f"{n.kind.replace('SETS', 'GROUPING SETS')}({self._grouping(n.items)})"
            case ast.Locking():
                return _words(f"FOR {n.strength}", self._after("OF", n.of), n.wait != "BLOCK" and n.wait)
            case ast.CommonTable():
                return self._cte(n)
            case ast.Assignment():
                targets = ", ".join(
                    self._indirection(part, enclose=False) if part else quote_ident(column)
                    for column, part in zip(n.columns, n.targets, strict=True)
                )
                return f"{f'({targets})' if n.multiple else targets} = {self.sql(n.value)}"
            case ast.OnConflict():
                keys_text = ", ".join(deparse_element(e.expr) for e in n.elements)
                return _words(
                    "ON CONFLICT",
                    keys_text and f"({keys_text})",
                    self._after("WHERE", n.target_where),
                    n.constraint and f"ON CONSTRAINT {quote_ident(n.constraint)}",
                    f"DO {n.action}",
                    self._after("SET", n.assignments),
                    self._after("WHERE", n.where),
                )
        return ""

    def _grouping(self, items: Sequence[ast.Expr]) -> str:
        """Print the items of GROUP BY. There, parentheses list several keys and are not a row constructor."""
        if items and items[0] == ast.GroupingSet("DISTINCT", ()):
            return f"DISTINCT {self._grouping(items[1:])}"
        return ", ".join(
            f"({self._grouping(i.items)})"
            if isinstance(i, ast.RowExpr) and not i.has_key_word
            else self.sql(i)
            for i in items
        )

    def _cte(self, n: ast.CommonTable) -> str:
        search = n.search
        cycle = n.cycle
        return _words(
            f"{quote_ident(n.name)}{_names(n.columns)} AS",
            n.materialized is not None and "NOT " * (not n.materialized) + "MATERIALIZED",
            f"({self.sql(n.query)})",
            search
            and f"SEARCH {'DEPTH' if search.depth_first else 'BREADTH'} FIRST BY {_names(search.by)[1:-1]}",
            search and f"SET {quote_ident(search.column)}",
            cycle and f"CYCLE {_names(cycle.by)[1:-1]} SET {quote_ident(cycle.mark)}",
            cycle and f"TO {self._cycle_mark(cycle.marked)} DEFAULT {self._cycle_mark(cycle.unmarked)}",
            cycle and f"USING {quote_ident(cycle.path)}",
        )

    def _cycle_mark(self, n: ast.Expr) -> str:
        return f"{self.sql(n.type)} {self.sql(n.arg)}" if isinstance(n, ast.Cast) else self.sql(n)

    def _from_item(self, n: ast.Node) -> str:
        match n:
            case ast.Name():
                return "ONLY " * n.only + _dotted(n.parts)
            case ast.Alias():
                return quote_ident(n.name) + _names(n.columns)
            case ast.TableRef():
                return _words(self.sql(n.name), n.alias and self.sql(n.alias))
            case ast.SampledTable():
                sample = f"TABLESAMPLE {self.sql(n.method)} ({self._list(n.args)})"
                return _words(self.sql(n.table), sample, n.seed and f"REPEATABLE ({self.sql(n.seed)})")
            case ast.SubqueryRef():
                return _words("LATERAL" * n.lateral, f"({self.sql(n.query)})", n.alias and self.sql(n.alias))
            case ast.FunctionRef():
                calls = (
                    f"ROWS FROM({self._list((n.call, *n.more_calls))})" if n.more_calls else self.sql(n.call)
                )
                columns = ", ".join(f"{quote_ident(d.name)} {self.sql(d.type)}" for d in n.definitions)
                if n.defines_inside:
                    calls = f"ROWS FROM({calls} AS ({columns}))"
                    columns = ""
                alias = (self.sql(n.alias) if n.alias else columns and "AS ") + (columns and f"({columns})")
                return _words("LATERAL" * n.lateral, calls, "WITH ORDINALITY" * n.ordinality, alias)
            case ast.Join():
                right = f"({self.sql(n.right)})" if isinstance(n.right, ast.Join) else self.sql(n.right)
                return _words(
                    self.sql(n.left),
                    n.kind != "INNER" and n.kind,
                    "JOIN",
                    right,
                    f"USING {_names(n.using)}" if n.using else self._after("ON", n.on),
                )
        return ""

    def _with(self, tables: Sequence[ast.CommonTable]) -> str:
        return self._after("WITH RECURSIVE" if any(table.recursive for table in tables) else "WITH", tables)

    def _operand(self, n: ast.QueryBody) -> str:
        return f"({self.sql(n)})" if isinstance(n, ast.Query | ast.SetOperation) else self.sql(n)

    def _statement(self, n: ast.Node) -> str:
        match n:
            case ast.Query():
                offset = n.offset and f"OFFSET {self.sql(n.offset)}"
                ties = n.with_ties and n.limit and f"FETCH FIRST ({self.sql(n.limit)}) ROWS WITH TIES"
                return _words(
                    self._with(n.with_),
                    f"({self.sql(n.body)})" if isinstance(n.body, ast.Query) else self.sql(n.body),
                    self._after("ORDER BY", n.order_by),
                    offset,
                    ties or self._after("LIMIT", n.limit),
                    *map(self.sql, n.locking),
                )
            case ast.Select():
                return _words(
                    "SELECT",
                    f"DISTINCT ON ({self._list(n.distinct_on)})"
                    if n.distinct_on
                    else "DISTINCT" * n.distinct,
                    self._list(n.targets),
                    self._after("FROM", n.from_),
                    self._after("WHERE", n.where),
                    n.group_by and f"GROUP BY {self._grouping(n.group_by)}",
                    self._after("HAVING", n.having),
                    self._after("WINDOW", n.windows),
                )
            case ast.Values():
                return "VALUES " + ", ".join(f"({self._list(row)})" for row in n.rows)
            case ast.SetOperation():
                return f" {n.op}{' ALL' * n.all} ".join(map(self._operand, n.operands))
            case ast.Insert() | ast.Update() | ast.Delete() | ast.Merge():
                table = _words(self.sql(n.table), n.alias and f"AS {quote_ident(n.alias)}")
                aliases = ", ".join(f"{one.row.upper()} AS {quote_ident(one.alias)}" for one in n.row_aliases)
                returning = self._after(_words("RETURNING", aliases and f"WITH ({aliases})"), n.returning)
                return _words(self._with(n.with_), self._dml(n, table), returning)
        raise InternalError(f"{type(n).__name__} cannot be deparsed")

    def _dml(self, n: ast.Insert | ast.Update | ast.Delete | ast.Merge, table: str) -> str:
        """Print a DML statement. `table` is empty for an action of MERGE."""
        match n:
            case ast.Insert():
                parts = zip(n.columns, n.parts or [None] * len(n.columns), strict=True)
                columns = ", ".join(
                    self._indirection(p, enclose=False) if p else quote_ident(c) for c, p in parts
                )
                return _words(
                    "INSERT",
                    table and f"INTO {table}",
                    columns and f"({columns})",
                    n.overriding and f"OVERRIDING {n.overriding} VALUE",
                    self.sql(n.source) if n.source else "DEFAULT VALUES",
                    n.on_conflict and self.sql(n.on_conflict),
                )
            case ast.Update():
                clauses = self._after("SET", n.assignments), self._after("FROM", n.from_)
                return _words("UPDATE", table, *clauses, self._after("WHERE", n.where))
            case ast.Delete():
                using = self._after("USING", n.using)
                return _words("DELETE", table and f"FROM {table}", using, self._after("WHERE", n.where))
        whens = (
            _words(
                "WHEN MATCHED" if when.matched else "WHEN NOT MATCHED",
                "BY SOURCE" * when.by_source,
                self._after("AND", when.condition),
                f"THEN {self._dml(when.action, '') if when.action else 'DO NOTHING'}",
            )
            for when in n.whens
        )
        return _words(f"MERGE INTO {table} USING {self.sql(n.source)} ON {self.sql(n.on)}", *whens)
