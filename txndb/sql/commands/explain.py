"""EXPLAIN."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.commands.explain_formats import format_document, parse_plan_lines
from txndb.sql.commands.options import check_options
from txndb.sql.optimizer.explain import explain
from txndb.sql.parse import ast
from txndb.sql.parse.keywords import words
from txndb.sql.session.api import TEXT_OID, ColumnInfo, Result
from txndb.sql.session.block import Block, reading
from txndb.sql.session.planning.source import Source
from txndb.sql.session.redaction import for_log
from txndb.sql.session.session import Session
from txndb.sql.session.statement_kinds import PLANNED
from txndb.sql.session.statement_stats import TEXT_CHARS
from txndb.txn.tracing import STATEMENT, TRACED, Span, StatementTrace

_JSON_OID = 114
_EXPLAIN_OPTIONS = words("analyze verbose costs settings buffers wal timing summary format trace")


async def explain_statement(
    session: Session, node: ast.Explain, source: Source, params: Any, block: Block | None
) -> Result:
    inner = node.statement
    if not isinstance(inner, PLANNED):
        raise FeatureNotSupportedError("EXPLAIN of this statement is not supported", position=inner.pos)
    check_options("EXPLAIN", node.options, _EXPLAIN_OPTIONS)
    options = {o.name: (o.value or "on").lower() for o in node.options}
    if options.get("format", "text") not in ("text", "xml", "json", "yaml"):
        raise sql_error(
            "22023",
            f'unrecognized value for EXPLAIN option "format": "{options["format"]}"',
            position=next(o.pos for o in node.options if o.name == "format"),
        )
    wrapped = Source(f"EXPLAINED {source.text}", inner, param_types=source.param_types)
    with reading(session.services, block) as used:
        _, found = await session.planner.planned(wrapped, used)
    lines = explain(found.plan)
    facts: dict[str, Any] = {"Plan": parse_plan_lines(lines)}
    analyzed = node.analyze or options.get("analyze") in ("on", "true")
    traced = options.get("trace") in ("on", "true")
    if traced and not analyzed:
        raise sql_error("22023", "EXPLAIN option TRACE requires ANALYZE")
    if traced:  # a trace shows the activity of other sessions
        async with session.context.looking(block) as catalog:
            session.context.info.acl_checker(catalog).must_be_superuser("trace a statement")
    if analyzed:
        result, trace = await _timed(
            session, source.text, partial(session.run_inner, wrapped, params, block), traced
        )
        spent_us = trace.spans[0].end_us - trace.spans[0].start_us
        lines = [*lines, f"Rows: {result.tag.split()[-1]}", f"Execution Time: {spent_us / 1000:.3f} ms"]
        facts |= {"Rows": int(result.tag.split()[-1]), "Execution Time": spent_us / 1000}
        if traced:
            lines += trace.lines()
            facts["Trace"] = "\n".join(trace.lines())
    if _format_of(node) != "text":
        lines = [format_document(facts, _format_of(node))]
    return Result("EXPLAIN", explain_columns(node), [(line,) for line in lines])


async def _timed(
    session: Session, text: str, work: Callable[[], Awaitable[Result]], traced: bool
) -> tuple[Result, StatementTrace]:
    services = session.services
    number = int.from_bytes(services.random_bytes(7)) + 1 if traced else 0
    before = TRACED.set(number)
    try:
        if traced:
            await services.admin.record(number, on=True)
        began_us = services.wall_us()
        result = await work()
        whole = Span(services.host.node, STATEMENT, "", 0, began_us, services.wall_us(), number)
    finally:
        TRACED.reset(before)
        collecting = services.host.spawn(services.admin.record(number, on=False), "trace") if traced else None
    if collecting is None:
        return result, StatementTrace(text, [whole])
    if not session.transactions.in_block:
        session.guard.defer_interrupts()  # it may have committed, and must not seem to have been cancelled (M7)
    services.statements.traces.append(
        StatementTrace.of(for_log(text[:TEXT_CHARS]), whole, await asyncio.shield(collecting))
    )
    return result, services.statements.traces[-1]


def _format_of(node: ast.Explain) -> str:
    return next(((o.value or "").lower() for o in reversed(node.options) if o.name == "format"), "text")


def explain_columns(node: ast.Explain) -> tuple[ColumnInfo, ...]:
    """The one column of its result."""
    return (ColumnInfo("QUERY PLAN", _JSON_OID if _format_of(node) == "json" else TEXT_OID),)
