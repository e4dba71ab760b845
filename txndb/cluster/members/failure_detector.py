"""Detects unresponsive members, at a cost per node that does not grow with the cluster (rules F1 and F2).

It follows SWIM (Das, Gupta and Motivala, 2002). In each round a node probes a few members, taken in turn from a
shuffled list. One that does not answer becomes a *suspect*, and is probed in every round until it answers. Probes and
answers name their sender's suspects, and the receiver probes those too. These are SWIM's indirect probes, and they
spread the news of a failure to all members in a few rounds.

Invariants:

1. A member is a suspect here only if it has not answered this node's own last probe. Another node's report (a *rumour*)
   is not enough, so a suspect needs no way to refute one.
2. A suspect is never taken to have been silent for longer than since this node last heard from it, whatever others
   report.
3. Each member is probed within two passes of the shuffled list.

This module sends nothing and reads no clock. `txndb.cluster.placement.store_pool` drives it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from txndb.cluster.environment import Rand
from txndb.exceptions import InternalError
from txndb.primitives.ids import NodeId

PROBES: Final = 4
"""The members probed in a round, besides suspects. In a cluster of up to five nodes, these are all peers."""


class FailureDetector:
    """One node's probes and suspects."""

    def __init__(self, rand: Rand) -> None:
        self._rand = rand
        self.probed: list[NodeId] = []
        """The members that are probed in this round."""
        self.suspects: dict[NodeId, int] = {}
        """Each suspect, with the time for which it has been silent."""
        self._now_us = 0
        self._unprobed: list[NodeId] = []
        self._heard: set[NodeId] = set()
        self._heard_us: dict[NodeId, int] = {}
        self._rumours: dict[NodeId, int] = {}
        """The members that other nodes have reported as unresponsive, each with the longest silence that
        was reported.
        """
        self._rumours_being_checked: dict[NodeId, int] = {}
        """The `_rumours` collected in the previous round. Their members are probed in this round."""

    def on_heard(self, sender: NodeId, suspects: Mapping[NodeId, int]) -> None:
        """Record that `sender` is alive, and note the members that it reports as unresponsive, to probe them next
        round.
        """
        self._heard.add(sender)
        self.suspects.pop(sender, None)
        for suspect, silent_us in suspects.items():
            self._rumours[suspect] = max(silent_us, self._rumours.get(suspect, 0))

    def next_round(
        self, others: Collection[NodeId], extra_probes: Collection[NodeId], elapsed_us: int
    ) -> None:
        """Evaluate the last round's probes, and choose the next ones, which include `extra_probes`."""
        began_us = self._now_us
        self._now_us = self._now_us + elapsed_us
        self._heard_us.update(dict.fromkeys(self._heard, self._now_us))
        silent = [member for member in self.probed if member not in self._heard and member in others]
        self.suspects = {member: self._now_us - self._silent_since_us(member, began_us) for member in silent}
        self._heard.clear()
        self._rumours_being_checked = self._rumours
        self._rumours = {}
        rumoured = [member for member in self._rumours_being_checked if member in others]
        self.probed = list(dict.fromkeys([*silent, *rumoured, *extra_probes, *self._next_in_turn(others)]))

    def validate(self) -> None:
        """Check invariant 2."""
        for member, silent_us in self.suspects.items():
            if member in self._heard_us and silent_us > self._now_us - self._heard_us[member]:
                raise InternalError(f"node {member} is suspected of a silence during which it has answered")

    def _silent_since_us(self, member: NodeId, began_us: int) -> int:
        own_us = began_us - self.suspects.get(member, 0)
        heard_us = self._heard_us.setdefault(member, own_us)
        return min(own_us, max(heard_us, began_us - self._rumours_being_checked.get(member, 0)))

    def _next_in_turn(self, others: Collection[NodeId]) -> list[NodeId]:
        if len(others) <= PROBES:
            return list(others)
        chosen: list[NodeId] = []
        while len(chosen) < PROBES:
            self._unprobed = self._unprobed or list(others)
            member = self._unprobed.pop(self._rand.randrange(len(self._unprobed)))
            if member in others and member not in chosen:
                chosen.append(member)
        return chosen
