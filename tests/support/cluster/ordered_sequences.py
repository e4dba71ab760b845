"""A simulated cluster whose sessions use ordered sequences."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld
from txndb.releases.versions import BINARY_VERSION

NEXT = "SELECT nextval('s')"


class OrderedWorld(LeaseWorld):
    """Node 3, which leads no range, has drawn the first value of the sequence `s`, and so is its source."""

    def __init__(self, options: str = "", *canaries: str, binary_version: int = BINARY_VERSION) -> None:
        super().__init__(*canaries, binary_version=binary_version)
        self.at(1, "ALTER ROLE root SET txndb.ordered_sequences = on", f"CREATE SEQUENCE s {options}")
        self.draw(3)

    def draw(self, *nodes: int) -> list[int]:
        """Draw one value on each of these nodes in turn."""
        return [self.at(node, NEXT)[0][0] for node in nodes]

    def requests(self, node: int) -> int:
        """Return how many requests a node has sent to sources."""
        return self.node(node).sql.sequence_peers._requests_sent

    def is_source(self, node: int) -> bool:
        """Draw two values on a node, and return whether the second needed no request."""
        self.draw(node)
        before = self.requests(node)
        self.draw(node)
        return self.requests(node) == before
