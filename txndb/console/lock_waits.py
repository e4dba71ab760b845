"""The table of the sessions that are waiting for locks now, which the pages of sessions and contention share."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.console.markup import Html, state, table, tag
from txndb.console.peers import missing_notice
from txndb.console.query import ROWS
from txndb.console.units import duration
from txndb.sql.catalog.activity import ClusterActivity, SessionState

_SESSION_STATES: Final = {"active": "busy", "idle": "quiet"}


def session_state(text: str) -> Html:
    return state(text, _SESSION_STATES.get(text, "warning"))


def missing_sessions(node: Node, survey: ClusterActivity) -> Html:
    """Return a notice that names the nodes which a survey lacks, if any. Every node reports its free memory."""
    return missing_notice(node, {use.node for use in survey.memory}, "sessions")


def lock_wait_table(survey: ClusterActivity, now_us: int) -> Html:
    """List each waiting session with each of its blockers, the oldest statement first."""
    by_pid = {one.process_id: one for one in survey.sessions}
    pairs = [(by_pid[pid], by_pid[other]) for pid, others in survey.blocking().items() for other in others]
    awaiting_metadata = survey.awaiting_metadata()
    rows = [
        (
            waiter.process_id,
            tag("code", waiter.query),
            duration(max(0, now_us - waiter.query_us)),
            _lock_kind(waiter, awaiting_metadata),
            blocker.process_id,
            session_state(blocker.state),
            tag("code", blocker.query),
        )
        for waiter, blocker in sorted(pairs, key=lambda pair: pair[0].query_us)[:ROWS]
    ]
    heads = ">pid", "*statement", ">running for", "lock", ">blocked by", "which is", "*its last statement"
    return tag("div", table("Lock waits", heads, rows, "No session is waiting for a lock."), class_="pairs")


def _lock_kind(waiter: SessionState, awaiting_metadata: set[int]) -> str:
    if waiter.process_id in awaiting_metadata:
        return "metadata"
    return "row" if waiter.wants is None else "advisory"
