"""Builds a replica and its Raft state machine from what the log and the engine hold."""

from __future__ import annotations

from collections.abc import Callable

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.options import RaftOptions
from txndb.cluster.replicas.store.slots import Slot
from txndb.primitives.ids import RangeId, ReplicaId
from txndb.raft.core import Raft
from txndb.raft.types import Config, HardState, Options
from txndb.ranges.leaseholder import Matcher
from txndb.ranges.replica import NodeResources, Replica
from txndb.ranges.state import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, RangeState
from txndb.resources.limits import BULK_US, DEFERRED_BYTES_MAX, ELECTION_DOUBLINGS_MAX, GATHER_US
from txndb.storage.raftlog import RaftLog


class ReplicaFactory:
    """Holds the dependencies that all replicas of a store share."""

    def __init__(
        self,
        *,
        env: Environment,
        log: RaftLog,
        clock: Clock,
        options: RaftOptions,
        resources: NodeResources,
        compile_program: Callable[[bytes], Matcher],
        new_replica: Callable[..., Replica],
    ) -> None:
        self._env = env
        self._log = log
        self._clock = clock
        self._options = options
        self._resources = resources
        self._compile_program = compile_program
        self._new_replica = new_replica

    def forget(self, range_id: RangeId) -> None:
        """Drop what the node's replicas share about a range whose replica is destroyed."""
        self._resources.support.forget(range_id)

    def build(self, range_id: RangeId, replica_id: ReplicaId, state: RangeState | None) -> Slot:
        """Build a replica, which is uninitialized if `state` is None."""
        log = self._log.replica(range_id, replica_id)
        newborn = log.hard_state()[0] == 0  # it never answered a message, so it has made no promise (L3)
        if state is not None and not log.truncation_known:
            known_term, known_vote, known_commit = log.hard_state()
            log.reset(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM)
            term = max(known_term, RAFT_INITIAL_TERM)
            log.set_hard_state(term, known_vote, max(known_commit, RAFT_INITIAL_INDEX))
        term, vote, commit = log.hard_state()
        config = state.descriptor.config if state is not None else Config()
        applied = state.applied_index if state is not None else log.first_index() - 1
        raft = Raft(
            Options(
                replica_id,
                heartbeat_us=self._options.heartbeat_us,
                election_min_us=self._options.election_min_us,
                election_max_us=self._options.election_max_us,
                append_bytes_max=self._options.append_bytes_max,
                gather_us=GATHER_US,
                bulk_us=BULK_US,
                commit_notice_us=self._options.heartbeat_us,
                deferred_bytes_max=DEFERRED_BYTES_MAX,
                group=range_id,
                doublings_max=ELECTION_DOUBLINGS_MAX,
            ),
            log=log,
            hard_state=HardState(term, ReplicaId(vote), commit),
            config=config,
            applied=applied,
            now_us=self._clock.source.monotonic_us(),
            randrange=self._env.rand.randrange,
            newborn=newborn,
            uninitialized=state is None and log.truncation_known,
            support=self._resources.support,
        )
        replica = self._new_replica(
            self._resources,
            range_id,
            replica_id,
            raft,
            state,
            clock=self._clock,
            compile_program=self._compile_program,
        )
        return Slot(replica, log)
