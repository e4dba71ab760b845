"""`World`, one complete simulation: machines, a network, clients and faults, all derived from one seed.

A run has these phases, as in TigerBeetle's VOPR and FoundationDB's simulator:
1. *boot*: the nodes start and join, without faults, and the workload creates its tables.
   In some runs, nodes with *many ranges* are then scanned and restarted (`txndb.sim.many_ranges`).
2. *safety*: clients work while the nemesis injects faults. No invariant may be violated. It alternates with *calm*
   intervals, in which the faults are repaired and the clients work at full speed.
3. *heal*: the faults end, and within `PROGRESS_US` every client must complete an operation.
4. *rest*: clients stop. Within `QUIESCE_US`, all locks and transactions must be gone, and replicas must be identical.
   The bound is extended while the deletion of dropped indexes advances.
5. *verdict*: all data is read once more, the Raft logs are checked for the log matching property (Ongaro §3.5), and the
   workload's checker examines the whole history.
6. *lasting*: in some runs, one more fault begins and stays. The nodes must serve in spite of it (`txndb.sim.lasting`).

The first violation ends the run. A violation is any of:
- a finding of a checker;
- an unhandled exception in a callback or task;
- a failed `validate()`, which runs ten times a second, and in small runs after every event outside calm intervals;
- a node that stops itself without cause, or serves although its data is damaged;
- a phase that exceeds its time limit.

Invariant: a run depends only on its options. Equal trace hashes verify this.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from functools import partial
from random import Random
from typing import Any, Final

import msgspec

from txndb.checkers.history import History
from txndb.cluster.machines import TIER
from txndb.cluster.policy import Policy
from txndb.exceptions import CorruptionError, DiskFullError, StoreError, TxndbError, UnavailableError
from txndb.resources.limits import REPLICATION_FACTOR
from txndb.sim import lasting
from txndb.sim.application.workload import Application
from txndb.sim.broken import without
from txndb.sim.broken.variants import Variant
from txndb.sim.clients import Client, ClientBehavior, ClientOptions, ConnectionLostError, GaveUpError
from txndb.sim.homes.mover import add_regions
from txndb.sim.homes.versions import VersionRecorder
from txndb.sim.homes.workload import Homes
from txndb.sim.logged_errors import reporting_logged_errors
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sim.machine.host import Core, Machinery, Paging, Parts, SimHost
from txndb.sim.machine.loop import Incarnation, ProcessEnded, VirtualLoop, stack_of
from txndb.sim.machine.network import Network
from txndb.sim.machine.process import NodeCore
from txndb.sim.many_ranges import ManyRanges
from txndb.sim.nemesis import Nemesis
from txndb.sim.nemesis.scene import Scene
from txndb.sim.operators.churn import Churn
from txndb.sim.operators.operator import Operator
from txndb.sim.options import APPLICATION, HOMES, JOB, Fault, WorldOptions, calm
from txndb.sim.safety import RaftWatch
from txndb.sim.schedule import FaultClock, Schedule
from txndb.sim.seeds import derive
from txndb.sim.smallscale import scaled
from txndb.sim.streamed_results import counting_streamed_results
from txndb.sim.trace import Trace
from txndb.sim.traffic import Traffic
from txndb.sim.versions import version_ahead
from txndb.sim.watchers.placement import false_suspicion, misplaced
from txndb.sim.watchers.promises import Promises
from txndb.sim.work_costs import charging
from txndb.workloads import MAKERS, Workload
from txndb.workloads.snapshots import use_postgres18
from txndb.workloads.verdicts import judge

BOOT_US: Final = 60_000_000
PROGRESS_US: Final = 60_000_000
STOP_US: Final = 90_000_000
QUIESCE_US: Final = 60_000_000
STANDSTILL_US: Final = 1_200_000_000
FAULT_SURGE_EVERY_US: Final = 300_000
CALM_POLL_S: Final = 0.02
LONG_FAULT_OPERATIONS: Final = 20
"""About so many operations are tried by each client during a fault of minutes."""
PROGRESS_TIMEOUT_US: Final = 30_000_000
VALIDATE_US: Final = 100_000
COLLECT_US: Final = 10_000_000
"""The virtual time between Python garbage collections. It is fixed, because finalizers affect determinism."""
RESTART_US: Final = 500_000
_MAKERS: Final[dict[str, Callable[[Random], Workload]]] = {**MAKERS, APPLICATION: Application, HOMES: Homes}


class ViolationError(Exception):
    """An invariant was violated."""


class Report(msgspec.Struct, frozen=True):
    """The result of one seed."""

    seed: int
    ok: bool
    violation: str
    events: int
    virtual_s: float
    wall_s: float
    faults: dict[str, int]
    counts: dict[str, int]
    operations: dict[str, int]
    trace_hash: str
    schedule: tuple[Fault, ...] = ()
    """The actions of the nemesis and the operator, recorded only for failed runs."""
    ok_during_faults: int = 0
    """The operations that succeeded in the intervals with faults, as opposed to the calm ones."""
    situations: dict[str, int] = {}
    """How often each rare situation occurred (`txndb.sim.situations`)."""
    processor_s: float = 0.0


class World:
    """One simulation of a cluster with its clients and faults. `run` executes it and checks the result."""

    def __init__(
        self,
        options: WorldOptions,
        parts: Parts,
        *,
        echo: bool = False,
        on_violation: Callable[[World, Exception], None] | None = None,
    ) -> None:
        """Build the simulation. `on_violation` is called at the first violation, while all state can still be
        inspected.
        """
        self.options = options
        self._on_violation = on_violation
        self.loop = VirtualLoop()
        self.trace = Trace(echo=echo)
        self.loop.on_instant = self.trace.instant
        self.history = History()
        wires = derive(options.seed, "network")
        calls = derive(options.seed, "network/calls")
        # Latency between regions starts after the setup, which at the small scale takes a round trip for each row.
        near = msgspec.structs.replace(calm(options), regions_us=())
        self.network = Network(self.loop, wires, near, self.trace, options.canaries, calls)
        self.hosts = self._machinery(parts).hosts()
        for host in self.hosts:
            host.binary_version = options.first_version
            self._watch(host)
            if options.shares_machines:
                host.locality = {**host.locality, TIER: str(host.machine % REPLICATION_FACTOR)}
        if options.validate_every_event:
            self.loop.after_event = self._validate_event
        make = _MAKERS[options.workload]
        self.workload: Workload = make(derive(options.seed, "workload"))
        for name, value in options.workload_parameters:
            Variant(self.workload, name, value).put()
        think_us = options.think_us or derive(options.seed, "think").choice((50_000, 150_000, 400_000))
        self._traffic = Traffic(self.loop, self.workload, think_us)
        total_us = round(options.seconds * 1e6)
        self._fault_intervals = range(0, total_us, options.fault_interval_us or max(1, total_us))
        self._fault_clock = FaultClock(self.loop)
        schedule = partial(Schedule, self.loop, options, clock=self._fault_clock, surge=self._traffic.surge)
        self._schedules = (
            schedule("nemesis", options.fault_kinds, options.fault_every_us),
            schedule("operator", options.database_kinds, options.database_every_us),
            schedule("churn", options.churn_kinds, options.churn_every_us),
        )
        scene = Scene(self.loop, self.hosts, self.network, options, derive(options.seed, "scene"))
        self.nemesis = Nemesis(scene, self._schedules[0])
        self.operator = Operator(
            self.hosts,
            self._schedules[1],
            self.trace,
            self.workload,
            self._client,
            self.loop.problems.append,
            options,
        )
        self._standby_hosts = self.operator.standby.hosts if self.operator.standby else []
        self.churn = Churn(self.hosts, self._schedules[2], self.trace, self._add_host)
        self._many_ranges: ManyRanges | None = None
        if options.many_ranges is not None:
            rng = derive(options.seed, "many ranges")
            self._many_ranges = ManyRanges(
                scene.with_rng(rng), options.many_ranges, self.loop.problems.append
            )
        self._raft_watch = RaftWatch()
        self._first_leftovers: dict[tuple[str, int], list[str]] = {}
        self._versions = VersionRecorder(self.hosts)
        self.phase = "boot"
        self._tasks: list[asyncio.Task[None]] = []
        self._ok_during_faults = 0
        self._progress_us = 0
        """When the phase began, or an operation last succeeded."""

    def _watch(self, host: SimHost) -> None:
        host.on_fatal = self._on_fatal
        host.on_ready = self._on_ready
        host.on_end = self._on_end
        host.locality = self.options.network.locality(host.machine)

    def _add_host(self) -> None:
        host = SimHost(self.hosts[0].shared, len(self.hosts) + 1, [one.address for one in self.hosts])
        self._watch(host)
        self.hosts.append(host)
        host.shared.added.append(host.machine)
        host.start()

    def _machinery(self, parts: Parts) -> Machinery:
        options = self.options
        return Machinery(
            network=self.network,
            parts=parts,
            seed=options.seed,
            machines=options.nodes,
            clock=options.clock,
            io=options.io,
            engine_flush_bytes=options.engine_flush_bytes,
            catalog_lease_us=options.catalog_lease_us,
            outcome_ttl_us=options.outcome_ttl_us,
            memory_share_bytes=options.memory_share_bytes,
            paging=Paging(options.page_rows),
            backup_file_bytes=512 if JOB in options.database_kinds else 65_536,
            raft=options.raft,
            is_aged=options.is_aged,
            # The application's statements wait for longer than other runs keep old versions.
            real_periods=options.real_periods or options.workload == APPLICATION,
            policy=Policy(settings=options.settings),
            promises=Promises(
                self.loop.problems.append,
                lambda: EPOCH_US + self.loop.now_us,
                clocks_hold=options.real_time_holds,
                counts=self.trace.counts,
            ),
        )

    # --- the run --------------------------------------------------------------------------------------------------

    def run(self) -> Report:
        """Run all phases of the simulation, and return the report."""
        started = time.perf_counter()
        used_s = time.process_time()
        violation = ""
        collecting = gc.isenabled()
        gc.disable()
        gc.collect()
        # Frozen objects are not listed. `gc.get_freeze_count` would visit each, which takes as long as a short run.
        settled = not any(one is World for one in gc.get_objects())
        if not settled:
            gc.freeze()  # collections during the run need not look at what was there before
        try:
            with (
                without(self.options.canaries),
                scaled(self.options.seed, self.options.stresses),
                counting_streamed_results(self.trace.counts),
                charging(self._many_ranges.costs) if self._many_ranges else nullcontext(),
                self._versions.recording() if self.options.has_homes else nullcontext(),
                reporting_logged_errors(self.hosts, self.loop.problems.append),
                reporting_logged_errors(self._standby_hosts, self.loop.problems.append),
            ):
                self._drive(self._run_phases())
        except ViolationError as error:
            violation = str(error)
            self._stop_at(error)
        except Exception as error:  # noqa: BLE001 - whatever leaves a callback is what the simulator looks for
            violation = f"{type(error).__name__}: {error}\n{traceback.format_exc(limit=-8)}"
            self._stop_at(error)
        finally:
            if not settled:
                gc.unfreeze()
            if collecting:
                gc.enable()
        if violation:
            violation = f"[{self.phase}, {self.loop.now_us / 1e6:.3f} s] {violation}"
        report = self._report(violation, time.perf_counter() - started, time.process_time() - used_s)
        self.loop.dispose()
        return report

    def _stop_at(self, error: Exception) -> None:
        if self._on_violation is not None:
            self._on_violation(self, error)

    def _report(self, violation: str, wall_s: float, processor_s: float) -> Report:
        for host in self.hosts:
            self._count_metrics(host)
        counts = dict(sorted(self.trace.counts.items()))
        types = Counter(op.type for op in self.history.ops)
        outcomes = {kind: types[kind] for kind in ("ok", "fail", "info")}
        return Report(
            seed=self.options.seed,
            ok=not violation,
            violation=violation,
            events=self.loop.callbacks_run,
            virtual_s=self.loop.now_us / 1e6,
            wall_s=wall_s,
            processor_s=processor_s,
            faults={k.removeprefix("fault_"): n for k, n in counts.items() if k.startswith("fault_")},
            counts={k: n for k, n in counts.items() if not k.startswith("fault_")},
            operations=outcomes,
            trace_hash=self.trace.digest(),
            schedule=self.schedule() if violation else (),
            ok_during_faults=self._ok_during_faults,
            situations=self.trace.situations.occurred(self.trace.counts),
        )

    def schedule(self) -> tuple[Fault, ...]:
        """The faults and operator actions so far, in order of time."""
        taken = [fault for schedule in self._schedules for fault in schedule.taken]
        return tuple(sorted(taken, key=lambda fault: fault.at_us))

    def _drive(self, run_phases: Coroutine[Any, Any, None]) -> None:
        """Run all phases, checking every machine's invariants along the way."""
        main = self.loop.create_task(run_phases)
        collect_us = COLLECT_US
        while not main.done():
            self.loop.run_until_us(self.loop.now_us + VALIDATE_US)
            self._look()
            if isinstance(self.workload, Application) and self._traffic.clients:
                self.workload.conditions.sample(self.hosts, has_fault=self.nemesis.is_active)
            if self.loop.now_us >= collect_us:
                gc.collect()
                collect_us += COLLECT_US
        main.result()

    def _look(self) -> None:
        if self.loop.now_us > self._progress_us + self.options.long_fault_us + STANDSTILL_US:
            raise ViolationError(f"timeout ({STANDSTILL_US / 1e6:.0f} s): the phase does not end")
        if self.loop.problems:
            raise ViolationError(self.loop.problems[0])
        for task in (*self._traffic.tasks, *self._tasks):
            if task.done():
                task.result()
        for host in (*self.hosts, *self._standby_hosts):
            if host.ready and host.core is not None and host.incarnation is not None:
                host.incarnation.context.copy().run(host.core.validate)
        for host in self.hosts:
            if wrong := self._raft_watch.look(host):
                raise ViolationError(wrong)
        if wrong := self._raft_watch.compare_leases(self.hosts) or version_ahead(self.hosts):
            raise ViolationError(wrong)

    def _on_end(self, host: SimHost) -> None:
        """Check a process one last time before it ends."""
        if wrong := self._raft_watch.look(host):
            self.loop.problems.append(wrong)
        self._raft_watch.forget(host.machine)
        self._count_metrics(host)

    def _count_metrics(self, host: SimHost) -> None:
        if isinstance(host.core, NodeCore):
            if host.ready or host.stopping:
                self.trace.situations.add_metrics(host.core.counters())
            for name, count in host.core.node.placement.metrics().items():
                if count and name.endswith("_total"):
                    self.trace.counts[name.removeprefix("txndb_").removesuffix("_total")] += int(count)

    def _validate_event(self, incarnation: Incarnation) -> None:
        """Validate the machine whose process has just run a callback. No other machine's state can have changed."""
        if self.phase in ("calm", "long fault"):
            return
        for host in self.hosts:
            if host.incarnation is incarnation and host.ready and host.core is not None:
                incarnation.context.copy().run(host.core.validate)
                return

    async def _run_phases(self) -> None:
        options = self.options
        await self._boot()
        for number in range(options.clients):
            self._traffic.add(self._client(number))
        if self._many_ranges is not None:
            self._enter("many ranges")
            await self._many_ranges.run_events()
            self._look()
        await self._alternate_faults_and_calm()
        if options.long_fault:
            await self._hold_long_fault()
        await self._end_faults("heal")
        if self._many_ranges is not None:
            await self._many_ranges.require_service("the end of the faults")
        await self._require_progress()
        self._traffic.stop()
        tasks = self._traffic.tasks
        await self._until(lambda: all(task.done() for task in tasks), STOP_US, "clients are still waiting")
        await self.operator.settle()
        self._enter("rest")
        await self._until(lambda: not self._why_not_quiet(), QUIESCE_US, self._why_not_quiet)
        self._enter("verdict")
        for host in self.hosts:
            if isinstance(host.core, NodeCore):
                host.core.keep_versions()  # The final checks may take longer than the run's short retention.
        if problems := self._versions.problems():
            raise ViolationError("; ".join(problems[:3]))
        await self._read_all()
        problems = await self._check_schema()
        await self._until(lambda: not self._why_not_quiet(), QUIESCE_US, self._why_not_quiet)
        self._compare_logs()
        problems += judge(self.workload, self.history, real_time=options.real_time_holds)
        if not problems and (promises := self.hosts[0].shared.promises) is not None:
            problems = promises.locks.violations()  # It comes last, so that canaries can test the checkers.
        if problems:
            raise ViolationError("; ".join(problems[:3]))
        await self._outlast_fault()

    async def _outlast_fault(self) -> None:
        rng = derive(self.options.seed, "lasting")
        scene = Scene(self.loop, self.hosts, self.network, self.options, rng)
        fault = lasting.LastingFault(scene, self.loop.problems.append)
        is_drawn = rng.random() < lasting.SHARE and self.options.fault_kinds and self.options.lasting is None
        if (is_drawn or self.options.lasting) and fault.is_possible():
            self._enter("lasting")
            await fault.run()

    def _enter(self, phase: str) -> None:
        self.phase = phase
        self._progress_us = self.loop.now_us
        self.loop.is_stressed = phase not in ("verdict", "lasting")
        self.trace.note(self.loop.now_us, f"phase {phase}")

    async def _until(
        self, done: Callable[[], bool], bound_us: int, otherwise: str | Callable[[], str]
    ) -> None:
        """Wait for a condition, and report a violation if it takes longer than `bound_us`."""
        limit = self.loop.now_us + bound_us
        while not done():
            if self.loop.now_us > limit:
                text = otherwise if isinstance(otherwise, str) else otherwise()
                raise ViolationError(f"timeout ({bound_us / 1e6:.0f} s): {text}")
            await asyncio.sleep(0.02)

    async def _until_ready(self, host: SimHost) -> None:
        await self._until(lambda: host.ready, BOOT_US, f"n{host.machine} is not ready")

    # --- phases ---------------------------------------------------------------------------------------------------

    async def _boot(self) -> None:
        self.loop.is_stressed = False
        for host in self.hosts:
            host.start()
            await self._until_ready(host)
        client = self._client(-1)
        await self._until(lambda: not self._under_replicated(), BOOT_US, self._under_replicated)
        await self._until(lambda: not self._why_not_quiet(), BOOT_US, self._why_not_quiet)
        if self.options.postgres18:
            await use_postgres18(client)
        if self.options.unordered_sequences:
            await client.single("ALTER ROLE CURRENT_USER SET txndb.ordered_sequences = off")
            await client.leave()
        if self.options.has_homes:
            await add_regions(
                client, leaves_last=isinstance(self.workload, Homes) and "regions" in self.workload.changes
            )
        await self.workload.set_up(client)
        await self.operator.set_up(client)
        client.close()
        if self._many_ranges is not None:
            await self._many_ranges.set_up()

    async def _alternate_faults_and_calm(self) -> None:
        """Inject faults for `seconds` in all. In the calm intervals around them, the operator's actions can finish."""
        options = self.options
        starts_us = self._fault_intervals
        self._tasks = [
            self.loop.create_task(actor.run()) for actor in (self.nemesis, self.operator, self.churn)
        ]
        for number, start_us in enumerate(starts_us, 1):
            if start_us or options.operations or options.calm_events:
                await self._work_calmly(number)
            self._enter("safety")
            self.network.options = options.network
            self._traffic.behave(options.client)
            self._fault_clock.start()
            end_us = min(start_us + starts_us.step, starts_us.stop)
            for at_us in (*range(start_us, end_us, FAULT_SURGE_EVERY_US), end_us):
                await self._fault_clock.sleep_until(at_us)
                if self.nemesis.is_active:
                    self._traffic.surge()
            self._fault_clock.stop()
        if options.operations or options.calm_events:
            await self._work_calmly(len(starts_us) + 1)
        actors, self._tasks = self._tasks, []
        for task in actors:
            task.cancel()
        for outcome in await asyncio.gather(*actors, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome
        await self.operator.finish()

    async def _hold_long_fault(self) -> None:
        """Replace the running faults by one that lasts for minutes, during which the clients work slowly."""
        options = self.options
        await self._end_faults("long fault")
        await self._require_progress()
        self._traffic.surge()
        rng = derive(options.seed, "long fault")
        await asyncio.sleep(rng.random() * CALM_POLL_S)
        unending = msgspec.structs.replace(options, fault_lasts_us=100 * options.long_fault_us)
        self.nemesis.begin(options.long_fault, Scene(self.loop, self.hosts, self.network, unending, rng))
        self._count("long_fault")
        think_us = self._traffic.think_us
        self._traffic.think_us = options.long_fault_us // LONG_FAULT_OPERATIONS
        await asyncio.sleep(options.long_fault_us / 1e6)
        self._traffic.think_us = think_us
        self._traffic.surge()

    async def _end_faults(self, phase: str) -> None:
        self._enter(phase)
        self._traffic.behave(ClientOptions(extended=self.options.client.extended))
        await self.nemesis.heal()

    async def _work_calmly(self, number: int) -> None:
        """Run the calm interval with this number, until it has had its share of the run's events and operations."""
        await self._end_faults("calm")
        await self._until(lambda: not self._not_ready(), PROGRESS_US, self._not_ready)
        intervals = len(self._fault_intervals) + 1
        wanted = max(self.trace.counts["ok"] + 1, self.options.operations * number // intervals)
        until_event = self.loop.callbacks_run + self.options.calm_events // intervals
        self._traffic.surge(sys.maxsize)
        while self.trace.counts["ok"] < wanted or self.loop.callbacks_run < until_event:
            await asyncio.sleep(CALM_POLL_S)
            if self.loop.now_us > self._progress_us + PROGRESS_US:
                raise ViolationError(f"timeout ({PROGRESS_US / 1e6:.0f} s): no operation succeeded")
        self._traffic.surge()

    async def _require_progress(self) -> None:
        clients = self._traffic.clients
        before = {client: client.operations_ok for client in clients}

        def stuck() -> str:
            numbers = [n for n, client in enumerate(clients) if client.operations_ok <= before[client]]
            return f"clients {numbers} made no progress" if numbers else ""

        await self._until(lambda: not self._not_ready(), PROGRESS_US, self._not_ready)
        await self._until(lambda: not stuck(), PROGRESS_US, stuck)

    def _not_ready(self) -> str:
        missing = [host.machine for host in self.hosts if not host.ready and not host.lost]
        return f"nodes not ready: {missing}" if missing else ""

    def _lasting_leftovers(self, machine: int, core: Core) -> list[str]:
        """Return what a node still holds. With regions, leave out decisions in range 1 from after the first look.

        Idle nodes then keep renewing their catalog leases, so the next decision may come before the last is forgotten.
        """
        pending = core.pending()
        if not self.options.has_homes:
            return pending
        first = self._first_leftovers.setdefault((self.phase, machine), pending)
        return [one for one in pending if one in first or not one.startswith("range 1: undecided")]

    def _why_not_quiet(self) -> str:
        """Describe why the cluster is not yet at rest, such as held locks or replicas that differ."""
        cores: dict[int, Core] = {}
        for host in self.hosts:
            if host.lost:
                continue
            if not host.ready or host.core is None:
                return f"n{host.machine} is not ready"
            pending = self._lasting_leftovers(host.machine, host.core)
            if pending:
                return f"n{host.machine} still holds {pending[:3]}"
            cores[host.machine] = host.core
        nodes = [core.node for core in cores.values() if isinstance(core, NodeCore)]
        if nodes and (wrong := misplaced(nodes, repairs=self.options.settings.node_dead_after < QUIESCE_US)):
            return wrong
        if self.phase == "rest" and (wrong := false_suspicion(nodes)):
            return wrong
        digests: dict[int, dict[tuple[int, bytes], list[int]]] = {}
        for machine, core in cores.items():
            for range_id, state in core.replica_checksums().items():
                digests.setdefault(range_id, {}).setdefault(state, []).append(machine)
        for range_id, states in sorted(digests.items()):
            if len(states) > 1:
                known = {
                    str(nodes): (applied, digest.hex()[:8]) for (applied, digest), nodes in states.items()
                }
                return f"replicas of range {range_id} differ: {known}"
        return ""

    def _compare_logs(self) -> None:
        """Check Raft's log matching property across all nodes, and raise `ViolationError` if it is broken.

        If two logs have an entry with the same index and term, that entry and all earlier ones must be identical.
        """
        seen: dict[int, list[tuple[int, dict[int, tuple[int, bytes]]]]] = {}
        for host in self.hosts:
            if host.core is None or not host.ready:
                continue
            try:
                logs = host.core.raft_logs()
            except (TxndbError, ProcessEnded):
                if host.suspect:
                    continue  # it detected the injected corruption
                raise
            for range_id, log in logs.items():
                for other, known in seen.setdefault(range_id, []):
                    index = first_mismatch(log, known)
                    if index:
                        raise ViolationError(
                            f"Raft's Log Matching property is violated: the logs of range {range_id} on "
                            f"n{host.machine} and n{other} differ at index {index}"
                        )
                seen[range_id].append((host.machine, log))

    def _under_replicated(self) -> str:
        """Describe the ranges that have too few replicas, or return an empty string."""
        counts: Counter[int] = Counter()
        for host in self.hosts:
            if host.core is not None:
                # A replica whose commit index is 0 has no data yet.
                counts.update(range_id for range_id, index in host.core.commits().items() if index)
        wanted = min(REPLICATION_FACTOR, len(self.hosts))
        under_replicated = sorted(range_id for range_id, count in counts.items() if count < wanted)
        return f"ranges {under_replicated} have too few replicas" if under_replicated else ""

    async def _read_all(self) -> None:
        client = self._client(10_000)
        before = len(self.history.ops)
        await self.workload.read_all(client)
        client.close()
        bad = [op for op in self.history.ops[before:] if op.type in ("fail", "info")]
        if bad:
            raise ViolationError(
                f"the workload's final read failed although all faults had been repaired: {bad[0]}"
            )

    async def _check_schema(self) -> list[str]:
        client = self._client(10_001)
        # A round trip between regions for every few rows would look like a hang.
        if self.options.network.regions_us:
            self.hosts[0].shared.paging.rows = 0
        try:
            problems = await self.operator.check(client)
            # A subclass from `--parts` may replace the SQL layer with one that knows only the workloads' statements.
            if any(type(host.core) is NodeCore for host in self.hosts):
                rows = (await client.single("INSPECT DATABASE")).rows
                if rows:
                    problems.append(f"INSPECT found {len(rows)} problems, of which the first is {rows[0]}")
            return problems
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            raise ViolationError(
                f"the final check of the indexes failed although all faults had been repaired: {error}"
            ) from error
        finally:
            client.close()

    # --- clients --------------------------------------------------------------------------------------------------

    def _client(self, number: int) -> Client:
        drawn = 0 <= number < self.options.clients
        wire = derive(self.options.seed, "wire", number)
        is_final = self.phase == "verdict"
        return Client(
            number,
            [host for host in self.hosts if not lasting.is_leaving(host, self.hosts)]
            if is_final
            else self.hosts,
            derive(self.options.seed, "client", number),
            self.history,
            self._count,
            clients=self.options.clients,
            # A check of the healed cluster waits long, because a clock that was ahead makes its node wait (rule T2).
            timeout_us=self.options.client_timeout_us
            if drawn
            else max(PROGRESS_TIMEOUT_US, self.options.client_timeout_us),
            behavior=ClientBehavior(
                self.options.client,
                derive(self.options.seed, "manners", number),
                derive(self.options.seed, "messages", number),
                self._count,
            )
            if drawn
            else None,
            locking=not self.options.real_time_holds,
            reader_yield_ms=self.options.reader_yield_ms,
            wire=wire if drawn and wire.random() < self.options.wire_share else None,
        )

    def _count(self, what: str) -> None:
        self.trace.counts[what] += 1
        if what == "ok":
            self._progress_us = self.loop.now_us
            self._ok_during_faults += self.phase in ("safety", "long fault") and self.options.has_faults

    # --- nodes that stop themselves -------------------------------------------------------------------------------

    def _on_ready(self, host: SimHost) -> None:
        if host.damage:
            self.loop.problems.append(f"n{host.machine} serves {host.damage}")

    def _on_fatal(self, host: SimHost, error: BaseException) -> None:
        """Restart or replace a node that stopped itself with a fatal error, or report a violation if it had no cause.

        The accepted causes are decommissioning, no quorum at its start, an injected disk error, injected corruption,
        and a clock error beyond the bound. The faulty clock may be the node's own or, while it joins, another member's.
        """
        if isinstance(error, StoreError) and error.message.endswith("is decommissioned"):
            host.lost = True
            return
        if (host.damage or host.suspect) and isinstance(error, CorruptionError | StoreError):
            self.trace.counts["damage_found"] += 1
            self.network.later(RESTART_US, self._replace, host)
            return
        from_disk = isinstance(error, OSError | DiskFullError) or isinstance(error.__cause__, OSError)
        unsure = isinstance(error, StoreError) and (
            host.clock.beyond
            or ("cannot be bounded" in error.message and any(one.clock.beyond for one in self.hosts))
        )
        if (from_disk or unsure or isinstance(error, UnavailableError)) and self.phase != "boot":
            self.trace.counts["self_stop"] += 1
            self.network.later(RESTART_US, self._restart, host)
        else:
            text = f"{type(error).__name__}: {error}\n{stack_of(error)}"
            self.loop.problems.append(f"n{host.machine} stopped itself: {text}")

    def _restart(self, host: SimHost) -> None:
        Scene.start(host)

    def _replace(self, host: SimHost) -> None:
        """Replace a machine with damaged data by an empty one, or remove it for good. This happens only once, however
        many starts have failed, because the empty machine may be a voter by now."""
        if not host.alive and (host.damage or host.suspect):
            host.wipe()
            host.lost = host.gone_for_good
            Scene.start(host)


def first_mismatch(log: dict[int, tuple[int, bytes]], other: dict[int, tuple[int, bytes]]) -> int:
    """Return the first index at which two logs break Raft's log matching property, or 0 if they do not."""
    common = sorted(log.keys() & other.keys())
    agreed = max((index for index in common if log[index][0] == other[index][0]), default=0)
    return next((index for index in common if index <= agreed and log[index] != other[index]), 0)
