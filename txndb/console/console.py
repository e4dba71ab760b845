"""The web console: its pages, and the frame around them.

Any node shows the whole cluster. Pages are made from what the other nodes answer directly (`txndb.console.peers`),
not from SQL, so they also work while the cluster has no quorum.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from txndb.cluster.node import Node
from txndb.console.activity import ActivityPages
from txndb.console.catalog import CatalogReader
from txndb.console.contention import ContentionPage
from txndb.console.data import DataPages
from txndb.console.history import History, Metrics
from txndb.console.jobs import JobsPage
from txndb.console.markup import Html, document, state, tag, trouble_list
from txndb.console.overview import Overview
from txndb.console.own_health import own_health
from txndb.console.query import Query
from txndb.console.replication import ReplicationPage
from txndb.console.rings import Files
from txndb.console.standby import standby_banner
from txndb.console.statements import StatementPages

PAGES: Final = (
    "overview",
    "tables",
    "ranges",
    "statements",
    "sessions",
    "contention",
    "memory",
    "jobs",
    "replication",
    "traces",
    "copies",
    "logs",
)
_STALE: Final = "This node does not answer, so the page is out of date."


def path_of(page: str) -> str:
    return "/" if page == PAGES[0] else f"/{page}"


class Console:
    """The console of one node. `log` holds the node's most recent log lines, and `metrics` is what /metrics shows.

    `files` is where the history of the charts and statements is saved.
    """

    def __init__(self, node: Node, log: Iterable[str], metrics: Metrics, files: Files | None = None) -> None:
        self._node = node
        self._metrics = metrics
        self.history = History(node, metrics, files)
        reader = CatalogReader(node)
        data = DataPages(node, reader)
        statements = StatementPages(node, reader, self.history)
        activity = ActivityPages(node, log)
        self._pages: dict[str, Callable[[Query], Awaitable[object]]] = {
            "overview": Overview(node, metrics, self.history).page,
            "tables": data.tables,
            "ranges": data.ranges,
            "statements": statements.statements,
            "sessions": activity.sessions,
            "contention": ContentionPage(node, reader).page,
            "memory": activity.memory,
            "jobs": JobsPage(node).page,
            "replication": ReplicationPage(node, reader).page,
            "traces": statements.traces,
            "copies": data.copies,
            "logs": activity.logs,
        }

    async def page(self, name: str, options: Mapping[str, str]) -> str:
        """Render one of `PAGES`, with the options from its URL."""
        content = await self._pages[name](Query(options))
        troubles = trouble_list(self._node.health.troubles.values())
        return self._frame(name, name.title(), (standby_banner(self._node), troubles, content))

    def own_health_page(self, name: str) -> str:
        """Render this node's own health in place of one of `PAGES`."""
        return self._frame(name, "Health", own_health(self._node, self._metrics()))

    def _frame(self, name: str, heading: str, content: object) -> str:
        node = self._node
        why = node.health.why_not_serving()
        serving = state(f"not serving: {why}", "bad") if why else ""
        main = tag(
            "main",
            tag("h1", f"{heading} ", tag("small", f"as seen from node {node.node} "), serving),
            content,
        )
        head = tag("link", rel="stylesheet", href="/console.css"), tag("script", src="/console.js", defer="")
        stale = tag("p", _STALE, id="silent", class_="trouble", role="alert", hidden="")
        paused = tag("p", id="paused", role="status", hidden="")
        return document(f"{name.title()} · txndb", head, _header(name), stale, paused, main)


def _header(current: str) -> Html:
    links = [
        tag("a", name.title(), href=path_of(name), aria_current="page" if name == current else None)
        for name in PAGES
    ]
    live = tag("label", tag("input", type="checkbox", id="live", checked=""), " Auto-refresh")
    return tag("header", tag("b", "txndb"), tag("nav", links, aria_label="console"), live)
