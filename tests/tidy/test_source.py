"""Coding rules that ruff and mypy do not check, such as size limits, module docstrings and forbidden constructs."""

from __future__ import annotations

import ast
import io
import re
import tokenize
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
FUNCTION_STATEMENTS_MAX = 60
LINE_CHARS_MAX = 120
TEXT_SUFFIXES = {
    ".py",
    ".md",
    ".toml",
    ".txt",
    ".yml",
    ".yaml",
    ".lark",
    ".service",
    ".sql",
    ".slt",
    ".env",
    "",
}
LEFTOVERS = re.compile(r"\b(TODO|FIXME|XXX|HACK|WIP)\b|NotImplementedError")
MACHINE_PATHS = re.compile(r"/(?<![\w.]/)(work|root|home/\w+)/")  # A leading literal makes the search fast.
GENERATED = {"txndb/sql/parse/grammar.tables"}


def files(*tops: str) -> Iterator[Path]:
    for top in tops:
        path = ROOT / top
        yield from [path] if path.is_file() else sorted(p for p in path.rglob("*") if p.is_file())


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def modules(*tops: str) -> list[Path]:
    return [p for p in files(*(tops or ("txndb", "tests", "bench"))) if p.suffix == ".py"]


def texts() -> list[Path]:
    tops = (
        "txndb",
        "tests",
        "bench",
        "docs",
        "sql",
        "cluster",
        "README.md",
        "CONTRIBUTING.md",
        "Makefile",
        "pyproject.toml",
        ".ci",
    )
    return [
        p
        for p in files(*tops)
        if p.suffix in TEXT_SUFFIXES and "__pycache__" not in p.parts and name(p) not in GENERATED
    ]


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text("utf-8"))


@cache
def nodes(path: Path) -> tuple[ast.AST, ...]:
    """Return the syntax nodes of a module outside its expressions. They are cached because several tests scan them."""
    found: list[ast.AST] = [tree(path)]
    for node in found:
        found += (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr))
    return tuple(found)


def statement_count(node: ast.AST) -> int:
    """Count the statements in a node, including itself. Expressions contain none."""
    children = (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr))
    return isinstance(node, ast.stmt) + sum(map(statement_count, children))


def test_no_function_exceeds_the_maximum_number_of_statements() -> None:
    long = []
    for path in modules():
        for node in nodes(path):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                statements = statement_count(node) - 1
                if statements > FUNCTION_STATEMENTS_MAX:
                    long.append(f"{name(path)}:{node.lineno} {node.name} {statements}")
    assert long == []


def test_no_python_line_exceeds_the_maximum_length() -> None:
    long = []
    for path in modules():
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1):
            if len(line) > LINE_CHARS_MAX:
                long.append(f"{name(path)}:{number}")
    assert long == []


def test_every_module_has_a_docstring() -> None:
    spoken = [p for p in modules() if p.name != "__init__.py" or name(p).startswith("txndb")]
    silent = [name(p) for p in spoken if not ast.get_docstring(tree(p))]
    assert silent == []


def test_every_source_directory_has_an_init_file() -> None:
    directories = {p.parent for p in modules("txndb")}
    assert [name(d) for d in sorted(directories) if not (d / "__init__.py").exists()] == []


def test_source_has_no_todo_markers_or_stubs() -> None:
    """Unfinished work belongs in the issue tracker, not in comments or placeholder exceptions."""
    found = []
    for path in modules("txndb", "bench"):
        text = path.read_text("utf-8")
        if not LEFTOVERS.search(text):
            continue  # Skip tokenizing a file that has no match at all.
        for token in tokenize.generate_tokens(io.StringIO(text).readline):
            if token.type in (tokenize.COMMENT, tokenize.NAME) and LEFTOVERS.search(token.string):
                found.append(f"{name(path)}:{token.start[0]} {token.string}")
    assert found == []


def test_files_contain_no_machine_specific_paths() -> None:
    found = []
    for path in texts():
        text = path.read_text("utf-8")
        for match in MACHINE_PATHS.finditer(text):
            number = 1 + text.count("\n", 0, match.start())
            found.append(f"{name(path)}:{number}")
    assert found == []


def test_platform_specific_calls_are_confined_to_the_platform_module() -> None:
    """`txndb jepsen` is exempt, because its faults need Linux's namespaces and mounts."""
    specific = re.compile(
        r"sys\.platform|os\.(fsync|fdatasync|O_DSYNC|sched_getaffinity|sysconf)|[\"']/(proc|sys)/|time\.CLOCK_"
        r"|select\.(poll|POLL)|socket\.(MSG_DONTWAIT|TCP_INFO|TCP_KEEP|TCP_USER)|import resource"
    )
    found = [
        f"{name(path)}: {match[0]}"
        for path in modules("txndb")
        if not name(path).startswith(("txndb/host/platform.py", "txndb/testing/jepsen/"))
        for match in specific.finditer(path.read_text("utf-8"))
    ]
    assert found == []


def test_source_has_no_empty_except_blocks() -> None:
    """`except …: pass` hides errors. Use `contextlib.suppress` to ignore an exception explicitly."""
    silent = []
    for path in modules("txndb"):
        for node in nodes(path):
            if (
                isinstance(node, ast.ExceptHandler)
                and len(node.body) == 1
                and isinstance(node.body[0], ast.Pass)
            ):
                silent.append(f"{name(path)}:{node.lineno}")
    assert silent == []


def test_tests_do_not_sleep() -> None:
    """A test must wait for the condition it needs, because a fixed `time.sleep` cannot guarantee that condition.

    Only the helper that waits for a condition may pause between its checks.
    """
    sleepers = []
    for path in modules("tests"):
        if name(path) == "tests/support/waiting.py" or "sleep" not in path.read_text("utf-8"):
            continue
        for node in ast.walk(tree(path)):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "time.sleep":
                sleepers.append(f"{name(path)}:{node.lineno}")
    assert sleepers == []


def fixtures_with_scope(scope: str) -> Iterator[tuple[Path, ast.FunctionDef]]:
    for path in modules("tests"):
        for node in tree(path).body:
            if isinstance(node, ast.FunctionDef) and any(
                f"scope={scope!r}" in ast.unparse(decorator) for decorator in node.decorator_list
            ):
                yield path, node


def test_module_fixtures_that_use_a_session_fixture_have_a_teardown() -> None:
    """A worker that takes over another's tests can return to a module, and then sets up its fixtures again."""
    shared = {fixture.name for _, fixture in fixtures_with_scope("session")}
    without_teardown = []
    for path, fixture in fixtures_with_scope("module"):
        overridden = {node.name for node in tree(path).body if isinstance(node, ast.FunctionDef)}
        used = {argument.arg for argument in fixture.args.args} - overridden
        if used & shared and not any(isinstance(node, ast.Yield) for node in ast.walk(fixture)):
            without_teardown.append(f"{name(path)}: {fixture.name}")
    assert not without_teardown, "drop what the fixture creates on the shared server"


def imported_names(path: Path) -> Iterator[str]:
    """Yield the dotted name of everything that a module imports."""
    for node in nodes(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def test_nothing_imports_from_a_test_module() -> None:
    imports = [
        f"{name(path)}: {imported}"
        for path in modules("tests", "bench")
        for imported in imported_names(path)
        if any(part.startswith("test_") or part == "conftest" for part in imported.split("."))
    ]
    assert not imports, "move shared test code to tests/support"
