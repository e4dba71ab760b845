"""Every option or setting that txndb accepts but ignores must be declared in `without_effect.toml`.

`make golden` rewrites the page that lists the declarations.
"""

from __future__ import annotations

import ast
import fnmatch
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support.golden import check_golden_file
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.without_effect import declarations
from txndb.sql.parse.actions.context import NodeBuilder
from txndb.sql.parse.actions.index import ACTIONS
from txndb.sql.parse.ast.queries import Node
from txndb.sql.session.configuration.settings import AUTHORIZATION, COMPATIBILITY, ROLE
from txndb.sql.system import catalog_functions, system_schemas
from txndb.sql.system.relations import no_rows

ROOT = Path(__file__).parents[2]
SQL = ROOT / "txndb/sql"
PAGE = ROOT / "docs/reference/without-effect.md"
INTRODUCTION = """# Accepted without effect

txndb accepts these options and settings so that schemas, dumps and clients written for PostgreSQL work, but they do not
change what it does. Those whose absence you might notice send a WARNING.

This page is generated from [`without_effect.toml`](../../txndb/sql/catalog/without_effect.toml) by
`TXNDB_REWRITE_GOLDEN=1 pytest tests/sql/test_without_effect.py`.
"""
SECTIONS = {
    "definitions": "Options of objects",
    "statements": "Options of statements",
    "settings": "Settings",
    "catalog": "System relations and functions",
}

IGNORABLE_ARGUMENTS = {
    # the key words that select the rule, and optional words such as WORK
    *(
        "_as",
        "_at",
        "_between",
        "_close",
        "_first",
        "_from",
        "_if",
        "_in",
        "_is",
        "_lateral",
        "_not",
        "_noun",
    ),
    *("_op", "_open", "_rows", "_similar", "_star", "_to", "_verb", "_view", "_word"),
    # these raise an error
    "key_with_include._",
    *("unsupported_able._", "unsupported_from_current._", "unsupported_trigger_from._"),
    # the argument's own grammar rule has validated it, or the action reads the source text instead
    *("copy_query._source", "copy_table._source", "return_body._value"),
    # PostgreSQL ignores these too, or nothing can depend on the object
    *("add_attribute._cascade", "rename_attribute._cascade", "retype_attribute._cascade", "revoke_role._"),
    *("default_revoke._cascade", "drop_policy._cascade", "drop_statistics._cascade", "drop_trigger._cascade"),
    *("drop_subscription._cascade", "trigger_call._kind", "type_array_word.bound", "array_bound"),
    # RESTORE always takes the latest backup of a location
    "restore._latest",
    # the action of rules that mean "none"
    "none._ignored",
}
"""The arguments that a parser action may leave unused without an entry in `without_effect.toml`.

A parser action is a function that builds the syntax node for a grammar rule. `name` exempts that argument in every
action, and `action.name` in one action.
"""
UNSUPPORTED = """*foreign* *user_mapping* column_options *transform* *subscription* *replication*
    *seclabel* pg_event_trigger pg_parameter_acl pg_prepared_xacts pg_rules pg_backend_memory_contexts
    pg_shmem_allocations* pg_aios pg_stat_database_conflicts pg_stat_gssapi
    pg_stat_progress_cluster pg_stat_recovery_prefetch pg_stat_slru pg_stat_wal*""".split()  # noqa: SIM905
"""Name patterns of the system relations that are always empty because they describe features that txndb lacks."""
READ_ONLY_SETTINGS = {key for key, one in SETTINGS.items() if one.context[0] in ("internal", "postmaster")}
"""The settings that cannot be changed."""


def declared(kind: str) -> list[str]:
    return [
        name for section in declarations().values() for one in section.values() for name in one.get(kind, ())
    ]


@cache
def modules() -> dict[Path, ast.Module]:
    return {path: ast.parse(path.read_text("utf-8")) for path in SQL.rglob("*.py")}


def dropped_by_the_parser() -> Iterator[str]:
    """Yield the names of the syntax elements that the parser accepts but discards.

    These are the unused arguments of grammar actions, and the grammar rules that use the action `none`.
    """
    for path, module in modules().items():
        for node in module.body if path.parent.name == "actions" else ():
            if isinstance(node, ast.FunctionDef) and node.name in ACTIONS:
                used = {one.id for one in ast.walk(node) if isinstance(one, ast.Name)}
                given = [one.arg for one in (*node.args.args[2:], node.args.vararg) if one]
                yield from (f"{node.name}.{name}" for name in given if name not in used)
    for name, action in ACTIONS.items():
        if isinstance(action, NodeBuilder):
            yield from (f"{name}.{child}" for child in action.children if child[0] == "_")
    for rule, body in re.findall(
        r"^\??(\w+):(.*(?:\n +\|.*)*)", (SQL / "parse/grammar.lark").read_text(), re.M
    ):
        for alternative in body.split("|"):
            if alternative.strip().endswith("-> none") and re.search(
                r"\w", re.sub(r'"[^"]*"|-> none', "", alternative)
            ):
                yield rule


