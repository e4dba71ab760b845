"""Chooses the simulated node for each connection that arrives on a socket."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing

from txndb.pgwire import frontend
from txndb.sim.machine.host import SimHost
from txndb.testing.link import Link
from txndb.testing.tap import Tap


class Balancer:
    """Gives connections to the nodes in turn, and leaves out those that are down or paused."""

    def __init__(
        self, hosts: Sequence[SimHost], open_link: Callable[[int, Tap], Link], new_tap: Callable[[], Tap]
    ) -> None:
        self._hosts = hosts
        self._open_link = open_link
        self._new_tap = new_tap
        self._connection_count = 0

    def open_link(self, node: int) -> tuple[Link, Tap]:
        """Connect to a node, or with 0 to the next one. Raise `OSError` if it does not serve."""
        if not node:
            if not (nodes := self._serving_nodes()):
                raise ConnectionRefusedError("no node is serving")
            node = nodes[self._connection_count % len(nodes)]
            self._connection_count += 1
        tap = self._new_tap()
        tap.watch()
        return self._open_link(node, tap), tap

    def cancel(self, request: frontend.CancelRequest) -> None:
        """Give a cancel request to all nodes, since only the session's own knows its key."""
        for node in self._serving_nodes():
            with closing(self._open_link(node, self._new_tap())) as link:
                link.sendall(frontend.cancel_request(request.process_id, request.secret))

    def _serving_nodes(self) -> list[int]:
        return [
            host.machine
            for host in self._hosts
            if host.ready and host.incarnation is not None and not host.incarnation.paused
        ]
