"""Stress test of small commits under delayed duplicate requests, cancels, splits, lease transfers and crashes.

It covers commit requests that acquire their own write locks (K2), the delay before an older transaction aborts a
younger lock holder (K9), and parallel commits (M8).

Each transaction increments some counters and writes some keys without reading them. It also writes "receipts": keys
that contain its number and show which counters it incremented. Afterwards, every counter must equal the number of its
receipts, every acknowledged transaction must have all its receipts at its commit timestamp, and no failed transaction
may have any.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.cluster.node import Node
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import OutcomeUnknownError, TxndbError
from txndb.primitives.ids import AttemptId, NodeId, Timestamp
from txndb.ranges import api
from txndb.storage import mvcc
from txndb.txn.api import Lock
from txndb.txn.commit.anchor import AnchorClient
from txndb.txn.routing import Transmissions
from txndb.txn.state import CommitState, Phase

pytestmark = pytest.mark.slow

PREFIX = IndexLocation(9_000, 1).prefixes[0]
COUNTER_KEYS = [PREFIX + bytes([letter]) for letter in b"abcdef"]
"""The keys of the counters that the transactions increment.

The test's other keys are formed by adding a suffix to one of these: `b` for a key that is written without being read,
`i` for a key that only one transaction may insert, and `r` or `s` plus a transaction number for a key that proves that
the transaction committed.
"""
DUPLICATED_REQUESTS = (
    api.OnePhase,
    api.Prepare,
    api.Settle,
    api.Recover,
    api.TransferLocks,
    api.Resolve,
    api.Fence,
    api.Release,
)


class Storm(LeaseWorld):
    def __init__(self, seed: int, *canaries: str) -> None:
        super().__init__(*canaries, seed=seed)
        self.rng = Random(seed)
        self.receipts: list[list[bytes]] = []
        self.reported_ts: dict[int, Timestamp] = {}
        """Maps each transaction to the commit timestamp reported to its caller, or to 0 if it definitely failed."""
        self.copies: list[tuple[bytes, api.Request]] = []
        self.running: list[asyncio.Task[None]] = []
        for cut in (PREFIX, COUNTER_KEYS[3]):
            self.run(self.node(1).split_queue.split(cut))
        for number in (1, 2, 3):
            self._inject_send_faults(self.node(number))

    def _serving(self) -> list[Node]:
        return [self.node(host.machine) for host in self.hosts if host.ready]

    def _inject_send_faults(self, node: Node) -> None:
        sender: Any = node.sender
        send = sender.send

        async def faulty_send(key: bytes, request: api.Request, *rest: Any) -> Any:
            if key.startswith(PREFIX) and isinstance(request, DUPLICATED_REQUESTS):
                self.copies.append((key, request))
                if isinstance(rest[-1], Transmissions):
                    rest[-1].copies += 1  # The duplicate counts as sent, even if the original is not.
                if self.rng.random() < 0.15:
                    await asyncio.sleep(self.rng.choice((0.002, 0.02, 0.3)))
                # Wrongly suspect that the gateway is dead.
                if self.rng.random() < 0.05 and hasattr(request, "txn"):
                    self._suspect(request.txn.attempt)
            return await send(key, request, *rest)

        sender.send = faulty_send

    def _suspect(self, attempt: AttemptId) -> None:
        """Make every range leader abort or finish the given transaction attempt, as if its gateway had died.

        Each recovery runs in the leader's simulated process, so it survives a real crash of the gateway.
        """
        for host in self.hosts:
            if host.ready and host.incarnation is not None:
                node, context = self.node(host.machine), host.incarnation.context.copy()
                for replica in node.store.leaders():
                    self.loop.call_later(
                        0.004, node.background_tasks._drop, replica, attempt, context=context
                    )

    async def _transact(self, node: Node) -> None:
        rng, number, txn = self.rng, len(self.receipts), node.begin()
        counted = rng.sample(COUNTER_KEYS, rng.randint(0, 2))
        receipts = [counter_key + b"r%05d" % number for counter_key in counted] + [
            rng.choice(COUNTER_KEYS) + b"s%05d" % number
        ]
        self.receipts.append(receipts)
        try:
            for counter_key in counted:
                (value,) = await txn.get(
                    [counter_key], rng.choice((Lock.SHARED, Lock.EXCLUSIVE, Lock.EXCLUSIVE))
                )
                txn.put(counter_key, b"%d" % (int(value or 0) + 1))
            if rng.random() < 0.3:
                await txn.get([rng.choice(COUNTER_KEYS) + b"b"])
                await asyncio.sleep(0.01)
            if rng.random() < 0.1:
                once = rng.choice(COUNTER_KEYS) + b"i"
                txn.expect_absent([once])
                txn.put(once, b"1")
                receipts.append(once + b"%05d" % number)
            for key in (
                *receipts,
                *(counter_key + b"b" for counter_key in rng.sample(COUNTER_KEYS, rng.randint(0, 1))),
            ):
                txn.put(key, b"1")
            self.reported_ts[number] = await txn.commit()
        except OutcomeUnknownError:
            pass
        except (TxndbError, asyncio.CancelledError):
            if not node.is_closed:
                self.reported_ts[number] = Timestamp(0)
            await txn.rollback()

    def _deliver_duplicate(self) -> None:
        key, request = self.rng.choice(self.copies[-self.rng.choice((5, 20, 200)) :])
        for node in self._serving():
            for replica in list(node.store.leaders()):
                if replica.state is not None and replica.state.descriptor.contains(key):
                    node.store.handle(replica.range_id, request, self.loop.create_future())

    async def _split_or_transfer_lease(self, node: Node) -> None:
        key = self.rng.choice(COUNTER_KEYS) + self.rng.choice((b"", b"b", b"r", b"s"))
        with suppress(TxndbError):
            if self.rng.random() < 0.5:
                await node.split_queue.split(key, mergeable=True)
            elif led := list(node.store.leaders()):
                request = api.TransferLease(key, NodeId(self.rng.randint(1, 3)))
                node.store.handle(self.rng.choice(led).range_id, request, None)

    def run_with_faults(self, steps: int) -> None:
        for _ in range(steps):
            number, draw = self.rng.randint(1, 3), self.rng.random()
            host, node = self.hosts[number - 1], self.node(number)
            assert host.incarnation is not None
            self.running = [task for task in self.running if not task.done()]
            if draw < 0.45 and len(self.running) < 6:
                self.running.append(host.incarnation.spawn(self._transact(node)))
            elif 0.45 <= draw < 0.9 and self.copies:
                self.loop.call_soon(self._deliver_duplicate)
            elif 0.9 <= draw < 0.96 and self.running:
                self.rng.choice(self.running).cancel()
            elif 0.96 <= draw < 0.995:
                host.incarnation.spawn(self._split_or_transfer_lease(node))
            elif draw >= 0.995:
                self.restart(number)
                self._inject_send_faults(self.node(number))
                self.running = []
            self.loop.run_until_us(self.loop.now_us + self.rng.choice((300, 2_000, 15_000)))

    def read(self, keys: list[bytes]) -> list[bytes | None]:
        return self.run(self.node(1).snapshot().get(keys))

    def written_at(self, key: bytes) -> int:
        return max(mvcc.get(self.node(number).engine, key)[1] for number in (1, 2, 3))

    def check_results(self) -> None:
        self._until(lambda: not any(self.node(number).pending() for number in (1, 2, 3)))
        every = [key for receipts in self.receipts for key in receipts]
        stored = {key for key, value in zip(every, self.read(every), strict=True) if value}
        for number, receipts in enumerate(self.receipts):
            found = stored.intersection(receipts)
            assert len(found) in (0, len(receipts)), f"transaction {number} is partly applied"
            if number in self.reported_ts:
                assert set(map(self.written_at, receipts)) == {self.reported_ts[number]}, (
                    f"transaction {number}"
                )
        for counter_key, value in zip(COUNTER_KEYS, self.read(COUNTER_KEYS), strict=True):
            assert int(value or 0) == sum(key.startswith(counter_key + b"r") for key in stored), (
                "a transaction is lost"
            )
            assert sum(key.startswith(counter_key + b"i") for key in stored) <= 1


@pytest.mark.parametrize("seed", [2, 3])
def test_commits_are_atomic_and_match_their_reported_outcome(seed: int) -> None:
    storm = Storm(seed)
    storm.run_with_faults(400)
    storm.check_results()
    assert sum(map(bool, storm.reported_ts.values())) > 10
    dispose_worlds()


def test_stress_test_detects_a_gateway_that_assumes_a_declined_commit_request_has_aborted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ask_outcome = AnchorClient.ask_outcome

    async def assume_abort_if_declined(self):
        if self._attempt.state.phase is Phase.DECLINED:
            return api.Outcome(api.OutcomeStatus.ABORTED, Timestamp(0), [])
        return await ask_outcome(self)

    monkeypatch.setattr(AnchorClient, "ask_outcome", assume_abort_if_declined)
    monkeypatch.setattr(CommitState, "is_in_doubt", False)
    with pytest.raises(AssertionError, match="transaction"):
        for seed in range(1, 30):
            storm = Storm(seed)
            storm.run_with_faults(400)
            storm.check_results()
    dispose_worlds()
