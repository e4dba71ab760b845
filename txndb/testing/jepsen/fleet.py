"""The node processes of one run, and the faults that are applied to them.

A node is *up*, *starting*, *paused*, *down* (a fault ended it, and it will be restarted) or *gone* (stopped
permanently). The fleet records when each node was disturbed, to decide whether a client's gateway was alive throughout.

A node may exit by itself while it starts (it found no quorum), with a full disk, or because its clock exceeds its error
bound. It is then restarted. A node that exits without such a cause is a violation.

Invariants
1. `close` ends every process, mount and network of the run, whatever happened before.
2. Methods block. One thread at a time may call those that start or disturb a process; any thread may call the others.
3. A disturbance is recorded before the process is touched, and its end after the process works again.
"""

from __future__ import annotations

import enum
import errno
import itertools
import os
import re
import signal
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import msgspec

from txndb.exceptions import DiskFullError, StoreError, UnavailableError
from txndb.testing import stallable
from txndb.testing.cluster import faked_clock, write_offset
from txndb.testing.jepsen.disk import SmallDisk
from txndb.testing.jepsen.links import Links
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, LocalNode

_TRACE: Final = "Traceback "
_STAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT")
_RAISED: Final = re.compile(r"[A-Za-z_][\w.]*(:|$)")
_DELIBERATE_EXITS: Final = (StoreError, DiskFullError, UnavailableError)
READY_TIMEOUT_S: Final = 45.0


class NodeState(enum.Enum):
    """The state of a node; the module's docstring explains the values."""

    UP = "up"
    STARTING = "starting"
    PAUSED = "paused"
    DOWN = "down"
    GONE = "gone"


@dataclass
class FleetNode:
    """One node process of a Jepsen run, and its state.

    `disturbances` lists the periods in which it was down or paused, as (from, to) in monotonic seconds. `to` is 0 for
    an ongoing period.
    """

    number: int
    process: LocalNode
    advertised: str
    state: NodeState = NodeState.DOWN
    disk: SmallDisk | None = None
    clock: Path | None = None
    excuse: str = ""
    """The reason why the node may exit by itself at the moment, or ""."""
    had_full_disk: bool = False
    """Whether the disk was filled while the current process ran. A write that failed then may end the process after the
    space was freed, because RocksDB reports a failure in the background only at a later write."""
    disturbances: list[tuple[float, float]] = field(default_factory=list)


class Setup(msgspec.Struct, frozen=True):
    """The nodes' configuration. `error_us` is the bound given to `--clock`, `faked_clocks` enables libfaketime, and
    `small_disks` lists the nodes with a small disk. With `stallable_disks`, any node's disk can be stalled."""

    error_us: int = 2_000
    faked_clocks: bool = False
    small_disks: frozenset[int] = frozenset()
    secure: bool = False
    stallable_disks: bool = False


