"""Finds the fields of the syntax tree that a statement sets, and that txndb never reads while it runs that statement.

A search of the source cannot find these, because a field may be read for one form of a statement and forgotten for
another. So this check runs statements and traces their reads. It takes the examples, gives each optional part the
values that it has in other examples, and runs each result that has a new combination of fields. A read that can
only refuse the statement does not count. This module lists the exceptions with their reasons.

    python -m tests.fuzz.differential.grammar.unread_fields
"""

from __future__ import annotations

import io
import re
import sys
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from functools import cache
from random import Random
from types import CodeType, MemberDescriptorType
from typing import Final, NamedTuple
from unittest import mock

import msgspec

from tests.fuzz.differential.grammar.examples import Example, examples, is_varied
from tests.fuzz.differential.grammar.productions import is_part_of_rule
from tests.fuzz.differential.grammar.tables import Tables
from tests.fuzz.differential.grammar.variations import fragments
from tests.support.sql.harness import Database, outcome, run_async
from txndb.exceptions import TxndbError
from txndb.sql.parse import ast
from txndb.sql.parse.parser import parse_one
from txndb.sql.parse.walk import nodes_in
from txndb.sql.session.session import Session

FRAGMENTS_MAX: Final = 12
_LENIENT: Final = "PostgreSQL refuses it, because it can have no effect. txndb has always accepted it."
NEED_NOT_BE_READ: Final = {
    r"\w+\.if_(not_)?exists ": "It matters only if the object exists, or does not.",
    r"Literal\.": "Constants are lifted out of the text before it is parsed, and become parameters.",
    r"(Insert|Update|Delete)\.table .*MERGE": "The actions of MERGE have an empty name for their table.",
    r"(SetDefault|SetNotNull)\.(column|origin) ALTER DOMAIN": "The parser fills it in for tables.",
    r"ColumnRef\.parts .*INSERT INTO \S+( AS \w+)?\([^)]*\[": "The column's name is also in Insert.columns.",
    r"Generated\.always .* AS \(": "The parser has checked that a generated column has it.",
    r"RowExpr\.has_key_word (?!.*GROUP BY)": "ROW (a, b) and (a, b) differ only in GROUP BY.",
    r"FunctionRef\.lateral ": "A function in FROM is always lateral.",
    r"SubqueryRef\.lateral .*USING LATERAL": "Nothing precedes the source of MERGE.",
    r"CommonTable\.materialized .*MATERIALIZED \((INSERT|UPDATE|DELETE|MERGE)": "A change always runs once.",
    r"FunctionCall\.variadic .*jsonb_agg": "PostgreSQL ignores it too if the function is not variadic.",
    r"(Check|TableNotNull)\.valid CREATE ": "PostgreSQL ignores it too, because a new table has no rows.",
    r"SequenceOptions\.no_max_value .*(CREATE|ADD)": "A new sequence has no MAXVALUE to remove.",
    r"DropConstraint\.cascade ALTER DOMAIN": "Nothing can depend on the constraint of a domain.",
    r"IndexElement\.opclass .*ON CONFLICT": "All operator classes of a unique index have the same equality.",
    r"IndexElement\.(descending|nulls) .*ON CONFLICT": _LENIENT,
    r"CommonTable\.(search|cycle) (?!.*RECURSIVE)": _LENIENT,
    r"Check\.no_inherit \w+ DOMAIN": _LENIENT,
}
"""The reasons why a field may stay unread, by a pattern for the field's name followed by the statement."""
_ONLY_REFUSES: Final = re.compile(r"\b_?(refuse|reject|must|check)_")
_POSITIONS: Final = ("pos", "end", "column_positions")


class Field(NamedTuple):
    node_type: type[ast.Node]
    name: str

    def __str__(self) -> str:
        return f"{self.node_type.__name__}.{self.name}"


class Unread(NamedTuple):
    """A field that a statement has set and not read."""

    field: Field
    statement: str

    @property
    def excuse(self) -> str:
        """The pattern of `NEED_NOT_BE_READ` that applies, or ""."""
        line = f"{self.field} {self.statement}"
        return next((pattern for pattern in NEED_NOT_BE_READ if re.match(pattern, line)), "")

    def __str__(self) -> str:
        return f"{self.field} is never read in: {self.statement}"


@cache
def _defaults(node_type: type[ast.Node]) -> dict[str, object]:
    """Return the value that each field has if the statement says nothing about it."""
    return {
        name: None if default is msgspec.NODEFAULT else default
        for name, default in zip(
            reversed(node_type.__struct_fields__),
            (*reversed(node_type.__struct_defaults__), *[None] * len(node_type.__struct_fields__)),
            strict=False,
        )
        if name not in _POSITIONS
    }


def _is_set(field: Field, value: object) -> bool:
    return value != () and value != _defaults(field.node_type).get(field.name, value)


