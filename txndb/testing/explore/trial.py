"""Runs one plan: the setup, the clients under their faults, and the invariant on the healed cluster.

Blocking and async functions share this code. For a blocking function its coroutines never suspend, and run in the
client's thread.
"""

from __future__ import annotations

import asyncio
import inspect
import random
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Future
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Final

from txndb.client.waiting import finish
from txndb.exceptions.sqlstate import SqlState
from txndb.testing.clients import Client, in_thread, is_application, run_together
from txndb.testing.django import close_django_connections, own_django_thread
from txndb.testing.django_requests import keep_exceptions_apart
from txndb.testing.errors import ClientStopped, UsageError, WorldError
from txndb.testing.explore.outcomes import (
    Outcomes,
    causes_of,
    class_name_of,
    contexts_of,
    is_injected_retry_error,
    is_lost_connection,
    leaves_of,
    may_have_committed,
    sqlstate_of,
)
from txndb.testing.explore.plans import NODE_FAULTS, Operation, Plan, draw_connection_faults
from txndb.testing.explore.program import Program, Step, is_generator
from txndb.testing.explore.target import Cluster
from txndb.testing.history import SETUP, Event
from txndb.testing.interrupts import ends_the_test
from txndb.testing.output import PutBack

INVARIANT: Final = "the invariant"
_PHASES: Final = 4
_SETTLE_S: Final = 1.0
"""The time that healed nodes get to finish the commits whose clients have left."""
_STALE_CONNECTIONS_MAX: Final = 20
"""How often the invariant may fail on a pooled connection that a node fault has broken."""
_NOT_THE_APPLICATIONS: Final = (UsageError, WorldError, ClientStopped)


