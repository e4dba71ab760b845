"""Checks of the conventions in CONTRIBUTING.md that keep the source easy to read."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from txndb.exceptions.sqlstate import SqlState

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).resolve().parents[2] / "txndb"
CORE_PACKAGES = ("txn", "ranges", "cluster", "sql/session", "sql/optimizer")
VAGUE_NAMES = {"found", "made", "one"}


def nodes_in(directory, containing=""):
    """Yield a (file path, AST node) pair for every AST node in the Python files under a directory.

    Only the files that contain a match of the regular expression `containing` are parsed.
    """
    for path in sorted(directory.rglob("*.py")):
        source = path.read_text("utf-8")
        if re.search(containing, source):
            for node in ast.walk(ast.parse(source)):
                yield path.relative_to(PACKAGE), node


def violation(node):
    """Return a description of the coding convention that an AST node violates, or None if it violates none."""
    match node:
        case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name) if name in VAGUE_NAMES:
            return f"name {name!r} after its contents"
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            is_swap = sorted(map(ast.unparse, targets)) == sorted(map(ast.unparse, values))
            return None if is_swap else "write one assignment on each line"
        case ast.IfExp(body=ast.IfExp()) | ast.IfExp(orelse=ast.IfExp()):
            return "do not nest conditional expressions"
    return None


@pytest.mark.parametrize("package", CORE_PACKAGES)
def test_core_packages_have_simple_assignments_and_descriptive_names(package):
    nodes = list(nodes_in(PACKAGE / package))
    assert nodes
    assert [f"{path}:{node.lineno}: {text}" for path, node in nodes if (text := violation(node))] == []


def test_sqlstates_are_written_as_named_constants_instead_of_string_literals():
    codes = {code for name, code in vars(SqlState).items() if name.isupper()}
    literals = []
    suspects = rf"""["']({"|".join(sorted(codes))})["']|(sql_error|SqlError)\(\s*["'0-9]"""
    for path, node in nodes_in(PACKAGE, containing=suspects):
        match node:
            case ast.Call(func=ast.Name(id="sql_error" | "SqlError"), args=[ast.Constant(), *_]):
                literals.append(f"{path}:{node.lineno}")
            case ast.Constant(value=str(text)) if text in codes and path.name != "sqlstate.py":
                literals.append(f"{path}:{node.lineno}")
    assert literals == []