def _set_fields(node: ast.Node) -> list[Field]:
    fields = (Field(type(node), name) for name in _defaults(type(node)))
    return [field for field in fields if _is_set(field, getattr(node, field.name))]


@cache
def _names_in(code: CodeType) -> set[object]:
    """Return the fields whose reads count in a function.

    A function that visits all fields names none. Nor does a field get any effect from the parser, or from a function
    that can only refuse the statement.
    """
    if "/parse/actions/" in code.co_filename or _ONLY_REFUSES.search(code.co_qualname):
        return set()
    groups = (constant if isinstance(constant, tuple) else (constant,) for constant in code.co_consts)
    return {*code.co_names, *(name for group in groups for name in group)}


def _node_types(base: type[ast.Node] = ast.Node) -> Iterator[type[ast.Node]]:
    for node_type in base.__subclasses__():
        yield node_type
        yield from _node_types(node_type)


def _traced(slot: MemberDescriptorType, reads: set[Field]) -> property:
    def read(node: ast.Node) -> object:
        value = slot.__get__(node)
        field = Field(type(node), slot.__name__)
        if field not in reads and field.name in _names_in(sys._getframe(1).f_code) and _is_set(field, value):
            reads.add(field)
        return value

    return property(read, slot.__set__)


@contextmanager
def tracing_reads() -> Iterator[set[Field]]:
    """Yield a set that gathers the fields that are read while they have another value than their default."""
    reads: set[Field] = set()
    with ExitStack() as stack:
        for node_type in set(_node_types()):
            for name, slot in list(vars(node_type).items()):
                if isinstance(slot, MemberDescriptorType) and name not in _POSITIONS:
                    stack.enter_context(mock.patch.object(node_type, name, _traced(slot, reads)))
        yield reads


def _scripts(examples: Iterable[Example]) -> Iterator[list[str]]:
    """Yield the examples and their variations, each up to the statement that is to be traced."""
    shapes = set()
    for example in examples:
        for index, statement in enumerate(example):
            before = [str(earlier) for earlier in example[:index]]
            if not is_varied(statement):
                continue
            yield [*before, str(statement)]
            for path, node in statement.walk():
                shape = (
                    statement.production,
                    node.production,
                    *(child.production for child in node.children),
                )
                if shape not in shapes:
                    shapes.add(shape)
                    for at, child in enumerate(node.children):
                        for other in fragments()[child.symbol][
                            : FRAGMENTS_MAX * is_part_of_rule(child.symbol)
                        ]:
                            yield [*before, str(statement.with_node((*path, at), other))]


def _combinations(tree: ast.Statement) -> set[tuple[type, Field, Field]]:
    """Return the pairs of fields that a node of the tree has set, each with the kind of the statement."""
    return {
        (type(tree), first, second)
        for fields in map(_set_fields, nodes_in(tree))
        for first in fields
        for second in fields
    }


async def _succeeds(session: Session, script: list[str], reads: set[Field]) -> bool:
    """Run a script and undo it. `reads` then holds the reads of its last statement."""
    session.services.plans.clear()  # A statement with a cached plan is not bound again.
    await session.execute("BEGIN")
    for statement in script:
        reads.clear()
        error = (await outcome(session, statement)).error
    await session.execute("ROLLBACK")
    return not error


async def find_unread_fields(examples: Iterable[Example]) -> list[Unread]:
    """Return the unread fields of all statements that txndb accepts, including those that have an excuse."""
    session = await Database().session()
    await outcome(
        session, "CREATE SCHEMA drawn; SET search_path = drawn, public; CREATE EXTENSION btree_gist"
    )
    for definition in Tables(Random(0)).set_up():
        await session.execute(str(definition.node))
    with tracing_reads() as reads:
        return [unread async for unread in _trace(session, _scripts(examples), reads)]


async def _trace(session: Session, scripts: Iterable[list[str]], reads: set[Field]) -> AsyncIterator[Unread]:
    covered: set[tuple[type, Field, Field]] = set()
    for script in scripts:
        try:
            tree = parse_one(script[-1])
        except TxndbError:
            continue
        combinations = _combinations(tree)
        if not combinations <= covered and await _succeeds(session, script, reads):
            covered |= combinations
            for field in dict.fromkeys(_unread_in(tree, reads)):
                yield Unread(field, script[-1])


def _unread_in(tree: object, reads: set[Field]) -> Iterator[Field]:
    """Yield the unread fields of a tree, but not those of the nodes in such a field."""
    if isinstance(tree, tuple):
        for item in tree:
            yield from _unread_in(item, reads)
    elif isinstance(tree, ast.Node):
        for field in _set_fields(tree):
            yield from _unread_in(getattr(tree, field.name), reads) if field in reads else [field]


def main() -> int:
    with redirect_stdout(io.StringIO()):  # The node logs there.
        faults = [unread for unread in run_async(find_unread_fields(examples())) if not unread.excuse]
    for fault in faults:
        print(fault)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
