"""Injects random faults into a real cluster, and records when each begins and ends.

Two threads, called lanes, each run one fault after another. One disturbs processes (kill, pause, term, disk-full,
disk-stall, membership), and the other the network and clocks (partition, delay, loss, clock). So faults of the two
lanes overlap, and no two threads touch the same process. There are pauses between faults, because many bugs show during
recovery.

Invariants:
1. Every fault that began is ended by its lane, or by `Fleet.heal`.
2. At most one node per run is stopped permanently, and only if at least four nodes are up.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Final, TextIO

import msgspec

from txndb.testing.jepsen.fleet import Fleet, NodeState
from txndb.testing.jepsen.links import halves
from txndb.tools.proxy import Link

HOLD_S: Final = (0.5, 6.0)
STALL_S: Final = (1.0, 10.0)
PAUSE_S: Final = (0.2, 2.5)
_DELAYS_S: Final = (0.02, 0.1, 0.3)
_LOSSES: Final = (2, 10, 30)
_PARTITIONS: Final = {"halves": 2, "isolate": 2, "leader": 2, "one way": 2, "ring": 4, "bridge": 3}
"""The fewest nodes with which each kind of partition cuts a link. A ring of three, for example, cuts none."""
_WITHIN: Final = 0.9
"""The largest clock offset as a fraction of the error bound, in rounds where the bound must hold."""


class JournalEntry(msgspec.Struct):
    """A fault, or a note if `kind` is "note". Times are seconds since the run began; `to_s` is 0 until a fault ends."""

    from_s: float
    to_s: float
    kind: str
    what: str
    ended: tuple[int, ...] = ()
    """The nodes whose processes the fault may end."""
    silent: tuple[int, ...] = ()
    """The nodes that it may keep from answering the others in time."""


class Journal:
    """The nemesis's event log, in memory and as JSON lines in a file. Any thread may write."""

    def __init__(self, path: Path, began_s: float) -> None:
        """`began_s` is the monotonic time from which event times count."""
        self.entries: list[JournalEntry] = []
        self._began_s = began_s
        self._lock = threading.Lock()
        self._file: TextIO = open(path, "w", encoding="utf-8")  # noqa: SIM115 - closed by `close`

    def now_s(self) -> float:
        """Seconds since the run began."""
        return round(time.monotonic() - self._began_s, 3)

    def note(self, text: str) -> None:
        """Record an event that is not a fault."""
        now = self.now_s()
        self._keep(JournalEntry(now, now, "note", text))
        self._write("note", "note", text)

    def begin(self, kind: str, what: str) -> JournalEntry:
        """Record the start of a fault."""
        entry = JournalEntry(self.now_s(), 0.0, kind, what)
        self._keep(entry)
        self._write("begin", kind, what)
        return entry

    def end(self, entry: JournalEntry) -> None:
        """Record the end of a fault."""
        entry.to_s = self.now_s()
        self._write("end", entry.kind, entry.what)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def _keep(self, entry: JournalEntry) -> None:
        with self._lock:
            self.entries.append(entry)

    def _write(self, event: str, kind: str, what: str) -> None:
        line = msgspec.json.encode({"time_s": self.now_s(), "event": event, "kind": kind, "what": what})
        with self._lock:
            self._file.write(line.decode() + "\n")
            self._file.flush()


