"""Minimizes a fuzzer script (a list of statements) whose last statement exposes a bug, keeping it failing.

It removes earlier statements, columns and clauses. It replaces an expression, FROM item or query with a constant, or
with one of its own subtrees of the same type. No step makes a deterministic result nondeterministic.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from tests.fuzz.differential.tree import CLAUSE, NOTHING, POSTGRES, Constant, Node, Statement
from tests.fuzz.differential.values import FAMILIES

Script = Sequence[Statement]
Fails = Callable[[Script], bool]
TRIES_MAX: Final = 400


def _simpler(node: Node) -> Iterator[Node]:
    """Yield copies of a SQL syntax tree, each with one subtree simplified, starting at the root."""
    if node.kind == CLAUSE:
        yield NOTHING
    elif node.kind and node.parts:
        if node.kind in FAMILIES:
            yield Constant(node.kind, FAMILIES[node.kind].types[0], value=FAMILIES[node.kind].values[0])
        yield from (part for part in node.descendants() if part.kind == node.kind)
    for i, part in enumerate(node.parts):
        for less in _simpler(part):
            yield replace(node, parts=(*node.parts[:i], less, *node.parts[i + 1 :]))


def _without_column(node: Node, name: str) -> Node:
    if node.column == name:
        return NOTHING
    return replace(node, parts=tuple(_without_column(part, name) for part in node.parts))


def _fewer_statements(script: Script, fails: Fails) -> Script:
    """Remove consecutive statements, largest groups first, as long as the script's last statement still fails.

    Those for PostgreSQL alone stay, because they make its results predictable.
    """
    *earlier, last = script
    length = len(earlier)
    while length:
        for end in range(len(earlier), 0, -length):
            start = max(end - length, 0)
            kept = [statement for statement in earlier[start:end] if statement.only_on == POSTGRES]
            rest = [*earlier[:start], *kept, *earlier[end:]]
            if rest != earlier and fails([*rest, last]):
                earlier = rest
        length //= 2
    return [*earlier, last]


def _simplify(script: Script, i: int, fails: Fails) -> Script:
    while True:
        nodes = _simpler(script[i].node)
        changed = ([*script[:i], replace(script[i], node=node), *script[i + 1 :]] for node in nodes)
        shorter = next(filter(fails, changed), None)
        if shorter is None:
            return script
        script = shorter


def shrink(script: Script, fails: Fails, tries: int = TRIES_MAX) -> Script:
    """Return the smallest failing script that is found within `tries` attempts."""
    left = iter(range(tries))

    def still_fails(shorter: Script) -> bool:
        return next(left, None) is not None and fails(shorter)

    # Simplify the final query first: that needs no new setup, and a simpler query uses fewer tables.
    if script[-1].reads_only:
        script = _simplify(script, len(script) - 1, still_fails)
    script = _fewer_statements(script, still_fails)
    for i in reversed(range(len(script))):
        script = _simplify(script, i, still_fails)
    for name in sorted({node.column for statement in script for node in statement.node.descendants()} - {""}):
        narrower = [replace(statement, node=_without_column(statement.node, name)) for statement in script]
        if still_fails(narrower):
            script = narrower
    literal = [replace(statement, bind=False) for statement in script]
    if literal != script and still_fails(literal):
        script = literal
    return _fewer_statements(script, still_fails)
