"""Records a simulated run for its timeline: faults, elections, and the clients' statements with their steps.

The simulator's classes are wrapped for the duration of the run. The wrappers only observe: they draw no random number
and schedule no callback, so the run has the same trace hash with and without them. All times are the loop's true time.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.replicas.store import Store
from txndb.console.timeline import CLUSTER, Mark, Statement, Timeline
from txndb.exceptions import TxndbError
from txndb.raft.types import Role, SoftState
from txndb.ranges.replica import Replica
from txndb.server.pg.stream import PgStream
from txndb.sim.broken.variants import Variant
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import CLONE_MACHINE, SimHost
from txndb.sim.machine.loop import INCARNATION, Incarnation
from txndb.sim.machine.network import Link, Network
from txndb.sim.nemesis import Nemesis, clocks, disks
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import Fault
from txndb.sim.schedule import Schedule
from txndb.sim.world import World
from txndb.txn.tracing import TRACED

_PARAMETERS_CHARS: Final = 200
_FAULT: Final = ContextVar("fault", default="")
"""The kind of the fault that the current task applies."""
_SQL: Final[ContextVar[tuple[str, str] | None]] = ContextVar("sql", default=None)
"""The text and the parameters of the statement that a client's task is sending."""
_LASTING_FAULTS: Final = ("slow", "corrupt", "full", "clock_unsure", "clock_jump")
"""The faults that the timeline draws as an interval, from a trace line to the fault's next line or its end."""
_DRAWN_FROM_STATE: Final = re.compile(r"(blocked|paused|resumed|right again| clogged for .*)$")
_DURATION: Final = re.compile(r" for (\d+) us$")
_MACHINE: Final = re.compile(r"\bn(\d+)\b")


def _machine_of(incarnation: Incarnation) -> int:
    return int(_MACHINE.findall(incarnation.name)[0])


def _listed(machines: Iterable[int]) -> str:
    return ", ".join(f"n{machine}" for machine in machines)


