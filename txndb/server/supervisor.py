"""Runs several nodes on one machine as one service: `txndb start --processes N`.

Each node runs in a worker process (`txndb.server.worker`). The supervisor stores nothing and runs no SQL. It listens on
the SQL address and the operator's socket, and passes each new connection to the node that it names
(`txndb.server.reception`), or else to the ready workers in round-robin order. The first worker serves the HTTP address,
and the others join through it.

Invariants:
1. If the supervisor dies, even by SIGKILL, all workers shut down gracefully.
2. A worker that exits is restarted, unless it was decommissioned or had a fatal error such as a disk failure. If it
   exits before all workers have first become ready, the whole start fails with that worker's error.
3. During shutdown, each worker keeps serving its ranges until the clients of all workers have disconnected.
4. The SQL address stays open while a worker waits for its clients (rule Y9). Such a worker gets a new connection only
   if no other is ready.
"""

from __future__ import annotations

import asyncio
import dataclasses
import gc
import os
import pickle
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

import msgspec

from txndb.cluster.machines import TIER
from txndb.cluster.members.addresses import parse_address
from txndb.exceptions import StoreError
from txndb.host.platform import usable_cores
from txndb.server.access.operator_socket import OperatorSocket
from txndb.server.config import ConfigError, Listener, ServerConfig
from txndb.server.disk.datadir import DataDir, read_addresses, write_atomically
from txndb.server.disk.machinedir import MachineDir
from txndb.server.environment import EXIT_FATAL, stderr_event
from txndb.server.main import (
    EXIT_INTERRUPTED,
    ReadyInfo,
    bind,
    handling_sighup,
    join_address,
    run_service,
    stop_at_end_of_input,
)
from txndb.server.reception import Reception
from txndb.server.resources import plan_memory
from txndb.server.worker import CLIENT, CLIENT_WITH_TLS, Status

BACKLOG: Final = 1024
RESTART_MIN_S: Final = 0.1
RESTART_MAX_S: Final = 10.0
"""The longest pause before a worker is restarted. The pause doubles after each exit, and is reset once the worker has
run for longer than this.
"""


