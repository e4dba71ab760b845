"""Finds the regular expressions in txndb's source, and derives from each the texts that could make it backtrack."""

from __future__ import annotations

import ast
import importlib
import re
from collections.abc import Iterator
from pathlib import Path
from re import _compiler, _parser
from typing import Any, NamedTuple

import txndb
from tests.support.fuzz.growth import Pumped

_METHODS = "match|fullmatch|search|subn?|split|findall|finditer"
_CALL = re.compile(rf"\b(?:re|regex)\.(compile|{_METHODS})\b")
_CHARACTERS = "0 a\n-/*'\"\\.,:([{<$%_+&1Aé\t\0"
_REPEATS = ("MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT")


class Use(NamedTuple):
    """A regular expression in txndb's source, and the method, such as `search`, with which it is used."""

    place: str
    """Where the pattern appears: the module, then the name of the top-level constant, function or class."""
    pattern: re.Pattern | None
    """The compiled pattern, or None if it is built from a local variable that `example_locals` has no value for."""
    method: str

    def run(self, text: str) -> None:
        subject = text.encode() if isinstance(self.pattern.pattern, bytes) else text
        getattr(self.pattern, self.method)(subject)


def all_uses(example_locals: dict[str, Any]) -> Iterator[Use]:
    root = Path(txndb.__file__).parent
    sources = {
        path: path.read_text().replace("= DeferredPattern(", "= re.compile(")
        for path in sorted(root.rglob("*.py"))
    }
    everything = "".join(sources.values())
    for path, source in sources.items():
        if not re.search(r"import (re|regex|DeferredPattern)\n", source):
            continue
        module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        variables = {"re": re} | example_locals | vars(importlib.import_module(f"txndb.{module}"))
        for owner, name, call in _calls(source):
            methods = [call.func.attr]
            if methods == ["compile"]:
                is_exported = name.isupper() and not name.startswith("_")
                methods = re.findall(rf"\b{name}\.({_METHODS})\b", everything if is_exported else source)
            # Every other method searches the whole text. A pattern whose use is unknown is assumed to do so.
            methods = [method if method.endswith(("match", "search")) else "findall" for method in methods]
            for method in dict.fromkeys(methods or ["findall"]):
                yield Use(f"{module}.{owner}", _evaluate(call, variables), method)


def _calls(source: str) -> Iterator[tuple[str, str, ast.Call]]:
    """Find the calls in `source` that take a regular expression, such as `re.compile(...)` or `regex.sub(...)`.

    Yield for each the name of the enclosing top-level definition, the variable that its result is assigned to (or
    "unnamed"), and the call's syntax tree.
    """
    lines = source.split("\n")
    for statement in ast.parse(source).body:
        if not any(map(_CALL.search, lines[statement.lineno - 1 : statement.end_lineno])):
            continue
        names = {}
        for node in ast.walk(statement):
            match node:
                case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                    names[node] = names[node.value] = ast.unparse(target)
                case ast.Call(func=ast.Attribute(value=ast.Name("re" | "regex"))) if _CALL.match(
                    ast.unparse(node.func)
                ):
                    yield names.get(statement) or statement.name, names.get(node, "unnamed"), node


def _evaluate(call: ast.Call, variables: dict[str, Any]) -> re.Pattern | None:
    pattern, *others = map(ast.unparse, [*call.args, *(keyword.value for keyword in call.keywords)])
    flags = [argument for argument in others if re.match(r"(re|regex)\.[A-Z]", argument)]
    try:
        return eval(f"{call.func.value.id}.compile({', '.join([pattern, *flags])})", variables)
    except NameError:
        return None


def _parts(kind: str, argument: Any) -> list[Any]:
    """Return the subpatterns of a node of a parsed regular expression."""
    if kind == "BRANCH":
        return argument[1]
    if kind == "ATOMIC_GROUP":
        return [argument]
    return [argument[-1]] if kind in ("SUBPATTERN", "ASSERT", "ASSERT_NOT", *_REPEATS) else []


def _node_examples(node: Any) -> list[str]:
    kind = node[0].name
    if kind == "LITERAL":
        return [chr(node[1])]
    if kind in ("IN", "ANY", "NOT_LITERAL"):
        character_class = _compiler.compile(_parser.SubPattern(_parser.State(), [node]))
        return character_class.findall(_CHARACTERS + bytes(range(256)).decode("latin-1"))[:3] or [""]
    examples = [text for part in _parts(kind, node[1]) for text in _examples(part)]
    if kind in _REPEATS:
        least = node[1][0]
        return [examples[0] * least, *(text * max(least, 1) for text in examples)]
    return examples if examples and not kind.startswith("ASSERT") else [""]


def _examples(sequence: Any) -> list[str]:
    """Return short strings that match a parsed regular expression.

    The first uses the first alternative of every element. Each further string varies one element.
    """
    choices = [_node_examples(node) for node in sequence]
    usual = [texts[0] for texts in choices]
    varied = (
        "".join([*usual[:at], text, *usual[at + 1 :]]) for at, texts in enumerate(choices) for text in texts
    )
    return list(dict.fromkeys(varied)) or [""]


def _loops(sequence: Any, prefix: str) -> Iterator[tuple[str, str]]:
    """Yield (prefix, body) for each quantifier in a regular expression.

    `prefix` matches the pattern before the quantified part, and `body` matches one repetition of that part.
    """
    for at, node in enumerate(sequence):
        kind = node[0].name
        if kind in _REPEATS and node[1][1] > 100:
            for body in _examples(node[1][2]):
                yield prefix, body
                yield "", prefix + body  # A search starts again at each repetition.
            for end in range(at + 2, min(at + 12, len(sequence))):  # The loop may also match what follows it.
                if sequence[end][0].name in _REPEATS:
                    yield prefix, _examples(sequence[at + 1 : end])[0] + " "
        for part in _parts(kind, node[1]):
            yield from _loops(part, prefix)
        prefix += _node_examples(node)[0]


def hard_texts(pattern: re.Pattern) -> Iterator[Pumped]:
    """Yield inputs that provoke regex backtracking: many repetitions of a quantified part, followed by a mismatch."""
    source = pattern.pattern
    if not isinstance(
        pattern, re.Pattern
    ):  # The parser of `re` lacks Unicode properties and repeated group names.
        source = re.sub(r"\\[pP]\{[^}]*\}", "a", source)
        source = re.sub(r"\(\?P<\w+>", "(", source)
    for prefix, middle in dict.fromkeys(_loops(_parser.parse(source, pattern.flags & re.VERBOSE), "")):
        if middle:
            yield Pumped(prefix, middle, "\x01\n!")
            if not prefix:  # An earlier loop may need something else first, as in `\s*(.*?)\s*`.
                yield Pumped("a", middle, "\\")