class _Observer:
    """Builds a run's timeline. Its `on_…` methods are hooks that run after events in the simulator."""

    def __init__(self) -> None:
        self.timeline = Timeline()
        self._world: World | None = None
        self._open: dict[object, Mark] = {}
        """The timeline intervals that have not ended yet, keyed by their subject, such as ("pause", machine)."""
        self._leaders: dict[int, int] = {}
        """The machine that was last elected for each range."""
        self._leaderless_us: dict[int, int] = {}
        """By range id, the time at which the range lost its leader, until a new one is elected."""
        self._campaigns_us: dict[tuple[int, int], int] = {}
        """The time when each machine began campaigning for each range."""

    @property
    def now_us(self) -> int:
        return self._world.loop.now_us if self._world is not None else 0

    def mark(self, lane: int, kind: str, text: str, duration_us: int = 0) -> Mark:
        self.timeline.marks.append(Mark(lane, kind, text, self.now_us, self.now_us + duration_us))
        return self.timeline.marks[-1]

    def change(self, subject: object, lane: int = CLUSTER, kind: str = "", text: str = "") -> None:
        """Record a change in the state of `subject`: end its open timeline interval, and begin one labeled `text`.

        An empty `text` begins no interval. If `text` equals the current label, the open interval continues.
        """
        if subject in self._open and self._open[subject].text == text:
            return
        if subject in self._open:
            self._open.pop(subject).end_us = self.now_us
        if text:
            self._open[subject] = self.mark(lane, kind, text)

    def finish(self) -> None:
        self.timeline.end_us = self.now_us
        # The copy of a data directory gets no lane, as it must not serve. The original's lane has the fault.
        self.timeline.marks = [mark for mark in self.timeline.marks if mark.lane < CLONE_MACHINE]
        for subject in list(self._open):
            self.change(subject)
        for statement in self.timeline.statements:
            statement.end_us = statement.end_us or self.now_us

    def on_world(self, world: World, *_: object) -> None:
        self._world = world
        self.change("phase", CLUSTER, "phase", world.phase)

    def on_store(self, store: Store, *_: object) -> None:
        recorder = Recorder(store.node, lambda: self.now_us)
        recorder.spans = self.timeline.spans
        store.set_recorder(recorder)
        self.timeline.lanes[store.node] = _machine_of(INCARNATION.get()) % CLONE_MACHINE

    def on_start(self, host: SimHost) -> None:
        self.change(("process", host.machine), host.machine, "starting", "starting")

    def on_note(self, host: SimHost, message: str) -> None:
        if message == "is ready":
            self.change(("process", host.machine))
        elif message == "stops":
            self.change(("process", host.machine), host.machine, "starting", "stopping")

    def on_end(self, host: SimHost, how: str) -> None:
        for range_id, machine in self._leaders.items():
            self._campaigns_us.pop((host.machine, range_id), None)
            if machine == host.machine:
                self._leaderless_us.setdefault(range_id, self.now_us)
        self.change(("pause", host.machine))
        self.change(("process", host.machine), host.machine, "down", "stopped" if host.stopping else how)

    def on_role(self, replica: Replica, soft: SoftState, *, led: bool, is_elected: bool) -> None:
        """Track a replica's change of Raft role, and add an election to the timeline when the replica wins one.

        The election is drawn from the loss of the previous leader or, if that leader is only cut off or paused, from
        the winner's first campaign.
        """
        machine = _machine_of(INCARNATION.get())
        range_id = replica.range_id
        now_us = self.now_us
        if is_elected:
            mark = self.mark(machine, "election", f"elected leader of range {range_id}, term {soft.term}")
            began_us = (
                self._leaderless_us.pop(range_id, now_us),
                self._campaigns_us.pop((machine, range_id), now_us),
            )
            mark.start_us = min(began_us)
            mark.range_id = range_id
            self._leaders[range_id] = machine
            return
        if led and replica.leaseholder is None and self._leaders.get(range_id) == machine:
            self._leaderless_us.setdefault(range_id, now_us)
        if soft.role is not Role.FOLLOWER:
            self._campaigns_us.setdefault((machine, range_id), now_us)
        elif soft.leader:
            self._campaigns_us.pop((machine, range_id), None)

    def on_pause(self, incarnation: Incarnation) -> None:
        if incarnation.alive:
            machine = _machine_of(incarnation)
            self.change(("pause", machine), machine, "down", "paused" * incarnation.paused)

    def on_links(self, network: Network, *_: object) -> None:
        machines = [host.machine for host in self._world.hosts] if self._world is not None else []
        for one in machines:
            to = {other for other in machines if network.is_blocked(one, other)}
            back = {other for other in machines if network.is_blocked(other, one)}
            cuts = (("cut off from", to & back), ("cannot send to", to - back), ("cannot hear", back - to))
            text = "; ".join(f"{how} {_listed(sorted(others))}" for how, others in cuts if others)
            self.change(("links", one), one, "network", text)

    def on_clog(self, _: Network, links: list[Link], duration_us: int) -> None:
        for one in sorted({source for source, _ in links}):
            targets = _listed(sorted(target for source, target in links if source == one))
            self.mark(one, "network", f"messages to {targets} are held back", duration_us)

    def on_fault_note(self, scene: Scene, text: str) -> None:
        """Add a fault's trace line to the timeline, unless the hooks for pauses and links already draw that fault."""
        self.change(scene)
        if _DRAWN_FROM_STATE.search(text):
            return
        fault = _FAULT.get()
        named = _MACHINE.search(text)
        duration = _DURATION.search(text)
        is_network = fault in ("slow", "corrupt", "reset")
        kind = "disk" if fault in disks.FAULTS else "clock" if fault in clocks.FAULTS else "other"
        lane = int(named[1]) if named else CLUSTER
        kind = "network" if is_network else kind
        text = _DURATION.sub("", text.removeprefix(f"n{lane} "))
        text = re.sub(r"(\d+) us\b", lambda found: f"{int(found[1]) / 1000:,.1f} ms", text)
        if fault in _LASTING_FAULTS:
            self.change(scene, lane, kind, text)
        else:
            self.mark(lane, kind, text, int(duration[1]) if duration else 0)


def _after(owner: type, name: str, observe: Callable[..., None]) -> Variant:
    """Wrap a method so that `observe` is called after it, with the same positional arguments."""
    method = getattr(owner, name)

    def observed(*arguments: Any, **keywords: Any) -> None:
        method(*arguments, **keywords)
        observe(*arguments)

    return Variant(owner, name, observed)


