"""The web console's pages that list SQL sessions, their memory and recent log lines from all nodes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import Call
from txndb.console.lock_waits import lock_wait_table, missing_sessions, session_state
from txndb.console.markup import Html, table, tag
from txndb.console.peers import missing_notice
from txndb.console.query import ROWS, Query
from txndb.console.units import duration, size
from txndb.memory.budget import MemoryKind
from txndb.sql.catalog.activity import SessionState

_LOG: Final = Call("console log", int, list[str])
_WORKING_KINDS: Final = tuple(MemoryKind)


class ActivityPages:
    """Renders the pages of sessions and logs. `log` holds this node's most recent log lines, which other nodes may
    ask for.
    """

    def __init__(self, node: Node, log: Iterable[str]) -> None:
        self._node = node
        node.member_calls.answer(_LOG, lambda count: list(log)[-count:])

    async def sessions(self, query: Query) -> object:
        survey = await self._node.sql.services.sessions.survey()
        now_us = self._node.env.time.wall_us()
        shown, pages = query.paginate(sorted(survey.sessions, key=lambda one: one.transaction_us or now_us))
        rows = [
            (
                one.process_id,
                f"{one.user}@{one.database}",
                one.application,
                session_state(one.state),
                duration(max(0, now_us - one.transaction_us)) if one.transaction_us else "–",
                tag("code", one.query),
            )
            for one in shown
        ]
        heads = ">pid", "user", "application", "state", ">transaction age", "*last statement"
        title = f"Sessions of all nodes ({len(survey.sessions):,})"
        note = "The oldest transaction comes first."
        return (
            missing_sessions(self._node, survey),
            lock_wait_table(survey, now_us),
            _long_work(survey.sessions, now_us),
            table(title, heads, rows, "No client is connected.", note=note),
            pages,
        )

    async def memory(self, query: Query) -> object:
        survey = await self._node.sql.services.sessions.survey()
        by_node: dict[int, Counter[str]] = defaultdict(Counter)
        for use in survey.memory:
            by_node[use.node]["in use" if use.kind in _WORKING_KINDS else use.kind] += use.bytes
        parts = [*self._node.options.memory.set_aside(), "in use", "free"]
        budgets = [
            (node, size(sizes.total()), *(size(sizes[part]) for part in parts))
            for node, sizes in sorted(by_node.items())
        ]
        sessions = {session.process_id: session for session in survey.sessions}
        working = [use for use in survey.memory if use.kind in _WORKING_KINDS]
        shown, pages = query.paginate(sorted(working, key=lambda use: -use.bytes))
        consumers = []
        for use in shown:
            owner: tuple[object, ...] = ("–", "–", "–")
            if use.process_id is not None and (session := sessions.get(use.process_id)):
                owner = (session.process_id, f"{session.user}@{session.database}", tag("code", session.query))
            consumers.append((use.node, use.kind, size(use.bytes), size(use.spillable_bytes), *owner))
        heads = ">node", "kind", ">size", ">can spill", ">pid", "user", "*last statement"
        note = "The program and the caches have fixed shares. Statements and transactions use the rest."
        return (
            missing_sessions(self._node, survey),
            table("Budgets", (">node", ">total", *(f">{part}" for part in parts)), budgets, note=note),
            table("Largest consumers", heads, consumers, "No statement or transaction holds memory."),
            pages,
        )

    async def logs(self, query: Query) -> object:
        # One line more than the pages so far can hold shows whether there is a next page.
        answers = await self._node.member_calls.ask_all(_LOG, max(1, query.number("page")) * ROWS + 1)
        choices = {"all": "All nodes"} | {str(node): f"Node {node}" for node in answers}
        chosen = query.choice("node", choices)
        lines = [
            (line.partition(" "), node)
            for node, log in answers.items()
            if chosen in ("all", str(node))
            for line in reversed(log)
        ]
        shown, pages = query.paginate(sorted(lines, key=lambda one: one[0][0], reverse=True), is_open=True)
        rows = [
            (tag("time", stamp.replace("T", " ").rstrip("Z")), node, text) for (stamp, _, text), node in shown
        ]
        return (
            tag("div", query.switch("node", choices, "nodes"), class_="controls"),
            missing_notice(self._node, answers, "log"),
            table("Recent events", ("time (UTC)", ">node", "*message"), rows),
            pages,
        )


def _long_work(sessions: Iterable[SessionState], now_us: int) -> Html:
    """List the sessions that copy rows, build an index concurrently, or write or read a backup."""
    rows = [
        (one.process_id, tag("code", one.query), duration(max(0, now_us - one.query_us)), done)
        for one in sessions
        if (done := _work_done(one))
    ]
    heads = ">pid", "*statement", ">running for", ">done"
    return table("Progress", heads, rows[:ROWS], "No COPY, concurrent index build or backup is running.")


def _work_done(session: SessionState) -> str:
    if (copy := session.copy_statement) is not None:
        return f"{copy.tuples_processed:,} rows, {size(copy.bytes_processed)}"
    if (index := session.progress) is not None:
        return f"{index.rows_done:,} of about {index.rows_total:,} rows"
    return "" if session.copying is None else size(session.copying.bytes_done)
