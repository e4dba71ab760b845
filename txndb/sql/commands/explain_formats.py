"""EXPLAIN in JSON, YAML and XML: the tree that the text shows by indentation, in PostgreSQL's layout."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from html import escape
from typing import Any, Final

Tree = dict[str, Any]

_NODE: Final = re.compile(r"( *)(?:-> )?(.*?)(?:  \(rows=(\d+)\))?", re.DOTALL)


def parse_plan_lines(lines: list[str]) -> Tree:
    """Parse the lines of a plan into a tree of operators, each with its details and its child `Plans`."""
    path: list[Tree] = []
    for line in lines:
        if path and not line.lstrip().startswith("-> "):
            name, _, value = line.strip().partition(": ")
            path[-1][name] = value or True
            continue
        found = _NODE.fullmatch(line)
        assert found is not None
        kind, _, relation = found[2].partition(" on ")
        kind, _, index = kind.partition(" using ")
        facts = {
            "Node Type": kind,
            "Relation Name": relation,
            "Index Name": index,
            "Plan Rows": int(found[3] or 0),
        }
        node = {name: value for name, value in facts.items() if value != ""}
        del path[len(found[1]) // 2 :]
        if path:
            path[-1].setdefault("Plans", []).append(node)
        path.append(node)
    return path[0]


def format_document(query: Tree, form: str) -> str:
    """Render the result of EXPLAIN as one JSON, YAML or XML document."""
    if form == "json":
        return json.dumps([query], indent=2, ensure_ascii=False)
    if form == "yaml":
        return "\n".join(_yaml([query]))
    return "\n".join(
        ('<explain xmlns="http://www.postgresql.org/2009/explain">', *_xml("Query", query), "</explain>")
    )


def _yaml(value: Tree | list[Tree]) -> Iterator[str]:
    if isinstance(value, list):
        yield from (("  " if at else "- ") + line for item in value for at, line in enumerate(_yaml(item)))
        return
    for name, item in value.items():
        if isinstance(item, dict | list):
            yield from (f"{name}:", *(f"  {line}" for line in _yaml(item)))
        else:
            yield f"{name}: {json.dumps(item, ensure_ascii=False)}"


def _xml(name: str, value: Any) -> list[str]:
    tag = re.sub(r"\W", "-", name)
    if not isinstance(value, dict | list):
        return [f"  <{tag}>{escape(str(value), quote=False)}</{tag}>"]
    items = value.items() if isinstance(value, dict) else (("Plan", item) for item in value)
    return [f"  <{tag}>", *(f"  {line}" for item in items for line in _xml(*item)), f"  </{tag}>"]
