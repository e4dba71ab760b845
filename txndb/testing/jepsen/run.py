"""Runs one round of a Jepsen test: one workload on a fresh cluster of real processes, under a set of faults.

1. *start*: nodes come up and join, and the workload creates its tables.
2. *safety*: clients work while the nemesis injects faults. No anomaly may be observed.
3. *heal*: the faults end, and within `PROGRESS_S` every client must complete an operation.
4. *rest*: clients stop, and replicas must become identical.
5. *verdict*: all data is read once more, nodes are stopped, and the checker examines the whole history.

The round's directory holds `history.jsonl` (for `txndb check`), `nemesis.jsonl`, `plot.svg`, `report.json` and each
node's log.

A *violation* is a database bug: a finding of the checker, a lost acknowledged write, a live gateway that did not report
a commit's outcome, no progress after healing, replicas that differ, a node that exited without cause, or a traceback in
a node's log. If the cluster cannot be started or the harness breaks, that is reported as a *failure* instead.

Invariant: whatever happens, Ctrl-C included, no process, mount or namespace of the round is left behind.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from txndb.checkers.history import History, Op
from txndb.exceptions import StoreError, TxndbError
from txndb.resources.limits import STATEMENT_TIMEOUT_US
from txndb.sim.options import APPLICATION
from txndb.sim.seeds import derive
from txndb.testing.jepsen import disk, namespaces
from txndb.testing.jepsen.application import JournalConditions, RealApplication
from txndb.testing.jepsen.client import UnknownOutcome, WireClient
from txndb.testing.jepsen.fleet import Fleet, NodeState, Setup, tracebacks
from txndb.testing.jepsen.links import NETNS, Links, ProxyLinks
from txndb.testing.jepsen.nemesis import Journal, Nemesis
from txndb.testing.jepsen.plot import draw
from txndb.testing.jepsen.report import (
    FINAL_PROCESS,
    RoundReport,
    by_f,
    fault_counts,
    longest_gap_ms,
    lost_writes,
)
from txndb.tools.demo import replicas_agree
from txndb.workloads import MAKERS, Workload
from txndb.workloads.api import ConnectionLostError, GaveUpError
from txndb.workloads.verdicts import judge

CLIENT_TIMEOUT_S: Final = STATEMENT_TIMEOUT_US / 1e6 + 15
"""How long a client waits for a response.

It exceeds both the statement timeout and the duration of any fault, so a live gateway always has time to report a
commit's outcome.
"""
PROGRESS_S: Final = 90.0
REST_S: Final = 90.0
"""How long to wait for clients to finish once the workload has ended.

Like `PROGRESS_S`, it exceeds the client's timeout, so that a lost response is reported as such and not as a stuck
client.
"""
AGREE_S: Final = 60.0
THINK_S: Final = 0.1
ERROR_US: Final = 20_000
"""The error bound given to `--clock` in rounds that move clocks."""
_SHARED_CLOCK_ERROR_US: Final = 2_000
"""The clock error bound in rounds without clock faults, where all nodes read the same clock."""
_SETUP_ERRORS: Final = (StoreError, namespaces.ToolError, OSError)


class Round(msgspec.Struct, frozen=True):
    """The parameters of a round. `skipped` maps requested but unavailable nemeses to the reason."""

    workload: str
    nemesis: tuple[str, ...]
    links: str
    nodes: int
    clients: int
    seconds: float
    seed: int
    skipped: dict[str, str] = {}
    secure: bool = False

    @property
    def real_time(self) -> bool:
        """Whether every clock stays within its bound."""
        return "clock-beyond" not in self.nemesis

    def setup(self) -> Setup:
        """Return the nodes' configuration for this round."""
        moved = "clock" in self.nemesis or "clock-beyond" in self.nemesis
        small = (
            derive(self.seed, "disk").randrange(min(2, self.nodes), self.nodes + 1)
            if "disk-full" in self.nemesis
            else 0
        )
        return Setup(
            error_us=ERROR_US if moved else _SHARED_CLOCK_ERROR_US,
            faked_clocks=moved,
            secure=self.secure,
            small_disks=frozenset({small} if small else ()),
            stallable_disks="disk-stall" in self.nemesis,
        )


def make_links(kind: str, pids: Callable[[], dict[int, int]]) -> Links:
    """Create the network between the nodes of a round."""
    return namespaces.NamespaceLinks() if kind == NETNS else ProxyLinks(pids)


def remove_leftovers() -> list[str]:
    """Remove the mounts and namespaces that killed runs left behind, and return their names."""
    return [*disk.remove_leftovers(), *namespaces.remove_leftovers()]