class Worker:
    """One node process of the machine. The object persists across restarts of the process."""

    def __init__(self, number: int, on_change: Callable[[], None], *, is_first: bool) -> None:
        self.number = number
        self._on_change = on_change
        self._is_first = is_first
        self.rpc = self.failure = ""
        self.ready: ReadyInfo | None = None
        self.is_decommissioned = self.has_failed = self.is_drained = False
        self.is_waiting = False
        self._process: asyncio.subprocess.Process | None = None
        self._channel: socket.socket | None = None

    async def run(self, config: ServerConfig, stop: asyncio.Event) -> int:
        """Run the process until it ends, and return its exit code."""
        self.failure = ""
        self.is_drained = False
        # A file in the working directory must not replace a module, unless it does so in this process too.
        options = [] if os.getcwd() in sys.path else ["-P"]
        channel, theirs = socket.socketpair()
        with channel:
            with theirs:
                # In a process group of its own, Ctrl-C at the terminal reaches it only through the supervisor.
                process = self._process = await asyncio.create_subprocess_exec(
                    *(sys.executable, *options, "-m", "txndb.server.worker", str(theirs.fileno())),
                    stdin=asyncio.subprocess.PIPE,
                    stdout=asyncio.subprocess.PIPE,
                    pass_fds=[theirs.fileno()],
                    process_group=0,
                )
            assert process.stdin is not None and process.stdout is not None
            channel.setblocking(False)
            self._channel = channel
            stdin = process.stdin
            stdin.write(pickle.dumps((self.number, config, self._is_first, gc.get_threshold())))
            stopping = asyncio.create_task(stop.wait())
            stopping.add_done_callback(lambda _: stdin.close())
            async for line in process.stdout:
                self._on_status(msgspec.json.decode(line, type=Status))
            self.ready = None
            self.is_waiting = False
            self.is_drained = True
            stopping.cancel()
            self._on_change()
        return await process.wait()

    def _on_status(self, status: Status) -> None:
        self.rpc = status.rpc or self.rpc
        self.ready = status.ready
        self.is_waiting = status.is_waiting
        self.failure = status.failure
        self.is_decommissioned |= status.is_decommissioned
        self.is_drained |= status.is_drained
        self._on_change()

    def take(self, descriptor: int, kind: bytes) -> bool:
        """Send a client's socket descriptor to the worker process. Return False if the send fails."""
        if self._channel is not None:
            with suppress(OSError):
                return socket.send_fds(self._channel, [kind], [descriptor]) > 0
        return False

    def release(self) -> None:
        """If the worker has finished draining, close its control channel, which tells it to shut down its node."""
        if self.is_drained and self._channel is not None:
            self._channel.close()

    def reload(self) -> None:
        """Pass on SIGHUP. A process that is still starting reads its files anyway."""
        if self._process is not None and (self.ready or self.is_waiting):
            with suppress(ProcessLookupError):
                self._process.send_signal(signal.SIGHUP)

    def kill(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.kill()


class Supervisor:
    """Starts, restarts and stops the workers of one machine."""

    def __init__(self, config: ServerConfig, directory: MachineDir, processes: int) -> None:
        self._config = config
        self._directory = directory
        self._changed = asyncio.Event()
        self._stop = asyncio.Event()
        numbers = directory.numbers(processes)
        self._workers = [Worker(one, self._on_change, is_first=one == numbers[0]) for one in numbers]
        self._turn = deque(self._workers)
        self._tasks: list[asyncio.Task[None]] = []
        self._listener: asyncio.Server | None = None
        self._operator_socket = OperatorSocket(config.socket_directory, stderr_event)
        self._was_ready = False
        self._failure = ""

    async def serve(self, announce: Callable[[ReadyInfo], None]) -> None:
        """Run until a signal, or until all workers are decommissioned. Raises `StoreError` if one cannot start."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._on_signal)
        if self._config.stop_with_stdin:
            stop_at_end_of_input(loop, self._stop)
        stopping = loop.create_task(self._stop.wait())
        stopping.add_done_callback(lambda _: self._changed.set())
        try:
            await self._start(announce)
            await stopping
            while self._config.connection_wait_s and any(
                worker.ready or worker.is_waiting for worker in self._workers
            ):
                self._changed.clear()
                await self._changed.wait()
        finally:
            self._stop.set()
            if self._listener is not None:
                self._listener.close()
            self._operator_socket.close()
            await asyncio.gather(*self._tasks)
        if self._failure:
            raise StoreError(self._failure)

    @property
    def has_failed(self) -> bool:
        """Whether a worker has stopped after a fatal error."""
        return any(worker.has_failed for worker in self._workers)

    def _on_change(self) -> None:
        self._changed.set()
        started = self._workers[: len(self._tasks)]
        if not self._stop.is_set() or all(worker.is_drained for worker in started):
            for worker in started:
                worker.release()

    def reload(self) -> None:
        for worker in self._workers:
            worker.reload()

    def _on_signal(self) -> None:
        if self._stop.is_set():
            for worker in self._workers:
                worker.kill()
            os._exit(EXIT_INTERRUPTED)
        self._stop.set()

    async def _start(self, announce: Callable[[ReadyInfo], None]) -> None:
        began_s = time.monotonic()
        (first, *others) = self._workers
        remembered = read_addresses(self._directory.path)
        listeners = self._config.listeners(remembered)
        with closing(DataDir.open(self._directory.path_of(first.number), self._config.store)) as data:
            shared = self._shared_config(await bind("sql", listeners["sql"], self._bind), data.engine)
        configs = [self._config_of(worker, shared, listeners["rpc"]) for worker in self._workers]
        self._keep(first, dataclasses.replace(configs[0], http=shared.http or remembered.get("http")))
        if not await self._until(lambda: bool(first.rpc)):
            return
        for worker, config in zip(others, configs[1:], strict=True):
            self._keep(worker, dataclasses.replace(config, join=(first.rpc, *config.join), init=False))
        if not await self._until(lambda: all(one.ready or one.is_decommissioned for one in self._workers)):
            return
        self._was_ready = True
        if infos := [worker.ready for worker in self._workers if worker.ready is not None]:
            start_s = round(time.monotonic() - began_s, 3)
            nodes = tuple(sorted(info.node for info in infos))
            ready = msgspec.structs.replace(infos[0], pid=os.getpid(), start_s=start_s, nodes=nodes)
            if self._config.ready_file is not None:
                write_atomically(self._config.ready_file, msgspec.json.encode(ready) + b"\n", 0o644)
            announce(ready)

    async def _bind(self, host: str, port: int) -> int:
        reception = Reception(self._pass_on, has_tls=self._config.certs is not None)
        self._listener = await asyncio.get_running_loop().create_server(
            reception.new_protocol, host, port, backlog=BACKLOG, reuse_address=True
        )
        port = int(self._listener.sockets[0].getsockname()[1])
        await self._operator_socket.listen(port, Reception(self._pass_on, has_tls=False).new_protocol)
        return port

    def _pass_on(self, descriptor: int, node: int, is_tls_granted: bool) -> None:
        """Give a connection to the wanted node if that is a ready worker, and otherwise to the next one in turn."""
        kind = CLIENT_WITH_TLS if is_tls_granted else CLIENT
        for worker in self._workers:
            if worker.ready is not None and worker.ready.node == node and worker.take(descriptor, kind):
                return
        is_any_ready = any(worker.ready for worker in self._workers)
        for _ in self._workers:
            self._turn.rotate(-1)
            worker = self._turn[-1]
            if (worker.ready if is_any_ready else worker.is_waiting) and worker.take(descriptor, kind):
                return

    async def _until(self, is_done: Callable[[], bool]) -> bool:
        """Wait for a condition on the workers, and return False if the machine stops first."""
        while not (self._stop.is_set() or is_done()):
            self._changed.clear()
            await self._changed.wait()
        return not self._stop.is_set()

    def _shared_config(self, sql: str, store: str) -> ServerConfig:
        config = self._config
        count = len(self._workers)
        memory = plan_memory(config.memory_bytes, config.cache_bytes, config.limits, processes=count)
        return dataclasses.replace(
            config,
            sql=sql,
            store=str(store),
            locality={**config.locality, TIER: self._directory.machine_id()},
            memory_bytes=memory.total_bytes,
            cache_bytes=memory.block_cache_bytes,
            ready_file=None,
            stop_with_stdin=True,
        )

    def _config_of(self, worker: Worker, shared: ServerConfig, rpc: Listener) -> ServerConfig:
        """Return one worker's configuration, with its own data directory and RPC address.

        Process N adds N - 1 to the ports of --rpc and --advertise: with `--rpc 7433`, process 3 listens on 7435. If no
        port was given, it uses a free one.
        """
        offset = worker.number - 1
        if not offset:
            return shared
        advertise = shared.advertise
        rpc_port = shared.listeners({})["rpc"].port if shared.rpc else 0
        if advertise is not None and ":" in advertise:
            advertise = _address_above(*parse_address(advertise), offset)
            rpc_port = rpc.port
        return dataclasses.replace(
            shared,
            data_dir=self._directory.path_of(worker.number),
            rpc=_address_above(rpc.host, rpc_port, offset),
            advertise=advertise,
        )

    def _keep(self, worker: Worker, config: ServerConfig) -> None:
        task = asyncio.create_task(self._keep_running(worker, config))
        task.add_done_callback(self._on_worker_gone)
        self._tasks.append(task)

    def _on_worker_gone(self, task: asyncio.Task[None]) -> None:
        all_gone = all(one.is_decommissioned or one.has_failed for one in self._workers)
        if task.cancelled() or task.exception() or all_gone:
            self._stop.set()

    async def _keep_running(self, worker: Worker, config: ServerConfig) -> None:
        pause_s = 0.0
        while not self._stop.is_set():
            began_s = time.monotonic()
            try:
                code = await worker.run(config, self._stop)
                worker.has_failed = code == EXIT_FATAL
                why = worker.failure or (f"signal {-code}" if code < 0 else f"exit code {code}")
            except OSError as error:
                why = f"it cannot be started: {error.strerror}"
                worker.is_drained = True
            if worker.is_decommissioned:
                self._directory.mark_decommissioned(worker.number)
                stderr_event(f"process {worker.number} is decommissioned, and is not started again")
                if worker.rpc or worker is not self._workers[0]:
                    return  # otherwise the others have no node to join
            if self._stop.is_set():
                return
            if not self._was_ready:
                self._failure = f"process {worker.number}: {why}"
                self._stop.set()
                return
            if worker.has_failed:
                stderr_event(f"process {worker.number} has stopped after a fatal error, and is not restarted")
                return
            has_run = time.monotonic() - began_s > RESTART_MAX_S
            pause_s = RESTART_MIN_S if has_run else min(max(RESTART_MIN_S, 2 * pause_s), RESTART_MAX_S)
            stderr_event(f"process {worker.number} has ended ({why}), and restarts in {pause_s:g} s")
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stop.wait(), pause_s)


def _address_above(host: str, port: int, offset: int) -> str:
    if port + offset > 65535:
        raise ConfigError(
            f"process {offset + 1} would need port {port + offset}, which exceeds 65535",
            hint="Choose a lower port.",
        )
    return join_address(host, port and port + offset)


def run_machine(
    config: ServerConfig, processes: int | None, announce: Callable[[ReadyInfo], None]
) -> tuple[int, str]:
    """Run the given number of nodes, or one per core. Return an exit code and reason like
    `txndb.server.main.run_node`.
    """

    has_failed = False

    async def serve() -> None:
        nonlocal has_failed
        assert config.data_dir is not None
        directory = MachineDir(config.data_dir)
        supervisor = Supervisor(config, directory, processes or max(usable_cores(), len(directory.stored())))
        with handling_sighup(supervisor.reload):
            await supervisor.serve(announce)
        has_failed = supervisor.has_failed

    # `Reception` needs a loop that starts to read a connection only after `connection_made`.
    result = run_service(serve, asyncio.SelectorEventLoop)
    return (EXIT_FATAL, "a process has stopped after a fatal error") if has_failed else result