def words_in(node: ast.AST) -> tuple[set[str], set[str]]:
    """Return two sets for a Python syntax tree: all identifiers in it, and only the attribute names that it
    accesses.
    """
    names, fields = set(), set()
    for one in ast.walk(node):
        if isinstance(one, ast.Name):
            names.add(one.id)
        elif isinstance(one, ast.Attribute):
            fields.add(one.attr)
        elif isinstance(one, ast.MatchClass):
            fields.update(one.kwd_attrs)
        elif isinstance(one, ast.Call) and getattr(one.func, "id", "") == "getattr":
            fields.add(getattr(one.args[1], "value", ""))
    return names | fields, fields


def subclasses(base: type) -> Iterator[type]:
    for one in base.__subclasses__():
        yield one
        yield from subclasses(one)


def dropped_after_parsing() -> Iterator[str]:
    """Yield `Class.field` for each field of a SQL syntax node that no code outside the parser reads.

    The search goes by name, without inferring types. A field of a statement node counts as read if one function or
    class both mentions the node's class and accesses an attribute of that name. A field of any other node counts as
    read if any code accesses an attribute of that name.
    """
    outside = [module for path, module in modules().items() if SQL / "parse" not in path.parents]
    readers = [words_in(definition) for module in outside for definition in module.body]
    anywhere = set().union(*(fields for _, fields in readers))
    for node in subclasses(Node):
        read = anywhere
        if node.__base__.__name__ == "Statement":
            read = set().union(*(fields for names, fields in readers if node.__name__ in names))
        yield from (f"{node.__name__}.{name}" for name in node.__annotations__ if name not in read)


@pytest.mark.slow
def test_every_syntax_option_is_used_or_declared_as_ignored() -> None:
    dropped = {*dropped_by_the_parser(), *dropped_after_parsing()}
    meaningful = {
        name for name in dropped - IGNORABLE_ARGUMENTS if name.partition(".")[2] not in IGNORABLE_ARGUMENTS
    }
    assert meaningful == set(declared("syntax"))


@pytest.mark.slow
def test_every_setting_is_used_or_declared_as_ignored() -> None:
    texts = {
        node.value.lower()
        for path, module in modules().items()
        if SQL / "parse" not in path.parents
        for call in ast.walk(module)
        if isinstance(call, ast.Call)
        and re.search(r"\b(get|show)$", getattr(call.func, "attr", getattr(call.func, "id", "")))
        for node in call.args
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    }
    listed = {name for pattern in declared("settings") for name in fnmatch.filter(SETTINGS, pattern)}
    assert (
        set(SETTINGS)
        - texts
        - READ_ONLY_SETTINGS
        - {ROLE, AUTHORIZATION, COMPATIBILITY, "transaction_isolation"}
        == listed - READ_ONLY_SETTINGS
    )


def test_settings_relations_and_functions_declared_as_ignored_exist() -> None:
    known = {
        "settings": list(SETTINGS),
        "relations": [table.name for table in system_schemas().tables()],
        "functions": [function.name for function in catalog_functions()],
    }
    assert [
        one for kind, names in known.items() for one in declared(kind) if not fnmatch.filter(names, one)
    ] == []


def test_every_empty_system_relation_is_declared_or_describes_an_unsupported_feature() -> None:
    tables = system_schemas().tables()
    empty = {table.name for table in tables if table.rows is no_rows and not table.stored_rows}
    known = [*declared("relations"), *UNSUPPORTED]
    assert empty - {name for pattern in known for name in fnmatch.filter(empty, pattern)} == set()
    for one in declarations()["catalog"].values():
        if "empty" in one["instead"]:
            names = [table.name for table in system_schemas().tables()]
            assert {name for pattern in one["relations"] for name in fnmatch.filter(names, pattern)} <= empty


@pytest.mark.golden
def test_generated_docs_page_of_ignored_options_is_up_to_date() -> None:
    lines = [INTRODUCTION]
    for section, things in declarations().items():
        lines += [f"## {SECTIONS[section]}\n", "| What | What happens | WARNING |", "|---|---|---|"]
        for one in things.values():
            names = ", ".join(
                f"`{name}`" for kind in ("settings", "relations", "functions") for name in one.get(kind, ())
            )
            what = f"{one.get('what', '')} {names}".strip()
            lines.append(f"| {what} | {one['instead']} | {'yes' if 'warning' in one else 'no'} |")
        lines.append("")
    check_golden_file(PAGE, "\n".join(lines))
