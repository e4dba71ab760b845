"""A view's definition as clients get it: a query that makes the same view again, with the same names of columns."""

from __future__ import annotations

from typing import Final

from txndb.sql.catalog.descriptors import TableDesc, ViewDesc
from txndb.sql.catalog.mentions import Namespace
from txndb.sql.catalog.names import quote_identifier
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse import ast, parse_one
from txndb.sql.parse.keywords import words
from txndb.sql.parse.tokens import Token, tokenize

_AFTER_TARGET: Final = words(
    "COMMA RPAR EOF FROM WHERE GROUP HAVING WINDOW UNION INTERSECT EXCEPT ORDER LIMIT OFFSET FETCH FOR"
)
_BEFORE_OTHER_MEANING: Final = words("DISTINCT WITHIN AS DOT")
_DEPTH: Final = {"LPAR": 1, "LSQB": 1, "RPAR": -1, "RSQB": -1}


def namespace_of(catalog: Catalog, view: TableDesc | ViewDesc) -> Namespace:
    """Where its query looks for names."""
    return Namespace(catalog, view.database_id, view.search_path, getattr(view, "uses", ()))


def definition(catalog: Catalog, view: TableDesc | ViewDesc, path: tuple[str, ...]) -> str:
    """For a reader with that search path, ended as PostgreSQL ends it."""
    text = namespace_of(catalog, view).statement_for(Namespace(catalog, view.database_id, path), view.query)
    return f" {_with_names(text, [column.name for column in view.columns if not column.hidden])};"


def _with_names(text: str, names: list[str]) -> str:
    tokens = tokenize(text)
    text = text[: tokens[-2].end]  # a comment at the end would swallow what follows
    first: ast.Node = parse_one(text)
    keys: list[ast.Expr] = []
    while isinstance(first, ast.Query | ast.SetOperation):
        keys += [key.expr for key in first.order_by] if isinstance(first, ast.Query) else []
        first = first.body if isinstance(first, ast.Query) else first.operands[0]
    if isinstance(first, ast.Select) and len(first.targets) == len(names):
        others = [(t, name) for t, name in zip(first.targets, names, strict=True) if _name_of(t) != name]
        changed = {name for target, new in others for name in (_name_of(target), new)}
        keys += (*first.group_by, *first.distinct_on)
        if "*" not in changed and not any(ast.ColumnRef((name,)) in keys for name in changed):
            for target, name in reversed(others):
                start, end = _alias_span(tokens, target)
                text = f"{text[:start]} AS {quote_identifier(name)}{text[end:]}"
            return text
    if isinstance(first, ast.Values) and all(name == f"column{at}" for at, name in enumerate(names, 1)):
        return text
    listed = ", ".join(map(quote_identifier, names))
    return f"SELECT {listed} FROM ({text}) AS named ({listed})" if names else text


def _name_of(target: ast.Target) -> str:
    """As far as it is plain to see."""
    expr = target.expr
    while isinstance(expr, ast.Cast):
        expr = expr.arg
    match expr:
        case (
            ast.ColumnRef(parts=(*_, name)) | ast.FunctionCall(name=(*_, name)) | ast.FieldSelect(field=name)
        ):
            return target.alias or name
    return "*" if isinstance(expr, ast.Star) else target.alias or ""


def _alias_span(tokens: list[Token], target: ast.Target) -> tuple[int, int]:
    """Where the target's alias stands, or would."""
    at = next(at for at, token in enumerate(tokens) if token.start + 1 == target.pos)
    depth = 0
    while depth or tokens[at].kind not in _AFTER_TARGET or tokens[at - 1].kind in _BEFORE_OTHER_MEANING:
        depth += _DEPTH.get(tokens[at].kind, 0)
        at += 1
    alias_tokens = 0 if target.alias is None else 1 + (tokens[at - 2].kind == "AS")
    return tokens[at - 1 - alias_tokens].end, tokens[at - 1].end
