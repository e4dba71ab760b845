"""Finds the members that have fallen silent, at a cost that does not grow with the cluster (rules F1 and F2).

It follows SWIM (Das, Gupta and Motivala, 2002). In each round a node probes a few members, taken in turn from a
shuffled list. One that does not answer becomes a *suspect*, and is probed in every round until it answers. Probes and
answers name their sender's suspects, and the receiver probes those too. These are SWIM's indirect probes, and they
spread the news of a failure to all members in a few rounds.

Invariants:
1. A member is a suspect here only if it has not answered this node's own last probe. A rumour alone convicts nobody, so
   a suspect needs no way to refute one.
2. A suspect's silence is at most the time since this node last heard from it, whatever others report.
3. Each member is probed within two passes of the shuffled list.

It sends nothing and reads no clock. `txndb.cluster.placement.store_pool` drives it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from txndb.cluster.environment import Rand
from txndb.ids import NodeId

PROBES: Final = 4
"""The members probed in a round, besides suspects. So a cluster of up to five nodes probes everybody."""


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
        """The suspects of others, with the longest silence that was reported of each."""
        self._checked: dict[NodeId, int] = {}
        """The rumours that this round's probes check."""

    def on_heard(self, sender: NodeId, suspects: Mapping[NodeId, int]) -> None:
        """Record a sign of life, and the suspects of its sender."""
        self._heard.add(sender)
        self.suspects.pop(sender, None)
        for suspect, silent_us in suspects.items():
            self._rumours[suspect] = max(silent_us, self._rumours.get(suspect, 0))

    def next_round(self, others: Collection[NodeId], also: Collection[NodeId], passed_us: int) -> None:
        """Judge the last round's probes, and choose the next ones. The members in `also` are probed out of turn."""
        began_us = self._now_us
        self._now_us = self._now_us + passed_us
        self._heard_us.update(dict.fromkeys(self._heard, self._now_us))
        silent = [one for one in self.probed if one not in self._heard and one in others]
        self.suspects = {one: self._now_us - self._silent_since_us(one, began_us) for one in silent}
        self._heard.clear()
        self._checked = self._rumours
        self._rumours = {}
        rumoured = [one for one in self._checked if one in others]
        self.probed = list(dict.fromkeys([*silent, *rumoured, *also, *self._next_in_turn(others)]))

    def _silent_since_us(self, member: NodeId, began_us: int) -> int:
        own_us = began_us - self.suspects.get(member, 0)
        heard_us = self._heard_us.setdefault(member, own_us)
        return min(own_us, max(heard_us, began_us - self._checked.get(member, 0)))

    def _next_in_turn(self, others: Collection[NodeId]) -> list[NodeId]:
        if len(others) <= PROBES:
            return list(others)
        chosen: list[NodeId] = []
        while len(chosen) < PROBES:
            self._unprobed = self._unprobed or list(others)
            one = self._unprobed.pop(self._rand.randrange(len(self._unprobed)))
            if one in others and one not in chosen:
                chosen.append(one)
        return chosen
