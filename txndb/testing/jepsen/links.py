"""The network between nodes and its faults: one interface with two implementations.

`ProxyLinks` sends every connection between nodes through a proxy (`txndb.tools.proxy`): it can block and delay,
works everywhere, and cannot lose packets. `NamespaceLinks` (`txndb.testing.jepsen.namespaces`) gives every
node a network of its own: it can block and lose packets, and delay them where the kernel has netem.

A link is (node that sends, node that receives). Clients reach every node over links of their own, which never fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol

import msgspec

from txndb.tools.localcluster import HOST, free_port
from txndb.tools.proxy import FaultProxy, Link

PROXY: Final = "proxy"
NETNS: Final = "netns"


class NodeNetwork(msgspec.Struct, frozen=True):
    """A node's network setup: its listeners, its advertised address, and extra options and a prefix for its command."""

    rpc: str
    advertise: str
    sql: str = f"{HOST}:0"
    http: str = f"{HOST}:0"
    options: tuple[str, ...] = ()
    prefix: tuple[str, ...] = ()


class Links(Protocol):
    """The network between the nodes of one cluster. Methods block, and may be called from any thread but one at a
    time."""

    kind: str
    can_delay: bool
    can_lose: bool

    def place(self, node: int) -> NodeNetwork:
        """Allocate the network setup of a node that does not run yet."""

    def block(self, links: Iterable[Link]) -> None:
        """Block these links until `unblock` has been called as many times."""

    def unblock(self, links: Iterable[Link]) -> None:
        """Undo one `block` of these links."""

    def delay(self, links: Iterable[Link], seconds: float) -> None:
        """Delay the traffic on these links; 0 ends the delay."""

    def lose(self, links: Iterable[Link], percent: int) -> None:
        """Drop this percentage (below 100) of packets at random; 0 ends the loss."""

    def heal(self) -> None:
        """End all network faults."""

    def close(self) -> None:
        """Tear down the network."""


class ProxyLinks:
    """`Links` through a TCP proxy. `pids` returns the current process id of each node."""

    kind = PROXY
    can_delay = True
    can_lose = False

    def __init__(self, pids: Callable[[], dict[int, int]]) -> None:
        self._proxy = FaultProxy(pids)

    def place(self, node: int) -> NodeNetwork:
        port = free_port()
        proxy_port = self._proxy.listen_for_peers(node, (HOST, port))
        return NodeNetwork(rpc=f"{HOST}:{port}", advertise=f"{HOST}:{proxy_port}")

    def block(self, links: Iterable[Link]) -> None:
        self._proxy.block(links)

    def unblock(self, links: Iterable[Link]) -> None:
        self._proxy.unblock(links)

    def delay(self, links: Iterable[Link], seconds: float) -> None:
        self._proxy.delay(links, seconds)

    def lose(self, links: Iterable[Link], percent: int) -> None:
        raise ValueError("the TCP proxy cannot simulate packet loss")

    def heal(self) -> None:
        self._proxy.heal()

    def close(self) -> None:
        self._proxy.close()


def halves(one: Iterable[int], other: Iterable[int]) -> list[Link]:
    """The links between two groups, both ways."""
    others = list(other)
    return [link for a in one for b in others for link in ((a, b), (b, a))]
