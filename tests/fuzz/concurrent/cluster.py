"""Runs a fuzzer script on a new simulated cluster of three nodes. Virtual time makes the run deterministic."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from tests.fuzz.concurrent.script import (
    CLIENTS,
    CONTROL,
    REPEATABLE_READ,
    Event,
    History,
    Reply,
    Script,
    Step,
    is_committed,
)
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from tests.support.fuzz.inspection import INSPECT, can_inspect
from txndb.exceptions import TxndbError
from txndb.sim.clients import ConnectionLostError

_STEP_S: Final = 0.1
"""How long to wait for the running statements, in virtual seconds, before sending the script's next statement."""
_STUCK_S: Final = 20
_GAP_S: Final = 0.001


def run_script(script: Script, canaries: Sequence[str] = ()) -> History:
    world = LeaseWorld(*canaries, memory_share_bytes=script.memory_share_bytes)
    run = _Run(world, script)
    try:
        world.run(run.run(), bound_s=600)
    except (
        AssertionError,
        ConnectionLostError,
    ) as error:  # The world asserts that no task of a node crashed.
        run.history.failure = f"A node failed: {error}"
    except TxndbError as error:
        run.history.failure = f"The setup or a final check failed: {error}"
    finally:
        dispose_worlds()
    run.history.events.sort(key=lambda event: event.start_us)
    return run.history


class _Run:
    def __init__(self, world: LeaseWorld, script: Script) -> None:
        self.history = History()
        self._world = world
        self._script = script
        self._sessions = {CONTROL: world.connect(1)}
        if script.isolation == REPEATABLE_READ:
            world.execute(self._sessions[CONTROL], "ALTER ROLE root SET txndb.compatibility = postgres18")
        for client, node in zip(CLIENTS, script.nodes, strict=False):
            self._sessions[client] = world.connect(node)
            world.execute(
                self._sessions[client], f"SET default_transaction_isolation = '{script.level_of(client)}'"
            )
            world.execute(self._sessions[client], f"SET txndb.reader_yield_after = {script.reader_yield_ms}")
            world.execute(self._sessions[client], f"SET txndb.batch_statements = {script.has_shortcuts}")
        self._unsent = list(script.steps)

    async def run(self) -> None:
        script = self._script
        for sql in (*script.tables, *script.extras, *script.splits, *script.pauses):
            await self._sessions[CONTROL].execute(sql)
        await self._run_steps()
        if self.history.failure:
            return
        for number, sql in enumerate(script.final_queries, 1):
            await self._send(Step(CONTROL, -number, sql))
        await self._check_constraints()

    async def _run_steps(self) -> None:
        """Send the script's statements in order. While a session awaits a reply, defer that session's statements."""
        running: dict[str, asyncio.Task[None]] = {}
        while self._unsent or running:
            step = next((step for step in self._unsent if step.session not in running), None)
            if step is None:
                done, _ = await asyncio.wait(
                    running.values(), timeout=_STUCK_S, return_when=asyncio.FIRST_COMPLETED
                )
                if not done:
                    self.history.failure = (
                        f"Sessions are stuck: {[task.get_name() for task in running.values()]}"
                    )
                    return
            else:
                self._unsent.remove(step)
                running[step.session] = asyncio.create_task(
                    self._send(step), name=f"{step.session}: {step.sql}"
                )
            await asyncio.wait(running.values(), timeout=_STEP_S)
            for session in [session for session, task in running.items() if task.done()]:
                running.pop(session).result()

    async def _send(self, step: Step) -> None:
        await asyncio.sleep(_GAP_S)
        connection = self._sessions[step.session]
        start_us = self._world.loop.now_us
        try:
            result = await connection.execute(step.sql)
            reply = Reply.of_rows(result.tag, result.rows)
        except TxndbError as error:
            reply = Reply(error.code, message=str(error))
            if error.code.startswith("XX"):
                self.history.failure = f"A statement got an internal error: {error}"
            self._unsent = [later for later in self._unsent if later.transaction != step.transaction]
            if connection.in_transaction:
                await connection.execute("ROLLBACK")
        self.history.events.append(Event(step, reply, start_us, self._world.loop.now_us))

    async def _check_constraints(self) -> None:
        queries = list(self._script.violations)
        for transaction in filter(is_committed, self.history.transactions()):
            queries += [event.step.violations for event in transaction if event.step.violations]
        ((version,),) = (await self._sessions[CONTROL].execute("SELECT version()")).rows
        if can_inspect(version):
            queries.append(INSPECT)
        for query in queries:
            result = await self._sessions[CONTROL].execute(query)
            if result.rows:
                self.history.failure = f"A constraint is violated: {query} returns {result.rows}"
