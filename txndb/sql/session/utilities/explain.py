"""EXPLAIN."""

from __future__ import annotations

from typing import Any

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.keywords import words
from txndb.sql.plan.explain import explain
from txndb.sql.session.api import TEXT_OID, ColumnInfo, Result
from txndb.sql.session.block import Block, reading
from txndb.sql.session.kinds import PLANNED
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.session.utilities.options import must_know_options
from txndb.sql.session.utilities.planformats import formatted, tree_of

_JSON_OID = 114
_EXPLAIN_OPTIONS = words("analyze verbose costs settings buffers wal timing summary format")


async def explain_statement(
    session: Session, node: ast.Explain, source: Source, params: Any, block: Block | None
) -> Result:
    """EXPLAIN."""
    inner = node.statement
    if not isinstance(inner, PLANNED):
        raise FeatureNotSupportedError("EXPLAIN of this statement is not supported", position=inner.pos)
    must_know_options("EXPLAIN", node.options, _EXPLAIN_OPTIONS)
    options = {o.name: (o.value or "on").lower() for o in node.options}
    if options.get("format", "text") not in ("text", "xml", "json", "yaml"):
        raise sql_error(
            "22023",
            f'unrecognized value for EXPLAIN option "format": "{options["format"]}"',
            position=next(o.pos for o in node.options if o.name == "format"),
        )
    wrapped = Source(f"EXPLAINED {source.text}", node=inner)
    wrapped.param_types = source.param_types
    with reading(session.services, block) as used:
        _, found = await session.planner.planned(wrapped, used)
    lines = explain(found.plan)
    facts: dict[str, Any] = {"Plan": tree_of(lines)}
    if node.analyze or options.get("analyze") in ("on", "true"):
        run = Source(f"EXPLAINED {source.text}", node=inner)
        run.param_types = source.param_types
        before = session.services.wall_us()
        result = await session.run_inner(run, params, block)
        spent_us = session.services.wall_us() - before
        lines = [*lines, f"Rows: {result.tag.split()[-1]}", f"Execution Time: {spent_us / 1000:.3f} ms"]
        facts |= {"Rows": int(result.tag.split()[-1]), "Execution Time": spent_us / 1000}
    if _format_of(node) != "text":
        lines = [formatted(facts, _format_of(node))]
    return Result("EXPLAIN", explain_columns(node), [(line,) for line in lines])


def _format_of(node: ast.Explain) -> str:
    return next(((o.value or "").lower() for o in reversed(node.options) if o.name == "format"), "text")


def explain_columns(node: ast.Explain) -> tuple[ColumnInfo, ...]:
    """The one column of its result."""
    return (ColumnInfo("QUERY PLAN", _JSON_OID if _format_of(node) == "json" else TEXT_OID),)
