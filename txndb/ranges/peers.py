"""What a node knows about the failures and returns of its peers, as far as quiescent replicas need it (rule Z1).

Nothing here affects safety. It only decides when a replica wakes, and whom a leader waits for before it quiesces.
"""

from __future__ import annotations

from collections.abc import Callable

from txndb.primitives.ids import NodeId


class PeerEvents:
    """The latest failure, restart and return of each peer. Times are on this node's monotonic clock."""

    def __init__(self) -> None:
        self.disconnected: set[NodeId] = set()
        """The peers whose route has broken, and has not been replaced yet."""
        self.returned_us: dict[NodeId, int] = {}
        self.restarted_us: dict[NodeId, int] = {}
        self._incarnations: dict[NodeId, int] = {}
        self.is_silent: Callable[[NodeId], bool] = lambda peer: False
        """Tells whether a peer has stopped answering. Its process may only be busy."""
        self.is_down: Callable[[NodeId], bool] = lambda peer: False
        """Tells whether there is no more reason to wait for a silent peer."""

    def note_incarnation(self, peer: NodeId, incarnation: int, now_us: int) -> bool:
        """Record a peer's incarnation, and return whether it shows a restart."""
        has_restarted = incarnation > self._incarnations.setdefault(peer, incarnation)
        if has_restarted:
            self._incarnations[peer] = incarnation
            self.restarted_us[peer] = now_us
        return has_restarted

    def has_ended(self, peer: NodeId, heard_us: int) -> bool:
        """Return whether the process of a peer that was last heard at `heard_us` seems to be gone."""
        return heard_us < self.restarted_us.get(peer, 0) or self.is_down(peer)
