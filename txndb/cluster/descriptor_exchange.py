"""Exchanges range descriptors between nodes, a page at a time, so that no message describes all ranges."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from itertools import islice
from typing import Final, Protocol

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.wire.messages import Descriptors, Item
from txndb.encoding.keys import KEY_MIN
from txndb.primitives.ids import NodeId
from txndb.ranges.descriptor import RangeDescriptor

PAGE_SIZE: Final = 500
PAUSE_S: Final = 0.05
"""The pause between two pages for a peer that has connected."""


class ExchangingNode(HoldingNode, Protocol):
    """A node that exchanges descriptors."""

    live_peers: dict[NodeId, None]

    def send(self, to: NodeId, item: Item) -> None: ...


class DescriptorExchange:
    """Tells other nodes about the replicas of this one, and asks about theirs."""

    def __init__(self, node: ExchangingNode) -> None:
        self._node = node
        self._next_pages: dict[NodeId, bytes] = {}
        """For each peer that is getting all descriptors, the key at which its next page begins."""
        self._refreshed_count = 0

    def ask(self, keys: Collection[bytes]) -> None:
        """Ask the own store and all connected members for the ranges of these keys, and for some that follow."""
        node = self._node
        for descriptor in self._descriptors_at(keys):
            node.sender.cache.insert(descriptor)
        for peer in node.live_peers:
            node.send(peer, Descriptors([], wanted=tuple(keys)))

    def refresh_next_page(self) -> None:
        """Ask about another part of the cache each time."""
        self.ask([self._node.sender.cache.start_of(self._refreshed_count)])
        self._refreshed_count += PAGE_SIZE

    def answer(self, peer: NodeId, keys: Collection[bytes]) -> None:
        """Answer a question about the ranges of some keys."""
        if held := self._descriptors_at(keys):
            self._node.send(peer, Descriptors(held))

    def send_all(self, peer: NodeId) -> None:
        """Send the first page now, and the others in the background. The first one has the system ranges."""
        next_key = self._send_page(peer, KEY_MIN)
        if next_key is not None:
            if peer not in self._next_pages:
                self._node.spawn(self._send_remaining_pages(peer), "descriptors")
            self._next_pages[peer] = next_key

    async def _send_remaining_pages(self, peer: NodeId) -> None:
        while peer in self._next_pages:
            await asyncio.sleep(PAUSE_S)
            next_key = self._send_page(peer, self._next_pages.pop(peer))
            if next_key is not None:
                self._next_pages[peer] = next_key

    def _send_page(self, peer: NodeId, key: bytes) -> bytes | None:
        """Send the descriptors from `key` on, and return the key of the next page, if there is one."""
        states = self._node.store.table.states_from(key)
        descriptors = [state.descriptor for state in islice(states, PAGE_SIZE + 1)]
        if descriptors:
            self._node.send(peer, Descriptors(descriptors[:PAGE_SIZE]))
        return descriptors[PAGE_SIZE].start if len(descriptors) > PAGE_SIZE else None

    def _descriptors_at(self, keys: Collection[bytes]) -> list[RangeDescriptor]:
        """Return a page of local descriptors, divided among the keys. Each key gets at least one."""
        count = max(1, PAGE_SIZE // len(keys))
        table = self._node.store.table
        states = (state for key in keys for state in islice(table.states_around(key), count))
        return list(dict.fromkeys(state.descriptor for state in states))
