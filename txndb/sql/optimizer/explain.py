"""EXPLAIN: a physical plan as indented text, and expressions as SQL-like text."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, cast

from txndb.sql.parse import ast
from txndb.sql.parse.deparse import deparse
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    Aggregate,
    And,
    Call,
    Case,
    Coalesce,
    Col,
    Const,
    Expr,
    InList,
    InSet,
    IsDistinct,
    IsTest,
    Let,
    MakeArray,
    MinMax,
    Not,
    Operand,
    Or,
    Param,
    Quantified,
    Subscript,
    WindowCall,
    transform,
)
from txndb.sql.types import format_text
from txndb.sql.types.text.strings import quote_literal
from txndb.txn.api import Lock


def expr_text(expr: Expr) -> str:
    """Format a bound expression for display."""
    return deparse(_syntax(expr))


def _syntax(expr: Expr) -> ast.Expr:
    """Return syntax that shows a bound expression."""
    match expr:
        case Const():
            return ast.Verbatim(_constant(expr))
        case Param():
            is_outer = expr.index >= OUTER_PARAM
            return (
                ast.Verbatim(f"outer${expr.index - OUTER_PARAM + 1}")
                if is_outer
                else ast.Param(expr.index + 1)
            )
        case Col():
            return ast.Verbatim(expr.name or f"column{expr.id}")
        case Let():
            return _syntax(_with_operand(expr))
        case IsDistinct():
            return ast.IsDistinct(_syntax(expr.equal.args[0]), _syntax(expr.equal.args[1]), expr.negated)
        case InSet():
            return ast.InList(_syntax(expr.arg), (ast.Verbatim("subquery"),))
        case Case():
            whens = tuple(ast.When(_syntax(condition), _syntax(result)) for condition, result in expr.whens)
            return ast.Case(None, whens, _syntax(expr.otherwise))
        case Aggregate():
            args, condition = tuple(map(_syntax, expr.args)), _syntax(expr.filter) if expr.filter else None
            return ast.FunctionCall((expr.name,), args, expr.distinct, not args, filter=condition)
        case WindowCall():
            return ast.Verbatim(f"{expr.name}({_list(expr.args)}) OVER (…)")
    return _operation(expr, tuple(map(_syntax, expr.children())))


def _operation(expr: Expr, args: tuple[ast.Expr, ...]) -> ast.Expr:
    match expr:
        case Call(cast=True):
            type_ = ast.TypeName((str(expr.type),), oid=ast.BUILT_IN)
            return args[0] if expr.name.startswith("relabel") else ast.Cast(args[0], type_)
        case Call(operator=True):
            return ast.Binary(expr.name, args[0], args[1]) if args[1:] else ast.Unary(expr.name, args[0])
        case Call():
            return ast.Verbatim(f"{expr.name}({', '.join(map(deparse, args))})")
        case And() | Or():
            return ast.BoolOp("AND" if isinstance(expr, And) else "OR", args)
        case Not():
            return ast.Not(args[0])
        case IsTest():
            return ast.IsTest(args[0], cast(Any, expr.test), expr.negated)
        case InList():
            return ast.InList(args[0], args[1:])
        case Coalesce():
            return ast.FunctionCall(("coalesce",), args)
        case MinMax():
            return ast.FunctionCall(("greatest" if expr.greatest else "least",), args)
        case Quantified():
            return ast.QuantifiedArray(expr.name, "ALL" if expr.all else "ANY", args[0], args[1])
        case MakeArray():
            return ast.ArrayExpr(args)
        case Subscript():
            return ast.Subscript(args[0], args[1])
    return ast.Verbatim(type(expr).__name__)


def _with_operand(expr: Let) -> Expr:
    """Return the body with its operand substituted, as it was written."""

    def replace(node: Expr) -> Expr | None:
        if isinstance(node, Let):
            return _with_operand(node)
        return expr.value if isinstance(node, Operand) else None

    return transform(expr.body, replace)


def _list(exprs: Iterable[Expr]) -> str:
    return ", ".join(map(expr_text, exprs))


def _constant(expr: Const) -> str:
    if expr.value is None or expr.value is ph.OPEN_BOUND:
        return "NULL"
    text = format_text(expr.type, expr.value)
    if expr.type.kind in ("int", "decimal", "float", "bool") and expr.type.category in "NB":
        return {"t": "true", "f": "false"}.get(text, text) if expr.type.kind == "bool" else text
    return quote_literal(text)


def explain(plan: ph.Plan) -> list[str]:
    """Return the lines of EXPLAIN for a plan."""
    lines: list[str] = []
    root = plan.root
    match root:
        case ph.InsertPlan():
            lines.append(f"Insert on {root.table.name}")
            if root.conflict is not None:
                lines.append(f"  Conflict Resolution: {'UPDATE' if root.conflict.update else 'NOTHING'}")
            _node(root.source, 1, lines)
        case ph.UpdatePlan():
            lines.append(f"{'Merge' if root.actions else 'Update'} on {root.table.name}")
            _node(root.input, 1, lines)
        case ph.DeletePlan():
            lines.append(f"Delete on {root.table.name}")
            _node(root.input, 1, lines)
        case ph.Physical():
            _node(root, 0, lines)
    return lines


def _node(node: ph.Physical, depth: int, lines: list[str]) -> None:
    pad = "  " * depth
    arrow = f"{pad}-> " if depth else ""
    inner = pad + ("     " if depth else "  ")
    title, details = _describe(node)
    lines.append(f"{arrow}{title}  (rows={node.rows:.0f})")
    lines += [f"{inner}{d}" for d in details]
    if isinstance(node, ph.LookupJoin):
        _node(node.left, depth + 1, lines)
        return
    for child in node.inputs():
        _node(child, depth + 1, lines)


def _describe(node: ph.Physical) -> tuple[str, list[str]]:
    match node:
        case ph.IndexScan():
            return _scan(node)
        case ph.VirtualRows():
            return f"Virtual Scan on {node.table.name}", []
        case ph.FunctionRows():
            return f"Function Scan on {node.name}", []
        case ph.ConstantRows():
            return ("Result" if node.width == 0 else f"Values ({len(node.exprs)} rows)"), []
        case ph.FilterRows():
            return "Filter", [f"Condition: {_list(node.conditions)}"]
        case ph.ProjectRows():
            return "Project", [f"Output: {_list(node.exprs)}"]
        case ph.HashAggregate():
            name = "Aggregate" if not node.keys else "Group Aggregate" if node.ordered else "Hash Aggregate"
            return name, _detail("Group Key", node.keys) + _detail("Output", node.aggregates)
        case ph.ClaimedRows():
            return "Lock Rows", sorted({"No Wait" if one.nowait else "Skip Locked" for one in node.targets})
        case ph.WindowRows():
            return "Window", [f"Output: {_list(node.calls)}"]
        case ph.SortRows():
            return ("Top-N Sort" if node.limit else "Sort"), [f"Sort Key: {_sort_keys(node)}"]
        case ph.LimitRows():
            return "Limit", []
        case ph.DistinctRows():
            return "Distinct", []
        case ph.AppendRows():
            return f"Append on {node.table.name}", ["Partitions: pruned when it runs"] * bool(node.pruning)
        case ph.SetOperation():
            return f"{node.op.title()}{' All' if node.all else ''}", []
        case ph.ApplyRows():
            once = "once" if not node.outer else "per row"
            if node.first is not None:
                once = "first"
            elif node.keyed is not None and not node.keyed.indexed:
                once = "by key"
            return f"Subquery ({node.kind}, {once})", []
        case ph.RecursiveRows():
            return f"Recursive Union{' All' if node.all else ''}", []
        case ph.WorkingTable():
            return "Rows of the Last Round", []
        case ph.SharedRows():
            return "Common Table", []
    return _join(node)


def _join(node: ph.Physical) -> tuple[str, list[str]]:
    match node:
        case ph.HashJoin():
            pairs = zip(node.left_keys, node.right_keys, strict=True)
            condition = " AND ".join(f"{expr_text(a)} = {expr_text(b)}" for a, b in pairs)
            details = [f"Hash Condition: {condition}", *_detail("Filter", node.conditions)]
            return f"Hash Join ({node.kind.lower()})", details
        case ph.LookupJoin():
            title, details = _scan(node.inner)
            return f"Lookup Join ({node.kind.lower()}) using {title}", details + _detail(
                "Condition", node.conditions
            )
        case ph.LoopJoin():
            return f"Nested Loop ({node.kind.lower()})", _detail("Condition", node.conditions)
    return type(node).__name__, []


def _detail(label: str, exprs: Sequence[Expr]) -> list[str]:
    return [f"{label}: {_list(exprs)}"] if exprs else []


def _sort_keys(node: ph.SortRows) -> str:
    parts = []
    for item in node.items:
        text = expr_text(item.expr) + (" DESC" if item.descending else "")
        if item.nulls_first != item.descending:
            text += " NULLS FIRST" if item.nulls_first else " NULLS LAST"
        parts.append(text)
    return ", ".join(parts)


def _scan(node: ph.IndexScan) -> tuple[str, list[str]]:
    bounds = node.bounds
    names = [node.table.column_at(p).name for p in node.index.columns]
    forms = {
        "equal": "{} = {}",
        "list": "{} IN ({})",
        "array": "{} = ANY ({})",
        "null": "{} IS NULL",
        "skip": "{} SKIP",
    }
    conditions = [
        forms[p.kind].format(n, _list(p.values)) for n, p in zip(names, bounds.prefix, strict=False)
    ]
    depth = len(bounds.prefix)
    if bounds.low:
        conditions.append(f"{names[depth]} {'>=' if bounds.low_inclusive else '>'} {_list(bounds.low)}")
    if bounds.high:
        conditions.append(f"{names[depth]} {'<=' if bounds.high_inclusive else '<'} {_list(bounds.high)}")
    how = "Point Get" if node.point else "Index Scan" if conditions else "Full Scan"
    if node.reverse:
        how += " Backward"
    primary = node.index.id == node.table.primary.id
    where = f"{node.table.name}" if primary else f"{node.table.name} using {node.index.name}"
    if not primary and node.covering:
        how = how.replace("Index Scan", "Index Only Scan")
    if node.search is not None:
        how, where = "Inverted Index Scan", f"{where} using {node.search.index.name}"
    if node.alias != node.table.name:
        where += f" {node.alias}"
    details = [f"Bounds: {' AND '.join(conditions)}"] if conditions else []
    details += _detail("Filter", node.filters)
    if node.limit:
        details.append(f"Limit: {' + '.join(map(expr_text, node.limit))}")
    if node.lock:
        details.append(f"Lock: {'EXCLUSIVE' if node.lock >= Lock.EXCLUSIVE else 'SHARED'}")
    return f"{how} on {where}", details
