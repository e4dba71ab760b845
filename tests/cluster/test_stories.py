"""Runs scripted fault scenarios on three simulated nodes, and compares their output with the expected output.

Most scripts are minimal reproductions of bugs that the simulator found. They run deterministically in virtual time.
Each command is a fault or a client action:

    connect a n2                open a session named a on node 2
    sql a SELECT …              run a statement in session a, and print its rows or command tag
    look a 1 SELECT …           run a statement through a portal, and fetch one row
    stream a SELECT …           print the first rows of a large result; `rest a` prints the others and how it ends
    begin a SELECT …            start a statement; `end a` waits for its result
    restart n2                  kill -9, and start again
    heard a                     print the session's new notifications
    at n1 SELECT …              run a statement in a new session on node 1
    isolate n2, rejoin n2       cut or restore all of the node's network links
    unreported n2               the node's open transactions do not reclaim their locks from a new leader
    datagrams                   from here on, messages can be lost without breaking their connection
    clock n2 -10                set the node's clock back ten seconds without telling it
    raise 1.5                   raise the clock error bound to 1.5 seconds on all nodes
    fill n2, clear n2           fill the node's disk, or free it again
    lead n2                     transfer all leases to the node
    hold n2, release n2         keep the catalog leases that the node acquires from coming into use, or let them
    unsynced n2                 make the next sync of the node's storage engine fail
    join n4 n1 n2               n4, an empty machine, asks these nodes in turn to let it join
    wait 8                      advance time by 8 seconds (a catalog lease lasts 4)
    nodes                       print whether each node is serving, starting or stopped
"""

from __future__ import annotations

import asyncio
import reprlib
from pathlib import Path

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.golden import Command, golden_paths, run_golden
from tests.support.ranges.canaries import canaries_of
from txndb.exceptions import RetryError
from txndb.ranges.api import TransferLease
from txndb.sim.clients import SimConnection
from txndb.sim.machine.disk import FREE_BYTES
from txndb.sim.machine.host import QueryResult, SimHost
from txndb.sim.machine.network import NetworkOptions
from txndb.sql.session.session import Session

pytestmark = pytest.mark.slow


