"""The web console's page of present and recent lock waits and aborts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from txndb.cluster.node import Node
from txndb.console.catalog import CatalogReader, table_name
from txndb.console.lock_waits import lock_wait_table
from txndb.console.markup import Html, state, table, tag
from txndb.console.peers import missing_notice
from txndb.console.query import Query
from txndb.console.units import duration
from txndb.ranges.contention import ConflictCounts
from txndb.sql.catalog.activity import StatementKey

_PAIRS_PER_PAGE: Final = 25
_ORDERS: Final[dict[str, Callable[[ConflictCounts], int]]] = {
    "total wait": lambda counts: counts.wait_us,
    "longest": lambda counts: counts.longest_wait_us,
    "waits": lambda counts: counts.waits,
    "aborts": lambda counts: counts.aborts,
    "last seen": lambda counts: counts.last_us,
}
_NOTE: Final = (
    "The blocking statement took the lock, and its transaction kept it. If that statement only reads, "
    "txndb.reader_yield_after can shorten the wait."
)


class ContentionPage:
    """Renders the conflicts of all nodes."""

    def __init__(self, node: Node, reader: CatalogReader) -> None:
        self._node = node
        self._reader = reader

    async def page(self, query: Query) -> object:
        node = self._node
        # Asking one after the other would wait twice for a node that has just stopped.
        (entries, answered), survey = await asyncio.gather(
            node.sql.contention.collect(),
            node.sql.services.sessions.survey(),
        )
        catalog = await self._reader.catalog()
        now_us = node.env.time.wall_us()
        order = _ORDERS[query.choice("sort", _ORDERS)]
        shown, pages = query.paginate(
            sorted(entries, key=lambda entry: -order(entry.counts)), _PAIRS_PER_PAGE
        )
        rows = [
            (
                table_name(catalog, table_id),
                _statement(waiting),
                _statement(blocking),
                duration(counts.wait_us),
                duration(counts.longest_wait_us),
                f"{counts.waits:,}",
                f"{counts.aborts:,}",
                f"{duration(max(0, now_us - counts.last_us))} ago",
            )
            for table_id, waiting, blocking, counts in shown
        ]
        pairs = table(
            f"Recent lock waits and aborts ({len(entries):,})",
            ("table", "*waiting statement", "*blocking statement", *(f">{name}" for name in _ORDERS)),
            rows,
            "No statement has waited for a row in the last hour.",
            note=_NOTE,
            links=query.sort_links(_ORDERS),
        )
        return (
            missing_notice(node, answered, "lock waits"),
            lock_wait_table(survey, now_us),
            tag("div", pairs, class_="pairs"),
            pages,
        )


def _statement(statement: StatementKey | None) -> Html:
    return state("unknown", "quiet") if statement is None else tag("code", statement.text)