class Fleet:
    """The node processes of a run. `make_links` is called with a function that maps nodes to their process ids."""

    def __init__(
        self,
        directory: Path,
        make_links: Callable[[Callable[[], dict[int, int]]], Links],
        setup: Setup,
        note: Callable[[str], None],
    ) -> None:
        self.directory = directory
        self.setup = setup
        self.keyring = Keyring(directory / "certs") if setup.secure else None
        self.problems: list[str] = []
        self._cluster = LocalCluster(directory, 0, keyring=self.keyring)
        self.links = make_links(self._cluster.pids)
        self._members: dict[int, FleetNode] = {}
        self._note = note

    # --- node lifecycle

    def start(self, nodes: int) -> None:
        """Bootstrap the cluster with node 1, then let the others join. Raise `StoreError` if one does not start."""
        for number in range(1, nodes + 1):
            self._make(number)
        self._cluster.start(READY_TIMEOUT_S)
        for member in self._members.values():
            member.state = NodeState.UP

    def add(self) -> int:
        """Add a node and return its number. If it fails to start under faults, `restart_down_nodes` tries again."""
        number = max(self._members) + 1
        self._make(number)
        self.restart([number])
        return number

    def restart(self, numbers: Sequence[int]) -> bool:
        """Start those of the given nodes that are down, and return whether all the given nodes are then serving.

        They are started together, because one alone may find no quorum. A node that fails to start is logged and stays
        down, which is not a violation.
        """
        down = [self._members[n] for n in numbers if self._members[n].state is NodeState.DOWN]
        for member in down:
            member.state = NodeState.STARTING
            member.had_full_disk = False
            self._cluster.spawn(member.process)
        for member in down:
            try:
                member.process.wait_ready(READY_TIMEOUT_S)
                self._end_disturbance(member, NodeState.UP)
            except StoreError as error:
                self._note(f"node {member.number} did not come up: {error}")
                member.process.kill()
                member.state = NodeState.DOWN
        return all(self._members[n].state is NodeState.UP for n in numbers)

    def kill(self, number: int) -> None:
        """Kill a node with SIGKILL."""
        member = self._members[number]
        self._disturb(member, NodeState.DOWN)
        member.process.kill()

    def stop(self, number: int, *, forever: bool = False) -> int:
        """Stop a node with SIGTERM and return its exit code. With `forever` it is never restarted."""
        member = self._members[number]
        self._disturb(member, NodeState.GONE if forever else NodeState.DOWN)
        return member.process.stop()

    def pause(self, number: int) -> None:
        """Pause a node with SIGSTOP."""
        member = self._members[number]
        self._disturb(member, NodeState.PAUSED)
        member.process.send_signal(signal.SIGSTOP)

    def resume(self, number: int) -> None:
        """Resume a node with SIGCONT."""
        member = self._members[number]
        if member.state is NodeState.PAUSED:
            member.process.send_signal(signal.SIGCONT)
            self._end_disturbance(member, NodeState.UP)

    def skew(self, number: int, offset_us: int) -> None:
        """Offset a node's wall clock. This needs a setup with `faked_clocks`."""
        clock = self._members[number].clock
        if clock is None:
            raise ValueError(
                f"cannot skew the clock of node {number}: the cluster was not set up with faked_clocks"
            )
        write_offset(clock, offset_us)

    def fill_disk(self, number: int) -> None:
        """Fill a node's small disk, and mark the node as allowed to exit by itself until `excuse` clears that."""
        member = self._members[number]
        assert member.disk is not None
        member.excuse = "disk full"
        member.had_full_disk = True
        member.disk.fill()

    def release_disk(self, number: int) -> None:
        """Free the space on a node's disk. A node that exited stays down until `restart_down_nodes`."""
        disk = self._members[number].disk
        assert disk is not None
        disk.release()

    def stall_disk(self, number: int) -> None:
        """Make a node's writes and syncs hang. This needs a setup with `stallable_disks`."""
        if not self.setup.stallable_disks:
            raise ValueError(
                f"cannot stall the disk of node {number}: the cluster was not set up with stallable_disks"
            )
        self._stall_marker(number).touch()

    def resume_disk(self, number: int) -> None:
        """End the stall of a node's disk."""
        self._stall_marker(number).unlink(missing_ok=True)

    def _stall_marker(self, number: int) -> Path:
        return self.directory / f"stall{number}"

    def excuse(self, number: int, why: str) -> None:
        """Record why a node is expected to exit, so that its exit is not reported as a failure. An empty reason
        clears this.
        """
        self._members[number].excuse = why

    def restart_down_nodes(self) -> bool:
        """Start every node that is down or has exited. Return whether all nodes serve, apart from paused and removed
        ones.
        """
        self.detect_exits()
        return self.restart([n for n in self.numbers() if self.state(n) is not NodeState.PAUSED])

    def detect_exits(self) -> None:
        """Mark nodes that exited by themselves as down, and record a problem if that was not allowed."""
        for member in self._members.values():
            if member.state is NodeState.UP and not member.process.is_running:
                process = member.process.process
                code = process.returncode if process is not None else None
                member.process.kill()  # it has exited; this only closes its pipes
                self._disturb(member, NodeState.DOWN)
                last_line = member.process.last_log_line()
                text = f"node {member.number} exited by itself ({code}): {last_line[:300]}"
                self._note(text)
                lacked_space = member.had_full_disk and os.strerror(errno.ENOSPC) in last_line
                if not member.excuse and not lacked_space:
                    self.problems.append(text)

    def heal(self) -> None:
        """Undo every fault except a permanent stop. `restart_down_nodes` starts the nodes that are down."""
        self.links.heal()
        for member in self._members.values():
            if member.clock is not None:
                write_offset(member.clock, 0)
            if member.disk is not None:
                member.disk.release()
            self.resume_disk(member.number)
            self.resume(member.number)

    def close(self) -> None:
        """End everything that was started; nothing can be started afterwards."""
        self._cluster.kill()
        for member in self._members.values():
            if member.disk is not None:
                member.disk.close()
        self.links.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    # --- inspection

    def numbers(self, *states: NodeState) -> list[int]:
        """Return the numbers of the nodes in these states, by default all that are not permanently stopped."""
        wanted = states or tuple(state for state in NodeState if state is not NodeState.GONE)
        return [member.number for member in self._members.values() if member.state in wanted]

    def state(self, number: int) -> NodeState:
        return self._members[number].state

    def running(self) -> list[LocalNode]:
        """Return the node processes that are up."""
        return [member.process for member in self._members.values() if member.state is NodeState.UP]

    def leaders(self) -> list[int]:
        """Return the nodes that report holding leases, the one with the most first."""
        counts: dict[int, int] = {}
        for member in self._members.values():
            if member.state is NodeState.UP:
                counts[member.number] = self._leases(member)
        return sorted((n for n, count in counts.items() if count), key=lambda n: (-counts[n], n))

    def log_paths(self) -> list[tuple[int, Path]]:
        """Return each node's number and the path of its log."""
        return [(member.number, member.process.log_path) for member in self._members.values()]

    def gateways(self) -> list[tuple[int, str, int]]:
        """Return (number, host, port) of every node that has been ready and is not permanently stopped."""
        found = []
        for member in self._members.values():
            if member.state is not NodeState.GONE and member.process.ready is not None:
                host, _, port = member.process.ready.sql.rpartition(":")
                found.append((member.number, host, int(port)))
        return found

    def undisturbed(self, node: int, from_s: float, to_s: float) -> bool:
        """Return whether one process of the node ran without interruption from `from_s` to `to_s` (monotonic).

        Call `detect_exits` first. Network faults do not count, because clients can always reach every node.
        """
        disturbances = self._members[node].disturbances
        return all((ended and ended < from_s) or began > to_s for began, ended in disturbances)

    # --- internals

    def _make(self, number: int) -> None:
        home = self.directory / f"node{number}"
        place = self.links.place(number)
        own = [option for option in place.options if not (self.keyring and option == "--insecure")]
        own += ["--clock", f"fixed:{self.setup.error_us}", "--drain-seconds", "5"]
        clock = home / "clock" if self.setup.faked_clocks else None
        environment = faked_clock(clock) if clock is not None else None
        disk = SmallDisk(home / "data") if number in self.setup.small_disks else None
        stalling = stallable.command_prefix(self._stall_marker(number)) if self.setup.stallable_disks else []
        process = self._cluster.define_node(
            own,
            rpc=place.rpc,
            sql=place.sql,
            http=place.http,
            environment=environment,
            prefix=[*place.prefix, *stalling],
            advertise=place.advertise,
        )
        made = FleetNode(number, process, place.advertise, disk=disk, clock=clock)
        # Replace the dictionary, because another thread may be iterating over it.
        self._members = {**self._members, number: made}

    def _disturb(self, member: FleetNode, state: NodeState) -> None:
        """Put a node into `state`, and record the start of a period in which it is down or paused.

        If the process has already exited at an unknown time, the period starts at the end of the previous one.
        """
        member.state = state
        ends = [to_s for _, to_s in member.disturbances]
        if all(ends):
            from_s = time.monotonic() if member.process.is_running else max(ends, default=0.0)
            member.disturbances.append((from_s, 0.0))

    def _end_disturbance(self, member: FleetNode, state: NodeState) -> None:
        member.state = state
        if member.disturbances and not member.disturbances[-1][1]:
            member.disturbances[-1] = (member.disturbances[-1][0], time.monotonic())

    def _leases(self, member: FleetNode) -> int:
        try:
            status = member.process.status()
        except OSError:  # A node that does not answer counts as holding no leases.
            return 0
        return sum(1 for one in status["ranges"] if one["leads"])