class Runner:
    """Runs one round, and reports its progress to `say`."""

    def __init__(self, plan: Round, directory: Path, say: Callable[[str], None]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.plan = plan
        self.directory = directory
        self.history = History()
        self.violations: list[str] = []
        self.ambiguous: list[UnknownOutcome] = []
        self.counts: Counter[str] = Counter()
        self._say = say
        self._began_s = time.monotonic()
        self._journal = Journal(directory / "nemesis.jsonl", self._began_s)
        self.workload = self._make_workload()
        self._clients: list[WireClient] = []
        self._fault_window_s = (0.0, 0.0)
        self._stopping = False

    def _make_workload(self) -> Workload:
        rng = derive(self.plan.seed, "workload")
        if self.plan.workload == APPLICATION:
            return RealApplication(rng, JournalConditions(self._journal.entries, self._began_s))
        return MAKERS[self.plan.workload](rng)

    async def run(self) -> RoundReport:
        """Run the round and return its report. The directory's files are written in any case."""
        failure = ""
        try:
            with Fleet(
                self.directory, partial(make_links, self.plan.links), self.plan.setup(), self._journal.note
            ) as fleet:
                failure = await self._run_phases(fleet)
                fleet.detect_exits()
                self.ambiguous = self._ambiguous_outcomes(fleet)
                self.violations += fleet.problems
                self.violations += tracebacks(fleet.log_paths())
            if not failure:
                self._judge()
        except _SETUP_ERRORS as error:
            failure = f"{type(error).__name__}: {error}"
        finally:
            self._journal.close()
            self._write_files()
        report = self._report(failure)
        (self.directory / "report.json").write_bytes(
            msgspec.json.format(msgspec.json.encode(report), indent=2)
        )
        return report

    # --- phases

    async def _run_phases(self, fleet: Fleet) -> str:
        """Start the cluster, run the workload under faults, heal, and compare the replicas.

        Return an error message if the workload's setup or the fault injector failed, or else "". Database bugs are
        added to `violations` instead.
        """
        await asyncio.to_thread(fleet.start, self.plan.nodes)
        self._say(f"{self.plan.nodes} nodes serve ({fleet.links.kind}); setting up")
        client = self._client(fleet, -1)
        try:
            await self.workload.set_up(client)
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            return f"the workload could not be set up: {error}"
        finally:
            client.close()
        self._clients = [self._client(fleet, number) for number in range(self.plan.clients)]
        tasks = [asyncio.create_task(self._work(client)) for client in self._clients]
        try:
            failure = await self._inject_faults(fleet)
            if not failure:
                await self._recover(fleet)
            self._stopping = True
            await self._stop(tasks)
        finally:
            for client, task in zip(self._clients, tasks, strict=True):
                client.close()
                task.cancel()
        if not failure and not self.violations:
            await self._verify_replicas(fleet)
        return failure

    async def _inject_faults(self, fleet: Fleet) -> str:
        nemesis = Nemesis(fleet, self.plan.nemesis, self.plan.seed, self._journal)
        self._say(f"{self.plan.seconds:g} s of {', '.join(self.plan.nemesis) or 'calm'}")
        from_s = self._journal.now_s()
        nemesis.start()
        try:
            await asyncio.sleep(self.plan.seconds)
        finally:
            await asyncio.shield(asyncio.to_thread(nemesis.stop))
        self._fault_window_s = (from_s, self._journal.now_s())
        return (
            "" if nemesis.failure is None else f"nemesis: {type(nemesis.failure).__name__}: {nemesis.failure}"
        )

    async def _recover(self, fleet: Fleet) -> None:
        """Heal, and require that every node serves and every client makes progress."""
        await asyncio.to_thread(fleet.heal)
        self._journal.note("healed")
        limit_s = time.monotonic() + PROGRESS_S
        while not await asyncio.to_thread(fleet.restart_down_nodes):
            if time.monotonic() > limit_s:
                down = fleet.numbers(NodeState.DOWN, NodeState.STARTING)
                self.violations.append(f"nodes {down} did not come up within {PROGRESS_S:g} s after healing")
                return
            await asyncio.sleep(0.5)
        before = [client.operations_ok for client in self._clients]
        limit_s = time.monotonic() + PROGRESS_S
        while stuck := [n for n, c in enumerate(self._clients) if c.operations_ok <= before[n]]:
            if time.monotonic() > limit_s:
                self.violations.append(
                    f"clients {stuck} made no progress within {PROGRESS_S:g} s after healing"
                )
                return
            await asyncio.sleep(0.1)
        self._journal.note("every client has made progress")

    async def _stop(self, tasks: Sequence[asyncio.Task[None]]) -> None:
        _, waiting = await asyncio.wait(tasks, timeout=REST_S)
        if waiting and not self.violations:
            self.violations.append(
                f"{len(waiting)} clients are still waiting {REST_S:g} s after the workload ended"
            )
        for task in tasks:
            if task.done():
                task.result()

    async def _verify_replicas(self, fleet: Fleet) -> None:
        """Read everything once more, and compare replicas."""
        fleet.detect_exits()
        client = self._client(fleet, FINAL_PROCESS)
        before = len(self.history.ops)
        await self.workload.read_all(client)
        client.close()
        bad = [op for op in self.history.ops[before:] if op.type in ("fail", "info")]
        if bad:
            self.violations.append(f"the last read failed on a healed cluster: {bad[0].error}")
        if not await replicas_agree(fleet.running(), AGREE_S, complete=False):
            self.violations.append(f"replicas differ, or did not settle within {AGREE_S:g} s")

    def _judge(self) -> None:
        self._say(f"checking {len(self.history.ops)} lines of history")
        self.violations += judge(self.workload, self.history, real_time=self.plan.real_time)
        lost = lost_writes(self.workload.model, self.history.ops)
        if lost:
            self.violations.append(f"{lost} acknowledged writes are lost")
        for one in self.ambiguous:
            self.violations.append(
                f"{one.index}: node {one.node} stayed alive but did not report the outcome: {one.error}"
            )

    # --- clients

    def _client(self, fleet: Fleet, number: int) -> WireClient:
        return WireClient(
            number,
            fleet,
            derive(self.plan.seed, "client", number),
            self.history,
            self._count,
            clients=self.plan.clients,
            timeout_s=CLIENT_TIMEOUT_S,
            began_s=self._began_s,
            locking=not self.plan.real_time,
            tls=fleet.keyring.parameters if fleet.keyring else None,
        )

    async def _work(self, client: WireClient) -> None:
        try:
            while not self._stopping:
                before = client.operations_ok
                await self.workload.operate(client)
                pause_s = client.rng.random() * 2 * THINK_S
                await asyncio.sleep(pause_s if client.operations_ok > before else pause_s + 0.1)
        finally:
            client.close()

    def _count(self, what: str) -> None:
        self.counts[what] += 1

    def _ambiguous_outcomes(self, fleet: Fleet) -> list[UnknownOutcome]:
        """Return the unknown outcomes that are the database's fault, because the gateway was alive throughout."""
        began_s = self._began_s
        return [
            outcome
            for client in self._clients
            for outcome in client.unknown_outcomes
            if fleet.undisturbed(outcome.node, began_s + outcome.from_s, began_s + outcome.to_s)
        ]

    # --- output

    def _write_files(self) -> None:
        lines = b"".join(line_of(op) + b"\n" for op in self.history.ops)
        (self.directory / "history.jsonl").write_bytes(lines)
        title = f"{self.plan.workload} under {', '.join(self.plan.nemesis) or 'calm'}"
        picture = draw(title, self.history.ops, self._journal.entries)
        (self.directory / "plot.svg").write_text(picture, "utf-8")

    def _report(self, failure: str) -> RoundReport:
        plan = self.plan
        ops = self.history.ops
        return RoundReport(
            ok=not failure and not self.violations,
            workload=plan.workload,
            model=self.workload.model,
            nemesis=plan.nemesis,
            links=plan.links,
            nodes=plan.nodes,
            clients=plan.clients,
            seconds=plan.seconds,
            real_time=plan.real_time,
            operations=by_f(ops),
            faults=fault_counts(self._journal.entries),
            violations=self.violations,
            lost_writes=lost_writes(self.workload.model, ops),
            ambiguous=self.ambiguous,
            longest_gap_ms=longest_gap_ms(ops, *self._fault_window_s),
            skipped=plan.skipped,
            counts=dict(sorted(self.counts.items())),
            failure=failure,
        )


def line_of(op: Op) -> bytes:
    """An operation as a line of `history.jsonl`; `time` in nanoseconds, as Jepsen has it."""
    line: dict[str, Any] = {"index": op.index, "process": op.process, "type": op.type, "f": op.f}
    line["value"] = op.value
    if op.key is not None:
        line["key"] = op.key
    line["time"] = op.time_us * 1000
    if op.error is not None:
        line["error"] = op.error
    return msgspec.json.encode(line)
