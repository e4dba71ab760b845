"""The page that a secured node shows in place of all others while it cannot read the current roles.

Its reader has logged in with a role that may have been dropped since. So the page has no names or values from any
database, and the node makes it without asking other nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from txndb.cluster.node import Node
from txndb.console.markup import state, table, tag, trouble_list
from txndb.console.units import duration, size

_EXPLANATION: Final = (
    "This node cannot read the current roles, so it shows only its own health. "
    "The other pages return when it can."
)


def own_health(node: Node, metrics: Mapping[str, float]) -> object:
    """Return the content of the page."""
    health = node.health
    problems = health.warnings()
    if (error := health.quorum_error()) is not None:
        problems = [f"{error.message}. {error.hint}", *(text for text in problems if text != error.message)]
    return (
        trouble_list(problems),
        tag("p", _EXPLANATION, class_="quiet"),
        table("Nodes", (">node", "state", "*address"), _members(node)),
        table("This node", ("figure", "*value"), _figures(metrics)),
    )


def _members(node: Node) -> list[tuple[object, ...]]:
    present = node.health.present()
    return [
        (
            member.node,
            state("answers", "good") if member.node in present else state("silent", "bad"),
            member.address,
        )
        for member in sorted(node.all_members(), key=lambda member: member.node)
    ]


def _figures(metrics: Mapping[str, float]) -> list[tuple[str, str]]:
    return [
        ("Ranges without a quorum", f"{metrics['txndb_ranges_without_quorum']:,.0f}"),
        ("Replicas", f"{metrics['txndb_ranges']:,.0f}"),
        ("Clock error", duration(1e6 * metrics["txndb_clock_error_seconds"])),
        ("Event loop delay", duration(1e6 * metrics["txndb_event_loop_lag_seconds"])),
        ("Oldest unfinished disk write", duration(1e6 * metrics["txndb_disk_wait_seconds"])),
        ("Free disk", size(metrics["txndb_disk_free_bytes"])),
        ("Memory", size(metrics.get("process_resident_memory_bytes", 0))),
        ("SQL connections", f"{metrics.get('txndb_sql_connections', 0):,.0f}"),
    ]