def tracebacks(paths: Sequence[tuple[int, Path]]) -> list[str]:
    """Return the first unhandled exception in each node's log, which indicates a bug.

    Errors with which a node exits deliberately (a full disk, no quorum at its start) are skipped; `Fleet.detect_exits`
    checks whether such an exit was allowed.
    """
    found = []
    for number, path in paths:
        lines = path.read_text("utf-8", "replace").splitlines() if path.exists() else []
        faults = (
            fault for at, line in enumerate(lines) if line.startswith(_TRACE) and (fault := _fault(lines, at))
        )
        first = next(faults, "")
        if first:
            found.append(f"node {number} logged a traceback: {first}")
    return found


def _fault(lines: list[str], at: int) -> str:
    """Summarize the traceback that starts at `lines[at]`, as the log line before it and its exception.

    Return "" if the exception is one with which a node exits deliberately.
    """
    block = list(itertools.takewhile(lambda line: not _STAMP.match(line), lines[at:]))
    raised = [line for line in block if _RAISED.match(line) and not line.startswith(_TRACE)]
    last = raised[-1] if raised else block[-1]
    if any(last.startswith(f"{kind.__module__}.{kind.__qualname__}") for kind in _DELIBERATE_EXITS):
        return ""
    return f"{lines[at - 1][:200] if at else ''} … {last[:300]}"
