"""Ends the calls that wait for a node which no longer leads their range (rule A2).

A peer's answer that a request is still running is not enough, because a leader whose disk hangs may never learn that it
has been replaced. While a call takes long, the gateway therefore asks the range's other voters to describe the range.
Only a leaseholder does so. If one does, the call ends with a redirect, and its sender repeats the request there.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from txndb.cluster.wire.calls import Calls
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.txn.gateway import Gateway

LONG_US: Final = 1_000_000
"""The age of a call from which its range is checked."""
CHECK_EVERY_S: Final = 0.5


class LeaderChecks:
    """Checks the leaders for which the long calls of one node wait. All calls to one range share a check."""

    def __init__(self, gateway: Gateway, calls: Calls) -> None:
        self._gateway = gateway
        self._calls = calls
        self._asking: set[tuple[RangeId, NodeId]] = set()

    def check_long_calls(self) -> None:
        """Ask the other voters of each range that has long calls."""
        for range_id, callee in self._calls.waiting_for(LONG_US):
            descriptor = self._gateway.sender.cache.of_range(range_id)
            if descriptor is None:
                continue
            for voter in map(node_of, descriptor.config.electorate):
                if voter != callee and (range_id, voter) not in self._asking:
                    self._asking.add((range_id, voter))
                    self._gateway.spawn(self._ask(descriptor, voter), "check the leader")

    async def _ask(self, descriptor: RangeDescriptor, voter: NodeId) -> None:
        try:
            with suppress(UnavailableError, TimeoutError):
                async with asyncio.timeout(CHECK_EVERY_S):
                    answer = await self._describe(descriptor, voter)
                if isinstance(answer, api.Description):
                    self._calls.redirect(descriptor.range_id, answer.leaseholder, LONG_US)
        finally:
            self._asking.discard((descriptor.range_id, voter))

    async def _describe(self, descriptor: RangeDescriptor, voter: NodeId) -> api.Response:
        sender = self._gateway.sender
        request = api.Describe(descriptor.start, measure=False)
        if voter != sender.client.node:
            answer, _ = await sender.client.call(voter, descriptor.range_id, request, sender.deadline_us())
            return answer
        waiter: asyncio.Future[api.Response] = asyncio.get_running_loop().create_future()
        return sender.client.call_local(descriptor.range_id, request, waiter) or await waiter