class Story:
    """Runs the commands of one golden script against a simulated cluster, and holds the script's SQL sessions."""

    def __init__(self, *canaries: str) -> None:
        self._world = LeaseWorld(*canaries)
        self._machines: dict[str, SimHost] = {f"n{host.machine}": host for host in self._world.hosts}
        self._sessions: dict[str, SimConnection] = {}
        self._begun: dict[str, asyncio.Task[QueryResult]] = {}
        self._streams = {}
        self._gates = {}

    def handle(self, command: Command) -> str:
        """Run one command of the script, and return its output."""
        act = getattr(self, f"_do_{command.name}", None)
        if act is None:
            raise ValueError(f"line {command.line_no}: no command is called {command.name}")
        output = act(*command.rest.split(" ", 1))
        return output if isinstance(output, str) else ""

    def _do_unreported(self, at: str) -> None:
        for attempt in self._world.node(self._machines[at].machine).transactions.values():
            attempt.reclaims_locks = False

    def _do_connect(self, name: str, at: str) -> None:
        self._sessions[name] = self._world.connect(self._machines[at].machine)

    def _do_sql(self, name: str, statement: str) -> str:
        return _format_result(self._world.run(self._sessions[name].execute(statement)))

    def _do_begin(self, name: str, statement: str) -> str:
        self._begun[name] = self._world.start(self._sessions[name].execute(statement))
        self._world.wait(0.5)
        return "done" if self._begun[name].done() else "waits"

    def _do_end(self, name: str) -> str:
        result = self._world.finish(self._begun.pop(name))
        if result.copy is None:
            return _format_result(result)

        async def read(_session):
            return b"".join([line async for lines in result.copy for line in lines]).decode()

        return self._world.run(self._sessions[name].run(read))

    def _do_restart(self, node: str) -> None:
        self._world.restart(self._machines[node].machine)

    def _do_at(self, node: str, statement: str) -> str:
        connection = self._world.connect(self._machines[node].machine)
        return _format_result(self._world.run(connection.execute(statement)))

    def _do_look(self, name: str, asked: str) -> str:
        rows, _, statement = asked.partition(" ")
        session = self._sessions[name]._session
        assert isinstance(session, Session)

        async def look() -> QueryResult:
            await session.prepare("", statement)
            session.bind("", "")
            return await session.run_portal("", max_rows=int(rows))

        return _format_result(self._world.run(look()))

    def _do_stream(self, name, statement):
        def execute(session):
            session.enable_streaming()
            return session.execute(statement)

        result = self._world.run(self._sessions[name].run(execute))
        self._streams[name] = result.rest
        return "\n".join(map(reprlib.repr, result.rows))

    def _do_rest(self, name):
        stream = self._streams.pop(name)

        async def read(_session):
            lines = []
            try:
                async for rows in stream:
                    lines += map(reprlib.repr, rows)
                lines.append(stream.tag)
            except RetryError as error:
                lines.append(f"error {error.code}: {error}")
            await stream.close()
            return "\n".join(lines)

        return self._world.run(self._sessions[name].run(read))

    def _do_heard(self, name: str) -> str:
        session = self._sessions[name]._session
        assert isinstance(session, Session)
        heard, session.inbox.waiting = session.inbox.waiting, []
        return "\n".join(f"{channel} {payload}" for _, channel, payload in heard) or "nothing"

    def _do_isolate(self, node: str) -> None:
        self._world.isolate(self._machines[node].machine)

    def _do_rejoin(self, node: str) -> None:
        self._world.rejoin(self._machines[node].machine)

    def _do_datagrams(self, _: str) -> None:
        self._world.network.options = NetworkOptions(datagram=True)

    def _do_clock(self, node: str, seconds: str) -> None:
        self._machines[node].clock.jump(int(float(seconds) * 1e6))

    def _do_raise(self, seconds: str) -> None:
        bound_us = int(float(seconds) * 1e6)
        for host in self._world.hosts:
            clock = self._world.node(host.machine).clock
            clock.error_bound_us = clock.latest_bound_us = bound_us
            host.clock.lose_bound(bound_us)

    def _do_fill(self, node: str) -> None:
        disk = self._machines[node].disk
        disk.capacity_bytes -= disk.free_bytes()

    def _do_clear(self, node: str) -> None:
        self._machines[node].disk.capacity_bytes = FREE_BYTES

    def _do_lead(self, node: str) -> None:
        successor = self._machines[node].machine

        async def hand_over(store):
            for replica in list(store.leaders()):
                store.handle(replica.range_id, TransferLease(replica.state.descriptor.start, successor), None)

        for host in self._machines.values():
            self._world.finish(host.incarnation.spawn(hand_over(self._world.node(host.machine).store)))
        self._world.wait(0.1)
        assert list(self._world.node(successor).store.leaders())

    def _do_hold(self, node):
        installer = self._world.node(self._machines[node].machine).sql.leases._installer
        install = installer.install
        gate = self._gates[node] = asyncio.Event()

        async def held(*arguments):
            await gate.wait()
            await install(*arguments)

        installer.install = held

    def _do_release(self, node):
        self._gates.pop(node).set()

    def _do_unsynced(self, node: str) -> None:
        self._machines[node].store.fail_next_sync = True

    def _do_join(self, name: str, members: str) -> None:
        newcomer = self._machines["n3"].duplicate()
        newcomer.wipe()
        newcomer.seeds = [self._machines[member].address for member in members.split()]
        newcomer.start()
        self._machines[name] = newcomer

    def _do_wait(self, seconds: str) -> None:
        self._world.run(asyncio.sleep(float(seconds)), bound_s=float(seconds) + 1)

    def _do_nodes(self, _: str) -> str:
        return "\n".join(f"{name} {_state(host)}" for name, host in self._machines.items())


def _format_result(result: QueryResult) -> str:
    return "\n".join(repr(row) for row in result.rows) or result.tag


def _state(host: SimHost) -> str:
    return "serves" if host.ready else "starts" if host.alive else "ended itself"


@pytest.mark.golden
@pytest.mark.parametrize("path", golden_paths("stories"), ids=lambda path: path.stem)
def test_cluster_fault_script_matches_its_golden_output(path: Path) -> None:
    run_golden(path, Story().handle)


@pytest.mark.parametrize(
    ("path", "rule"),
    [pytest.param(path, rule, id=rule) for path in golden_paths("stories") for rule in canaries_of(path)],
)
def test_script_has_another_output_without_its_rule(path, rule):
    with pytest.raises(AssertionError, match=path.name):
        run_golden(path, Story(rule).handle, may_rewrite=False)
