"""A node's tick, and the periodic work of its leaseholders. The tick also runs the duties of `duty_table`.

A leaseholder releases the locks of transactions that their gateway no longer runs (K5), recovers those left prepared
(M7), resolves the writes of committed ones (M5) and closes timestamps (G15). That work stops when it loses the lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress

from txndb.cluster.housekeeping.clock_keeper import ClockKeeper
from txndb.cluster.housekeeping.extent_keeper import ExtentKeeper
from txndb.cluster.housekeeping.garbage import GarbageCollector
from txndb.cluster.housekeeping.index import RangeIndex
from txndb.cluster.housekeeping.split_queue import SplitQueue
from txndb.cluster.placement.placement import Placement
from txndb.cluster.replicas.consistency import running_checksums
from txndb.cluster.replicas.store.active_ranges import TRANSFERS_MAX
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import AliveQuery, AliveReply
from txndb.exceptions import TxndbError, UnavailableError
from txndb.primitives.ids import AttemptId, NodeId
from txndb.raft.types import ProposalDropped
from txndb.ranges import api
from txndb.ranges.leaseholder import Leaseholder
from txndb.ranges.replica import Replica
from txndb.ranges.state import DecisionRecord, PreparedAttempt
from txndb.resources.duties import ROUND_US, Alarm, Duty
from txndb.resources.limits import LEASES_HANDOVER_US
from txndb.resources.pacer import Pacer
from txndb.txn import recovery

TICK_S = 0.05
DECISION_TIMEOUT_US = 5_000_000
RECOVERY_TIMEOUT_US = 30_000_000
FULL_DISK_GC_EVERY_US = 10_000_000
"""How often a node looks for garbage while its own disk or that of a peer is full."""


class BackgroundTasks:
    """The background work of one node."""

    def __init__(self, node: NodeRole, placement: Placement, clock_keeper: ClockKeeper) -> None:
        self._node = node
        self._placement = placement
        self.index = RangeIndex(node)
        self._recovering: dict[bytes, None] = {}
        self._decisions_seen: dict[bytes, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._clock_keeper = clock_keeper
        self._clock_watch = clock_keeper.watch
        self._flush_count = 0
        self.split_queue = SplitQueue(node)
        self.garbage = GarbageCollector(node)
        self.extent_keeper = ExtentKeeper(node)
        self.disk_alarm = Alarm()
        self.compaction_alarm = Alarm()
        self.garbage_alarm = Alarm()
        self._migration_pacer = Pacer(node.env.time)
        self._lacks_space = False
        self._sheds_leases = False
        """Whether more leases may have to be transferred before the next round."""
        self._asked_us = 0
        """When gateways were last asked which of the transactions that hold locks here are still running."""

    def start(self, duties: Iterable[Duty]) -> None:
        self._node.duties.start(duties)
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def stop(self) -> None:
        """Begin no further work. This does not wait for what is running."""
        self._node.duties.stop()
        if self._timer is not None:
            self._timer.cancel()

    # -- time ----------------------------------------------------------------------------------------------

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        store = self._node.store
        self._node.loop_watch.on_tick()
        self._clock_keeper.on_tick()
        store.disk.on_tick()
        store.capacity.charge_moved_rows()
        if store.capacity.is_check_due:
            self.disk_alarm.ring()
        store.capacity.check_engine(TICK_S)
        store.tick()
        self._node.routes.on_tick()
        self._node.calls.sweep()
        if store.flush_loop.flush_count == self._flush_count:  # under load, each flush attests the one before
            store.flush_loop.attest_when_idle()
        self._flush_count = store.flush_loop.flush_count
        if not store.compactor.running_count and (store.engine.needs_flush() or store.engine.needs_sync()):
            self.compaction_alarm.ring()  # Otherwise the engine would sync by itself, on the event loop.
        if not store.engine.is_migrated and self._migration_pacer.allows_step:
            self._migrate_engine()
        if self._sheds_leases:
            self.shed_leases_if_unable()
        self._node.duties.run_due()
        self._placement.on_tick()

    def _migrate_engine(self) -> None:
        """Move some live rows out of the history."""
        node = self._node
        capacity = node.store.capacity
        if capacity.has_room and not capacity.is_stalled:
            try:
                with self._migration_pacer.step():
                    node.engine.migrate(node.options.migration_step_keys)
            except (OSError, TxndbError) as error:
                node.env.fatal(error)

    # -- visits of ranges ----------------------------------------------------------------------------------

    def begin_visits(self) -> None:
        """Choose the ranges that the duties of this round look at."""
        self._node.store.active.begin_round()
        self.garbage.note_visited_ranges()

    def shed_leases_if_unable(self) -> None:
        """Transfer leases to the peers that serve, if this node cannot serve (T1) or accepts no writes (P1)."""
        is_able = self._node.clock.within_bound() and self._node.store.capacity.has_room
        self._sheds_leases = not is_able and self._transfer_some(self._clock_watch.serving)

    def visit_leaseholders(self) -> None:
        now_us = self._node.env.time.monotonic_us()
        late = now_us - self._asked_us > 2 * ROUND_US
        self._asked_us = now_us
        for replica in self._node.store.active.leaders():
            leaseholder = replica.leaseholder
            if leaseholder is not None:
                if leaseholder.locks.entries:
                    self._ask_gateways(replica, leaseholder, now_us, late=late)
                if leaseholder.state.decisions:
                    self._finish_decisions(replica, now_us)
                if not leaseholder.state.lock_epochs.current:
                    leaseholder.start_lock_epochs()
                    self._node.store.process_outputs(replica)
                self._close_timestamp(replica, leaseholder)

    def _close_timestamp(self, replica: Replica, leaseholder: Leaseholder) -> None:
        if leaseholder.closed_timestamps.should_advance() and self._node.store.capacity.has_room:
            with suppress(UnavailableError):
                leaseholder.closed_timestamps.advance()
            self._node.store.process_outputs(replica)

    def _ask_gateways(self, replica: Replica, leaseholder: Leaseholder, now_us: int, *, late: bool) -> None:
        node = self._node
        queries: dict[tuple[NodeId, int], list[AttemptId]] = {}
        to_ask, silent = leaseholder.gateways_to_ask(now_us, late=late)
        for attempt in silent:
            self._drop(replica, attempt)
        for entry in to_ask:
            gateway = (entry.txn.gateway, entry.txn.incarnation)
            queries.setdefault(gateway, []).append(entry.attempt)
        for (gateway_node, incarnation), attempts in queries.items():
            query = AliveQuery(replica.range_id, incarnation, attempts)
            if gateway_node == node.node:
                self.on_alive(self.report_live_attempts(query))
            else:
                node.send(gateway_node, query)

    def report_live_attempts(self, query: AliveQuery) -> AliveReply:
        """Tell a leaseholder which of the listed transactions this gateway still runs, so that it can release the rest
        (K5).
        """
        own_attempts = self._node.transactions if query.incarnation == self._node.incarnation else {}
        unknown = {attempt for attempt in query.attempts if attempt not in own_attempts}
        if unknown:
            # A range passes a restarting commit's locks to its successor before that is registered (Y4).
            unknown -= {attempt.successor.attempt for attempt in own_attempts.values() if attempt.successor}
        alive = [attempt for attempt in query.attempts if attempt not in unknown]
        ended = [attempt for attempt in query.attempts if attempt in unknown]
        return AliveReply(query.range_id, query.incarnation, alive, ended)

    def on_alive(self, reply: AliveReply) -> None:
        """Handle a gateway's report of which transactions it still runs. The ended ones lose their locks or are
        recovered.
        """
        slot = self._node.store.slots.get(reply.range_id)
        leaseholder = slot.replica.leaseholder if slot is not None else None
        if slot is None or leaseholder is None or not leaseholder.serving:
            return
        now_us = self._node.env.time.monotonic_us()
        for attempt in reply.alive:
            leaseholder.on_alive(attempt, now_us)
        for attempt in reply.ended:
            self._drop(slot.replica, attempt)

    def _drop(self, replica: Replica, attempt: AttemptId) -> None:
        record = self._node.store.drop_dead(replica, attempt)
        if record is not None and attempt not in self._recovering:
            self._recovering[attempt] = None
            # The span is read now, because a split removes parts from the record.
            local_span = (record.first_key(), record.last_key())
            self._node.spawn(self._recover(record, local_span), f"recover {attempt.hex()}")

    async def _recover(self, record: PreparedAttempt, local_span: recovery.SpanPair) -> None:
        """Commit or abort a prepared transaction that its gateway has abandoned, according to its recorded outcome
        (M7).

        If this fails, the next liveness check tries again.
        """
        attempt = record.txn.attempt
        sender = self._node.sender
        deadline_us = sender.deadline_us(RECOVERY_TIMEOUT_US)
        try:
            await recovery.recover(sender, attempt, record.anchor, local_span, deadline_us)
        except UnavailableError as error:
            self._node.env.event(
                f"could not recover in-doubt transaction {attempt.hex()}, will retry: {error.message}"
            )
        finally:
            self._recovering.pop(attempt, None)

    def _finish_decisions(self, replica: Replica, now_us: int) -> None:
        """Resolve the writes of committed transactions whose gateways have not done so. This is idempotent (M5)."""
        state = replica.state
        if state is None:
            return
        for attempt, decision in list(state.decisions.items()):
            seen_us = self._decisions_seen.setdefault(attempt, now_us)
            if now_us - seen_us > DECISION_TIMEOUT_US and attempt not in self._recovering:
                self._recovering[attempt] = None
                self._node.spawn(self._finish(decision), f"finish {attempt.hex()}")
        if len(self._decisions_seen) > 1000:
            self._decisions_seen.clear()

    async def _finish(self, decision: DecisionRecord) -> None:
        sender = self._node.sender
        spans = recovery.unflatten(decision.participants)
        deadline_us = sender.deadline_us(RECOVERY_TIMEOUT_US)
        try:
            await recovery.finish_decided(
                sender,
                decision.attempt,
                decision.anchor,
                decision.at,
                spans,
                deadline_us=deadline_us,
            )
        except UnavailableError as error:
            self._node.env.event(
                f"could not apply the outcome of transaction {decision.attempt.hex()} to its ranges, "
                f"will retry: {error.message}"
            )
        finally:
            self._recovering.pop(decision.attempt, None)
            self._decisions_seen.pop(decision.attempt, None)

    # -- disk space ----------------------------------------------------------------------------------------

    async def check_disk(self) -> None:
        store = self._node.store
        lacked_space = self._lacks_space
        self._lacks_space = not store.capacity.has_room or bool(store.resources.full_peers)
        if self._lacks_space:
            self.garbage_alarm.ring_in(FULL_DISK_GC_EVERY_US if lacked_space else 0)
        await store.capacity.check_disk(store.active.slots())

    # -- draining ------------------------------------------------------------------------------------------

    async def hand_over_leases(self) -> None:
        """Transfer each lease to a live replica, and wait until all have moved with their locks, or until the time
        limit has passed. The ranges that are in use go first, and any that remain elect leaders after the stop.
        """
        node = self._node
        deadline_us = node.env.time.monotonic_us() + LEASES_HANDOVER_US
        while node.env.time.monotonic_us() < deadline_us:
            # Nodes that stop together would pass their leases to and fro.
            unavailable = {
                member
                for member, report in self._placement.store_pool.reports.items()
                if not report.available
            }
            available = (self._clock_watch.serving or node.live_peers).keys() - unavailable
            self._transfer_some(available)
            replicas = (slot.replica for slot in node.store.slots.values())
            leaders = (replica for replica in replicas if replica.leaseholder is not None)
            if (
                not any(self._targets(replica, available) for replica in leaders)
                and not node.has_pending_handovers()
            ):
                return
            await asyncio.sleep(TICK_S)

    def _transfer_some(self, available: Collection[NodeId]) -> bool:
        """Start to transfer the next leases to replicas on the `available` nodes. Return whether others may follow."""
        for replica in self._node.store.active.leases_to_transfer():
            if targets := self._targets(replica, available):
                unfit = self._node.store.resources.unfit
                self._transfer(replica, [node for node in targets if node not in unfit] or targets)
        return bool(available) and self._placement.store_pool.tally.totals.leases > TRANSFERS_MAX

    def _targets(self, replica: Replica, available: Collection[NodeId]) -> list[NodeId]:
        nodes = replica.state.descriptor.nodes() if replica.state is not None else ()
        return [node for node in nodes if node in self._node.live_peers and node in available]

    def _transfer(self, replica: Replica, targets: list[NodeId]) -> None:
        state = replica.state
        if state is None:
            return
        target = targets[self._node.env.rand.randrange(len(targets))]
        try:
            self._node.store.handle(replica.range_id, api.TransferLease(state.descriptor.start, target), None)
        except ProposalDropped:
            return  # another transfer is in progress; the next round sees its result
        except TxndbError as error:
            self._node.env.event(f"could not transfer the lease of range {replica.range_id}: {error.message}")

    # -- comparing replicas --------------------------------------------------------------------------------

    def checksums(self) -> dict[int, tuple[int, bytes]]:
        """Return (applied index, SHA-256 of the whole replicated state) for each range on this node."""
        states = [slot.replica.state for _, slot in sorted(self._node.store.slots.items())]
        return {
            state.range_id: (state.applied_index, [*running_checksums(state.pairs())][-1])
            for state in states
            if state is not None
        }