class FaultContext:
    """The state and helpers with which one fault-injecting thread picks target nodes, waits and records its faults."""

    def __init__(self, fleet: Fleet, rng: Random, stop: threading.Event, journal: Journal) -> None:
        self.fleet = fleet
        self.rng = rng
        self.journal = journal
        self.ended_for_good = False
        self.added = False
        self._stop = stop

    def hold(self) -> None:
        """Wait for the random duration of a fault."""
        self.wait(self.rng.uniform(*HOLD_S))

    def wait(self, seconds: float) -> None:
        """Wait for `seconds`, or until the run stops."""
        self._stop.wait(seconds)

    @property
    def is_over(self) -> bool:
        return self._stop.is_set()

    def victims(self, count: int) -> list[int]:
        """Choose serving nodes at random. Half of the time, the node with the most leases comes first."""
        serving = self.fleet.numbers(NodeState.UP)
        chosen = self.rng.sample(serving, min(count, len(serving)))
        if chosen and self.rng.random() < 0.5:
            leaders = [n for n in self.fleet.leaders() if n in serving]
            if leaders:
                chosen = [leaders[0], *[n for n in chosen if n != leaders[0]]][: len(chosen)]
        return chosen

    def victim_count(self) -> int:
        """Choose how many nodes a fault hits: mostly one, sometimes two, rarely all."""
        draw = self.rng.random()
        node_count = len(self.fleet.numbers())
        return 1 if draw < 0.65 or node_count < 3 else 2 if draw < 0.92 else node_count

    @contextmanager
    def fault(
        self, kind: str, what: str, *, ended: Iterable[int] = (), silent: Iterable[int] = ()
    ) -> Iterator[None]:
        """Record a fault that lasts for the duration of the block."""
        entry = self.journal.begin(kind, what)
        entry.ended = tuple(ended)
        entry.silent = tuple(silent)
        try:
            yield
        finally:
            self.journal.end(entry)


# --- processes


def kill(context: FaultContext) -> None:
    """SIGKILL some nodes, and start them again."""
    victims = context.victims(context.victim_count())
    with context.fault("kill", f"nodes {victims}", ended=victims):
        for node in victims:
            context.fleet.kill(node)
        context.hold()
        context.fleet.restart(victims)


def term(context: FaultContext) -> None:
    """Stop a node with SIGTERM, so that it drains and transfers its leases, and start it again."""
    for node in context.victims(1):
        with context.fault("term", f"node {node}", ended=[node]):
            code = context.fleet.stop(node)
            if code:
                context.fleet.problems.append(f"node {node} exited with status {code} on SIGTERM")
            context.wait(context.rng.uniform(0, 2))
            context.fleet.restart([node])


def pause(context: FaultContext) -> None:
    """Pause some nodes with SIGSTOP for a while, so that they resume with stale state."""
    victims = context.victims(context.victim_count())
    with context.fault("pause", f"nodes {victims}", silent=victims):
        try:
            for node in victims:
                context.fleet.pause(node)
            context.hold()
        finally:
            for node in victims:
                context.fleet.resume(node)


def disk_full(context: FaultContext) -> None:
    """Fill a node's disk for a while."""
    small = sorted(context.fleet.setup.small_disks & set(context.fleet.numbers(NodeState.UP)))
    if not small:
        return
    node = context.rng.choice(small)
    with context.fault("disk-full", f"node {node}", ended=[node]):
        context.fleet.fill_disk(node)
        context.hold()
        context.fleet.release_disk(node)
        context.fleet.detect_exits()
        context.fleet.restart([node])
    if context.fleet.state(node) is NodeState.UP:
        context.fleet.excuse(node, "")


def disk_stall(context: FaultContext) -> None:
    """Stall the disks of some nodes for a while. Sometimes kill those nodes before their writes have finished."""
    victims = context.victims(context.victim_count())
    ends_with_kill = context.rng.random() < 0.25
    with context.fault(
        "disk-stall",
        f"nodes {victims}{', then killed' * ends_with_kill}",
        ended=victims if ends_with_kill else (),
        silent=victims,
    ):
        try:
            for node in victims:
                context.fleet.stall_disk(node)
            context.wait(context.rng.uniform(*STALL_S))
            for node in victims if ends_with_kill else ():
                context.fleet.kill(node)
        finally:
            for node in victims:
                context.fleet.resume_disk(node)
        context.fleet.restart(victims)


