"""A simulated cluster whose sessions use ordered sequences."""

from __future__ import annotations

from unittest.mock import Mock

from tests.support.cluster.lease_world import LeaseWorld
from txndb.releases.versions import BINARY_VERSION

NEXT = "SELECT nextval('s')"


class OrderedWorld(LeaseWorld):
    """Node 3, which leads no range, has drawn the first value of the sequence `s`, and so is its source."""

    def __init__(self, options: str = "", *canaries: str, binary_version: int = BINARY_VERSION) -> None:
        super().__init__(*canaries, binary_version=binary_version)
        self._spies = {}
        for node in (1, 2, 3):
            self.requests(node)
        self.at(1, "ALTER ROLE root SET txndb.ordered_sequences = on", f"CREATE SEQUENCE s {options}")
        self.draw(3)

    def draw(self, *nodes: int) -> list[int]:
        """Draw one value on each of these nodes in turn."""
        return [self.at(node, NEXT)[0][0] for node in nodes]

    def requests(self, node: int) -> int:
        """Return how many requests a node has sent to sources since the first call of this."""
        peers = self.node(node).sql.sequence_peers
        if peers not in self._spies:
            peers.draw = self._spies[peers] = Mock(wraps=peers.draw)
        return self._spies[peers].call_count

    def is_source(self, node: int) -> bool:
        """Draw two values on a node, and return whether the second needed no request."""
        self.draw(node)
        before = self.requests(node)
        self.draw(node)
        return self.requests(node) == before