def _event_variants(observer: _Observer) -> list[Variant]:
    apply = Nemesis._apply
    next_fault = Schedule.next
    on_soft_state = Replica.on_soft_state

    async def applying(kind: str, scene: Scene) -> None:
        _FAULT.set(kind)
        try:
            await apply(kind, scene)
        finally:
            observer.change(scene)

    async def scheduling(schedule: Schedule) -> Fault:
        fault = await next_fault(schedule)
        if schedule._actor != "nemesis":
            observer.mark(CLUSTER, "action", f"operator: {fault.kind.replace('_', ' ')}")
        return fault

    def electing(replica: Replica, soft: SoftState) -> None:
        before = replica.leaseholder
        on_soft_state(replica, soft)
        observer.on_role(
            replica, soft, led=before is not None, is_elected=replica.leaseholder not in (None, before)
        )

    return [
        Variant(Nemesis, "_apply", staticmethod(applying)),
        Variant(Schedule, "next", scheduling),
        Variant(Replica, "on_soft_state", electing),
        *(_after(World, name, observer.on_world) for name in ("__init__", "_enter")),
        *(_after(Incarnation, name, observer.on_pause) for name in ("pause", "resume")),
        *(_after(Network, name, observer.on_links) for name in ("block", "unblock", "heal")),
        _after(Network, "clog", observer.on_clog),
        _after(Store, "__init__", observer.on_store),
        _after(SimHost, "start", observer.on_start),
        _after(SimHost, "note", observer.on_note),
        _after(SimHost, "_end", observer.on_end),
        _after(Scene, "note", observer.on_fault_note),
    ]


def _statement_variants(observer: _Observer) -> list[Variant]:
    """Return monkey patches that record each statement on the timeline.

    A statement is timed as its client sees it, which includes waiting for a node that is paused or dead.
    """
    execute = SimConnection.execute
    remote = SimConnection._remote
    statements = observer.timeline.statements

    async def executing(connection: SimConnection, sql: str, params: tuple[Any, ...] = ()) -> Any:
        _SQL.set((sql, ", ".join(map(repr, params))[:_PARAMETERS_CHARS]))
        try:
            return await execute(connection, sql, params)
        finally:
            _SQL.set(None)

    async def sending(
        connection: SimConnection, work: Callable[[], Awaitable[Any]], hang_up_us: int = 0
    ) -> Any:
        if (sql := _SQL.get()) is None:
            return await remote(connection, work, hang_up_us)
        statement = Statement(len(statements) + 1, connection._host.machine, *sql, observer.now_us)
        statements.append(statement)

        def traced_work() -> Awaitable[Any]:
            TRACED.set(statement.number)
            return work()

        try:
            result = await remote(connection, traced_work, hang_up_us)
        except (TxndbError, ConnectionLostError, asyncio.CancelledError) as error:
            _record_failure(statement, error, observer.now_us, hang_up_us)
            raise
        statement.end_us = observer.now_us
        statement.outcome = "ok"
        statement.error = ""
        return result

    return [Variant(SimConnection, "execute", executing), Variant(SimConnection, "_remote", sending)]


def _wire_variants() -> list[Variant]:
    """Return patches that pass a statement's number from its messages to the task of their connection."""
    receive = PgStream.data_received
    wait = PgStream.wait
    numbers: dict[int, int] = {}

    def receiving(stream: PgStream, data: bytes) -> None:
        numbers[id(stream)] = TRACED.get()
        receive(stream, data)

    async def waiting(stream: PgStream) -> None:
        await wait(stream)
        TRACED.set(numbers.get(id(stream), 0))

    return [Variant(PgStream, "data_received", receiving), Variant(PgStream, "wait", waiting)]


def _record_failure(statement: Statement, error: BaseException, now_us: int, hang_up_us: int) -> None:
    statement.end_us = now_us
    if isinstance(error, TxndbError):
        statement.outcome = "failed"
        statement.error = f"{error.code}: {error.message}"
    elif isinstance(error, asyncio.CancelledError) or 0 < hang_up_us <= now_us - statement.start_us:
        statement.error = "the client hung up"
    else:
        statement.error = str(error)


@contextmanager
def recorded() -> Iterator[Timeline]:
    """Record the timeline of a single simulation that runs inside the `with` block. It is complete after the block."""
    observer = _Observer()
    undo = [
        variant.put()
        for variant in (*_event_variants(observer), *_statement_variants(observer), *_wire_variants())
    ]
    try:
        yield observer.timeline
    finally:
        for variant in undo:
            variant.put()
        observer.finish()