def membership(context: FaultContext) -> None:
    """Change the cluster's membership: the first call adds a node, and one later call stops a node permanently."""
    if not context.added:
        context.added = True
        with context.fault("membership", "a node joins"):
            number = context.fleet.add()
        context.journal.note(f"node {number} has joined: {context.fleet.state(number).value}")
    elif not context.ended_for_good and len(context.fleet.numbers(NodeState.UP)) >= 4:
        context.ended_for_good = True
        small = context.fleet.setup.small_disks
        node = next((n for n in context.victims(9) if n not in small), 0)
        if node:
            with context.fault("membership", f"node {node} is stopped for good", ended=[node]):
                context.fleet.stop(node, forever=True)
                context.hold()


# --- network and clocks


def partition(context: FaultContext) -> None:
    """Cut links for a while: into halves, around one node or the busiest leader, in one direction only, into a ring, or
    into two halves with a bridge."""
    nodes = context.fleet.numbers()
    if len(nodes) < 2:
        return
    name, links = draw_partition(context.rng, nodes, context.fleet.leaders)
    with context.fault("partition", name, silent=cut_off(nodes, links)):
        context.fleet.links.block(links)
        try:
            context.hold()
        finally:
            context.fleet.links.unblock(links)


def cut_off(nodes: Sequence[int], links: Sequence[Link]) -> list[int]:
    """Return the nodes that cut links part from the majority, or if there are none, those that need a relay."""
    minority = [
        node
        for node in nodes
        if 2 * sum((node, other) in links or (other, node) in links for other in nodes) >= len(nodes)
    ]
    return minority or _ends_of(links)


def _ends_of(links: Sequence[Link]) -> list[int]:
    return sorted({node for link in links for node in link})


def draw_partition(
    rng: Random, nodes: Sequence[int], leaders: Callable[[], list[int]]
) -> tuple[str, list[Link]]:
    """Choose a partition of two or more nodes. Return its name and the links that it cuts (at least one)."""
    shuffled = rng.sample(list(nodes), len(nodes))
    kind = rng.choice([kind for kind, nodes_min in _PARTITIONS.items() if len(nodes) >= nodes_min])
    if kind == "halves":
        middle = len(shuffled) // 2
        return f"{sorted(shuffled[:middle])} from the others", halves(shuffled[:middle], shuffled[middle:])
    if kind == "ring":
        size = len(shuffled)
        ring = {(shuffled[i], shuffled[(i + step) % size]) for i in range(size) for step in (-1, 1)}
        links = [(a, b) for a in shuffled for b in shuffled if a != b and (a, b) not in ring]
        return f"ring {shuffled}", links
    if kind == "bridge":
        bridge, *rest = shuffled
        middle = len(rest) // 2
        return f"bridge {bridge}, halves {rest[:middle]} and {rest[middle:]}", halves(
            rest[:middle], rest[middle:]
        )
    alone = shuffled[0]
    if kind == "leader":
        alone = next((node for node in leaders() if node in shuffled), alone)
    others = [node for node in shuffled if node != alone]
    if kind == "one way":
        inwards = rng.random() < 0.5
        links = [(other, alone) if inwards else (alone, other) for other in others]
        return f"node {alone} cannot {'receive' if inwards else 'send'}", links
    return f"node {alone} alone{' (leader)' if kind == 'leader' else ''}", halves([alone], others)


def delay(context: FaultContext) -> None:
    """Delay the traffic between nodes for a while."""
    links = _some_links(context)
    if not links:
        return
    seconds = context.rng.choice(_DELAYS_S)
    with context.fault("delay", f"{seconds * 1000:g} ms on {len(links)} links", silent=_ends_of(links)):
        context.fleet.links.delay(links, seconds)
        try:
            context.hold()
        finally:
            context.fleet.links.delay(links, 0)


def loss(context: FaultContext) -> None:
    """Drop packets between nodes for a while."""
    links = _some_links(context)
    if not links:
        return
    percent = context.rng.choice(_LOSSES)
    with context.fault("loss", f"{percent} % on {len(links)} links", silent=_ends_of(links)):
        context.fleet.links.lose(links, percent)
        try:
            context.hold()
        finally:
            context.fleet.links.lose(links, 0)