class Trial:
    """One run of a plan. Afterwards, `error` is the exception with which `culprit` has failed, or None."""

    def __init__(self, cluster: Cluster, program: Program, plan: Plan) -> None:
        self.plan = plan
        self.outcomes = Outcomes()
        self.error: BaseException | None = None
        self.culprit = "a client"
        self.events: list[Event] = []
        self.statement_count = 0
        self.show_output: PutBack = lambda: None
        """Adds what the run has logged and printed to the test runner's report."""
        self.started: list[Operation] = []
        """The operations that have begun, with their actual times."""
        self._cluster = cluster
        self._program = program
        self._values: dict[str, object] = {"outcomes": self.outcomes}
        self._node_faults = cluster.reset(plan.seed)
        self._has_node_fault = False
        self._earlier_disconnects = cluster.disconnects.fired
        self._is_over = False
        self._began_s = 0.0

    def run(self) -> None:
        """Run the plan. An exception of the setup is raised, because no interleaving has caused it."""
        self._cluster.run_event_loop(self._run_phases, _PHASES * self._program.timeout_s)

    @property
    def signature(self) -> object:
        """The kind of the failure, which shrinking preserves."""
        if self.error is None:
            return None
        frames = traceback.extract_tb(self.error.__traceback__)
        lines = [(frame.filename, frame.lineno) for frame in frames if is_application(frame.filename)]
        return self.culprit == INVARIANT, type(self.error), sqlstate_of(self.error) or lines[-1:]

    async def _run_phases(self) -> None:
        program = self._program
        random.seed(self.plan.seed)
        is_set_up: Future[None] = Future()
        is_tested: Future[None] = Future()
        setup = Client(SETUP)
        lifetime = asyncio.create_task(
            self._run_as(setup, program.setup, partial(self._set_up_and_tear_down, is_set_up, is_tested))
        )
        try:
            await run_together({setup: _until_set_up(lifetime, is_set_up)}, program.timeout_s)
            await self._test()
        finally:
            is_tested.set_result(None)
        try:
            await run_together({setup: _result_of(lifetime)}, program.timeout_s)
        except Exception:
            if self.error is None:  # After a failure, clients that are still running may be in its way.
                raise

    async def _set_up_and_tear_down(self, is_set_up: Future[None], is_tested: Future[None]) -> None:
        """Call the setup. If it yields, continue it after the test, in the same thread or task."""
        step = self._program.setup
        async with self._connection_for(step, 0) as connection:
            result = await step.call(connection, self._values)
            generator = result if is_generator(result) else None
            self._values["state"] = result if generator is None else await _next_of(generator)
            await _end_transaction(connection)
            if generator is not None:
                is_set_up.set_result(None)
                await _complete(asyncio.wrap_future(is_tested) if step.is_async else is_tested.result())
                await _next_of(generator)

    async def _test(self) -> None:
        try:
            await self._run_clients()
            if self._program.invariant is not None:
                self.culprit = INVARIANT
                await self._check(self._program.invariant)
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # The exception of `pytest.fail` is no `Exception`.
            if not _is_the_applications(error):
                raise
            self.error = error

    async def _run_as(self, client: Client, step: Step, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        if step.is_async:
            return await client.run_as_task(work())
        return await client.run_as_thread(self._cluster.start_thread, lambda: finish(work()))

    async def _run_invariant(self, step: Step) -> Any:
        async def work() -> Any:
            async with self._connection_for(step, 0) as connection:
                return await self._call(step, connection)

        client = Client(INVARIANT)
        (result,) = await run_together({client: self._run_as(client, step, work)}, self._program.timeout_s)
        return result

    async def _check(self, invariant: Step) -> None:
        for attempts_left in reversed(range(_STALE_CONNECTIONS_MAX)):
            try:
                result = await self._run_invariant(invariant)
                break
            except Exception as error:
                if not (attempts_left and self._has_node_fault and is_lost_connection(error)):
                    raise
        if result is not None and not result:
            raise AssertionError(f"{invariant.name}() returned {result!r}")

    @asynccontextmanager
    async def _connection_for(self, step: Step, node: int) -> AsyncIterator[Any]:
        if not step.takes_connection:
            yield None
            return
        cluster = self._cluster
        connection = await cluster.connect_async(node) if step.is_async else cluster.connect(node)
        try:
            yield connection
        finally:
            await _complete(connection.close())

    async def _call(self, step: Step, connection: Any) -> Any:
        """Call a function, and end the transaction that it has left open on its connection."""
        result = await step.call(connection, self._values)
        await _end_transaction(connection)
        return result

    # --- the clients

    async def _run_clients(self) -> None:
        keep_exceptions_apart()
        cluster = self._cluster
        work = {}
        for number in self.plan.clients:
            client = Client(f"client {number}")
            step = self._program.clients[number]
            work[client] = self._run_as(client, step, partial(self._run_client, client, number))
        self._began_s = cluster.now_s
        cluster.history.start(work)
        try:
            await run_together(work, self._program.timeout_s)
        finally:
            self._is_over = True
            self.events = cluster.history.stop()
            self.statement_count = cluster.history.statement_count
            await in_thread(cluster.start_thread, self._heal)

    def _heal(self) -> None:
        self._node_faults.end()
        self._cluster.heal()
        if self._has_node_fault:
            self._cluster.wait(_SETTLE_S)

    async def _run_client(self, client: Client, number: int) -> None:
        cluster = self._cluster
        step = self._program.clients[number]
        node = cluster.nodes[(number - 1) % len(cluster.nodes)]
        sleep: Callable[[float], Any] = asyncio.sleep if step.is_async else cluster.wait
        for operation in (operation for operation in self.plan.operations if operation.client == number):
            if (early_s := round(self._began_s + operation.start_s - cluster.now_s, 6)) > 0:
                await _complete(sleep(early_s))
            if self._is_over:
                return
            self.started.append(operation._replace(start_s=cluster.now_s - self._began_s))
            with own_django_thread() if step.is_async else nullcontext():
                await self._run_operation(client, step, node, operation)

    async def _run_operation(self, client: Client, step: Step, node: int, operation: Operation) -> None:
        history = self._cluster.history
        client.rng = self.plan.rng_for(operation, "delays")
        try:
            async with self._connection_for(step, node) as connection:
                self._inject(client, operation.fault, self.plan.rng_for(operation, "fault"))
                history.add(client.name, f"{step.name}() is called")
                random.seed(self.plan.rng_for(operation, "values").random())
                self.outcomes.ok.append(await self._call(step, connection))
        except Exception as error:
            if self._is_over:
                return
            history.add(client.name, f"{step.name}() raises {class_name_of(error)} {sqlstate_of(error)}")
            if not (_is_the_applications(error) and self._is_tolerated(error)):
                raise
            (self.outcomes.unknown if may_have_committed(error) else self.outcomes.failed).append(error)
            _clear_frames(error)
            if not step.is_async:
                close_django_connections()

    def _inject(self, client: Client, fault: str, rng: random.Random) -> None:
        client.faults = draw_connection_faults(fault, rng)
        if fault in NODE_FAULTS and not self._is_over:
            self._has_node_fault = True
            self._node_faults.begin(fault, rng)

    def _is_tolerated(self, error: BaseException) -> bool:
        if self._program.allows(error) or self._is_due_to_fault(error):
            return True
        if isinstance(error, BaseExceptionGroup):
            return all(map(self._is_tolerated, error.exceptions))
        # After 40001 a nested block cannot return to its savepoint, and libraries raise that error instead.
        return (
            sqlstate_of(error) == SqlState.IN_FAILED_SQL_TRANSACTION
            and not self._cluster.history.has_ignored_failure
            and any(
                sqlstate_of(context) == SqlState.SERIALIZATION_FAILURE and self._is_tolerated(context)
                for context in contexts_of(error)
            )
        )

    def _is_due_to_fault(self, error: BaseException) -> bool:
        if isinstance(error, AssertionError):
            return False
        if is_lost_connection(error):
            return self._has_node_fault or self._cluster.disconnects.fired > self._earlier_disconnects
        if self._has_node_fault:
            return sqlstate_of(error) == SqlState.SERIALIZATION_FAILURE
        return is_injected_retry_error(error)


def _is_the_applications(error: BaseException) -> bool:
    causes = [cause for leaf in leaves_of(error) for cause in causes_of(leaf)]
    return not any(isinstance(cause, _NOT_THE_APPLICATIONS) or ends_the_test(cause) for cause in causes)


def _clear_frames(error: BaseException) -> None:
    """Drop the local variables of a kept exception, which would hold the application's connections and their locks."""
    for member in (error, *leaves_of(error)):
        for related in causes_of(member) + contexts_of(member):
            traceback.clear_frames(related.__traceback__)


async def _end_transaction(connection: Any) -> None:
    if connection is not None and not connection.closed:
        await _complete(connection.commit() if connection.status == "T" else connection.rollback())


async def _next_of(generator: Any) -> Any:
    return await anext(generator, None) if inspect.isasyncgen(generator) else next(generator, None)


async def _until_set_up(lifetime: asyncio.Task[Any], is_set_up: Future[None]) -> None:
    await asyncio.wait([lifetime, asyncio.wrap_future(is_set_up)], return_when=asyncio.FIRST_COMPLETED)
    if lifetime.done():
        lifetime.result()


async def _result_of(task: asyncio.Task[Any]) -> Any:
    return await task


async def _complete(result: object) -> None:
    """Await the result of a call that is async for some clients."""
    if inspect.isawaitable(result):
        await result
