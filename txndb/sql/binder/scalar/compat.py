"""Keeps the results of definitions that were stored before a function or operator was corrected.

Index entries, generated columns and the places of rows in partitions were computed with the older results, so such a
definition must go on computing them. A newer definition marks each corrected expression (`BindContext.corrects`).
The body of an immutable routine, or of one that a definition calls, counts as a definition. It is marked as a whole
(`uncorrected_in`), together with the statements that it runs with EXECUTE.

An older call gets another name, so that the planner does not take it for the same call in a query. That is done only if
its arguments allow the two results to differ. Other indexes therefore stay in use.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.sql.binder.scalar.variables import Uncorrected, with_older_meaning
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.parse import ast
from txndb.sql.parse.walk import transform_tree
from txndb.sql.plan.expr import Call, Const, Expr
from txndb.sql.types.compat import call_uncorrected
from txndb.sql.types.core import FLOAT4, FLOAT8, JSONPATH

_XML_FUNCTIONS: Final = (
    "xpath",
    "xpath_exists",
    "xml_is_well_formed",
    "xml_is_well_formed_document",
    "xml_is_well_formed_content",
)
_ROW_TESTS: Final = (ast.Between, ast.IsTest)
_LAZY_QUANTIFIER: Final = re.compile(r"[*+?}]\?")
_DECIMAL_POINT: Final = re.compile("[.Dd]")
_SIGNED_PATH: Final = re.compile(r"(^|exists )\(*[-+]")


def as_defined(st: BindContext, node: ast.Correctable, bound: Expr) -> Expr:
    """Return a bound call of a built-in, or its older form if `node` belongs to an older definition."""
    is_stored = node.is_uncorrected or st.resolver is not None
    if not (is_stored and isinstance(bound, Call) and _may_differ(bound)):
        return bound
    if not st.corrects(node):
        older = partial(call_uncorrected, bound.fn)
        return replace(bound, name=f"uncorrected {bound.name}", fn=older, source=None, operator=False)
    return bound


def as_written_now(syntax: ast.Expr) -> ast.Expr:
    """Return the syntax of a stored definition with the meaning that the same text has in a statement."""
    return transform_tree(
        syntax,
        lambda node: replace(node, is_uncorrected=False) if isinstance(node, ast.Correctable) else node,
    )


def with_corrected_row_tests(query: ast.Query) -> ast.Query:
    """Correct BETWEEN and IS NULL on rows in the query of an older view, whose results are not stored anywhere."""
    return transform_tree(
        query, lambda node: replace(node, is_uncorrected=False) if isinstance(node, _ROW_TESTS) else node
    )


def uncorrected_in(function: FunctionDesc) -> Uncorrected:
    """Return the kinds of expressions that were corrected after a routine's body was stored."""
    if not function.is_corrected:
        return (ast.Correctable,)
    return () if function.has_corrections_of_22 else (*_ROW_TESTS, *_XML_FUNCTIONS)


def as_written_before(syntax: ast.Statement, kinds: Uncorrected) -> ast.Statement:
    """Return a statement with the meaning that its text has in an older routine, whose `kinds` are uncorrected."""
    return transform_tree(syntax, partial(with_older_meaning, kinds))


def _may_differ(call: Call) -> bool:
    if call.name in _XML_FUNCTIONS:
        return True
    if call.name == "to_char":
        return call.args[0].type.oid in (FLOAT4.oid, FLOAT8.oid) and _may_contain(
            call.args[1], _DECIMAL_POINT
        )
    if call.name == "substring" and call.args[1].type.category == "S":
        return len(call.args) == 3 or _may_contain(call.args[1], _LAZY_QUANTIFIER)
    if call.name.startswith("regexp_") and call.name != "regexp_like":
        return _may_contain(call.args[1], _LAZY_QUANTIFIER)
    return any(arg.type.oid == JSONPATH.oid and _may_contain(arg, _SIGNED_PATH) for arg in call.args)


def _may_contain(arg: Expr, pattern: re.Pattern[str]) -> bool:
    return not isinstance(arg, Const) or pattern.search(arg.value or "") is not None