def _some_links(context: FaultContext) -> list[Link]:
    """Choose all links or those of one node. A single-node cluster has none."""
    nodes = context.fleet.numbers()
    if context.rng.random() < 0.4:
        return [(a, b) for a in nodes for b in nodes if a != b]
    one = context.rng.choice(nodes)
    return halves([one], [node for node in nodes if node != one])


def clock(context: FaultContext) -> None:
    """Step some clocks, within the error bound that the nodes were given."""
    bound = int(context.fleet.setup.error_us * _WITHIN)
    nodes = context.fleet.numbers()
    chosen = context.rng.sample(nodes, context.rng.randrange(1, len(nodes) + 1))
    offsets = {node: context.rng.randrange(-bound, bound + 1) for node in chosen}
    with context.fault(
        "clock", ", ".join(f"node {n} {us / 1000:+.1f} ms" for n, us in sorted(offsets.items()))
    ):
        for node, offset_us in offsets.items():
            context.fleet.skew(node, offset_us)
        context.hold()
        for node in offsets:
            context.fleet.skew(node, 0)


def clock_beyond(context: FaultContext) -> None:
    """Move one clock beyond the error bound. The node may exit, but no data may be lost."""
    bound = context.fleet.setup.error_us
    node = context.rng.choice(context.fleet.numbers())
    offset_us = context.rng.choice((-1, 1)) * bound * context.rng.choice((2, 10, 100, 1000))
    context.fleet.excuse(node, "clock")
    with context.fault("clock-beyond", f"node {node} {offset_us / 1000:+.0f} ms"):
        context.fleet.skew(node, offset_us)
        context.hold()
        context.fleet.skew(node, 0)


Fault = Callable[[FaultContext], None]
PROCESS_FAULTS: Final[dict[str, Fault]] = {
    "kill": kill,
    "pause": pause,
    "term": term,
    "disk-full": disk_full,
    "disk-stall": disk_stall,
    "membership": membership,
}
OUTER_FAULTS: Final[dict[str, Fault]] = {
    "partition": partition,
    "delay": delay,
    "loss": loss,
    "clock": clock,
    "clock-beyond": clock_beyond,
}
NEMESES: Final = (*PROCESS_FAULTS, *OUTER_FAULTS)


class Nemesis:
    """Injects faults from `start` to `stop`, with one thread for process faults and one for network and
    clock faults.
    """

    def __init__(self, fleet: Fleet, kinds: Sequence[str], seed: int, journal: Journal) -> None:
        self.failure: BaseException | None = None
        """The exception that ended a fault-injecting thread early. It is a failure of the harness, not of
        the database.
        """
        self._stop = threading.Event()
        self._threads = []
        for lane, faults in (("processes", PROCESS_FAULTS), ("surroundings", OUTER_FAULTS)):
            chosen = [faults[kind] for kind in faults if kind in kinds]
            context = FaultContext(fleet, Random(f"{seed} {lane}"), self._stop, journal)
            is_first = faults is PROCESS_FAULTS
            if chosen or is_first:
                thread = threading.Thread(
                    target=self._lane, args=(context, chosen, is_first), name=f"nemesis-{lane}"
                )
                self._threads.append(thread)

    def start(self) -> None:
        """Start injecting faults."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop injecting faults, and wait until the last one has ended."""
        self._stop.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join()

    def _lane(self, context: FaultContext, faults: list[Fault], restarts: bool) -> None:
        """Run faults in sequence, each kind once before any repeats. With `restarts`, also restart exited nodes."""
        bag: list[Fault] = []
        try:
            while not context.is_over:
                context.wait(context.rng.uniform(*PAUSE_S))
                if context.is_over:
                    return
                if restarts:
                    context.fleet.restart_down_nodes()
                if not bag:
                    bag = context.rng.sample(faults, len(faults))
                if bag:
                    bag.pop()(context)
        except Exception as error:  # noqa: BLE001 - a thread's failure is raised by the run that started it
            self.failure = error
