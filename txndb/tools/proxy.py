"""A TCP proxy that injects network faults between node processes, and serialization failures into client connections.

    node 2 --dials what node 1 advertises--> FaultProxy --> node 1's --rpc listener

Each node advertises a port of the proxy instead of its own (with the ordinary `--advertise` option). All peer and gRPC
traffic therefore passes through the proxy, without any support in the nodes. The proxy finds out which node opened a
connection by looking up the owner of the socket in the kernel's tables.

Faults apply to a *link*, a pair (from node, to node). They are `delay`, `reset` and `block`. A blocked link holds back
all data. A connection whose data has been held back for `DEAD_S` seconds is broken, as if TCP had timed out.

Invariants:

1. As in TCP, the bytes in each direction keep their order, and none is lost while the connection lives.
2. A connection that is reset is reset at both ends.
3. The proxy runs in one thread with its own event loop. The methods of `FaultProxy` may be called from any other
   thread, and return when they have taken effect.

The proxy is used where network namespaces are unavailable, by the fixture `txndb_cluster`, and by `txndb demo
--regions`.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, TypeVar, cast

from txndb.host.platform import owns_socket, socket_inode
from txndb.tools.retryfilter import FailurePlan, RetryFilter

Link = tuple[int, int]
"""One direction of traffic between two nodes, as (sender, receiver). 0 stands for a process that is not a node."""

DEAD_S: Final = 3.0
BUFFER_BYTES_MAX: Final = 1 << 20
T = TypeVar("T")


class FaultProxy:
    """A TCP proxy that blocks, delays or resets links between nodes, and injects serialization failures into client
    connections. `pids` returns the current process id of each node.
    """

    def __init__(self, pids: Callable[[], dict[int, int]], failures: FailurePlan | None = None) -> None:
        self.failures = failures or FailurePlan()
        self._pids = pids
        self._blocked: dict[Link, int] = {}
        self._delay_s: dict[Link, float] = {}
        self._pipes: dict[_Pipe, None] = {}
        self._servers: list[asyncio.Server] = []
        self.transports: set[asyncio.Transport] = set()
        """The open connections, to both sides."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="fault-proxy", daemon=True)
        self._thread.start()

    # --- listeners

    def listen_for_peers(self, node: int, address: tuple[str, int]) -> int:
        """Open a port that forwards to a node's --rpc `address`, and return its number. The node need not be running
        yet.
        """
        return self._call(self._listen(lambda: _Front(self, node, address, None)))

    def listen_for_clients(
        self,
        node: int,
        address: Callable[[], tuple[str, int]],
        new_filter: Callable[[], RetryFilter] | None = None,
    ) -> int:
        """Open a port that forwards SQL clients to a node, and return its number.

        Transactions on these connections get the serialization failures that `self.failures` schedules, unless
        `new_filter` makes their filters. A filter may break its connection by raising `ConnectionResetError`.
        """
        new_filter = new_filter or (lambda: RetryFilter(self.failures))
        return self._call(self._listen(lambda: _Front(self, node, address(), new_filter())))

    async def _listen(self, front: Callable[[], asyncio.Protocol]) -> int:
        server = await self._loop.create_server(front, "127.0.0.1", 0)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    # --- faults

    def block(self, links: Iterable[Link]) -> None:
        """Block these links until `unblock` has been called as many times."""
        self._call(self._change_blocks(list(links), 1))

    def unblock(self, links: Iterable[Link]) -> None:
        """Undo one `block` of these links."""
        self._call(self._change_blocks(list(links), -1))

    def delay(self, links: Iterable[Link], seconds: float) -> None:
        """Delay the traffic on these links; 0 ends the delay."""
        self._call(self._set_delay(list(links), seconds))

    def reset(self, links: Iterable[Link]) -> None:
        """Reset the connections over these links."""
        self._call(self._reset(list(links)))

    def heal(self) -> None:
        """End all blocks and delays."""
        self._call(self._heal())

    def close(self) -> None:
        """End all connections and the thread."""
        self._call(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    # --- inside the thread

    def _call(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    async def _change_blocks(self, links: list[Link], step: int) -> None:
        for link in links:
            count = self._blocked.get(link, 0) + step
            if count > 0:
                self._blocked[link] = count
            else:
                self._blocked.pop(link, None)
        for pipe in list(self._pipes):
            pipe.flush_if_unblocked()

    async def _set_delay(self, links: list[Link], seconds: float) -> None:
        for link in links:
            self._delay_s[link] = seconds

    async def _reset(self, links: list[Link]) -> None:
        for pipe in list(self._pipes):
            if pipe.link in links:
                pipe.abort()

    async def _heal(self) -> None:
        self._blocked.clear()
        self._delay_s.clear()
        for pipe in list(self._pipes):
            pipe.flush_if_unblocked()

    async def _close(self) -> None:
        # asyncio leaks a connection if its server is closed between accepting it and making its transport. So the
        # servers first stop accepting, and the accepted connections get their transports in the next iteration.
        for server in self._servers:
            self._loop.remove_reader(server.sockets[0].fileno())
        await asyncio.sleep(0)
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        for server in self._servers:
            server.close()
        for transport in list(self.transports):
            transport.abort()
        await asyncio.sleep(0)  # The transports close their sockets in the next iteration.

    def is_blocked(self, link: Link) -> bool:
        return link in self._blocked

    def delay_of(self, link: Link) -> float:
        """Return a link's delay in seconds."""
        return self._delay_s.get(link, 0.0)

    def register(self, pipe: _Pipe) -> None:
        self._pipes[pipe] = None

    def forget(self, pipe: _Pipe) -> None:
        self._pipes.pop(pipe, None)

    def dialling_node(self, transport: asyncio.Transport) -> int:
        """Return the node whose process owns the other end of a connection, or 0 if no node does."""
        here = transport.get_extra_info("sockname")
        there = transport.get_extra_info("peername")
        inode = socket_inode(there[1], here[1])
        if inode:
            for node, pid in sorted(self._pids().items()):
                if owns_socket(pid, inode):
                    return node
        return 0


class _Pipe:
    """One direction of a proxied connection."""

    def __init__(
        self, proxy: FaultProxy, link: Link, source: asyncio.Transport, sink: asyncio.Transport
    ) -> None:
        self.link = link
        self._proxy = proxy
        self._source = source
        self._sink = sink
        self._held: list[bytes] = []
        self._held_bytes = 0
        self._timers: list[asyncio.TimerHandle] = []
        self._dead: asyncio.TimerHandle | None = None
        self._late: deque[bytes] = deque()
        self._ended = False
        proxy.register(self)

    def feed(self, data: bytes) -> None:
        """Forward bytes from the source, after the link's delay."""
        delay_s = self._proxy.delay_of(self.link)
        if delay_s or self._late:
            self._late.append(data)
            self._timers.append(asyncio.get_running_loop().call_later(delay_s, self._arrive))
        else:
            self._pass(data)

    def _arrive(self) -> None:
        data = self._late.popleft()  # take the oldest, because timers fire out of order when a delay shrinks
        self._timers = [timer for timer in self._timers if timer.when() > asyncio.get_running_loop().time()]
        self._pass(data)

    def _pass(self, data: bytes) -> None:
        if self._ended:
            return
        if not self._proxy.is_blocked(self.link):
            self._sink.write(data)
            return
        self._held.append(data)
        self._held_bytes += len(data)
        if self._held_bytes > BUFFER_BYTES_MAX:
            self._source.pause_reading()
        if self._dead is None:
            self._dead = asyncio.get_running_loop().call_later(DEAD_S, self.abort)

    def flush_if_unblocked(self) -> None:
        """Forward the buffered bytes if the link is no longer blocked."""
        if self._held and not self._proxy.is_blocked(self.link) and not self._ended:
            self._sink.write(b"".join(self._held))
            self._held.clear()
            self._held_bytes = 0
            if self._dead is not None:
                self._dead.cancel()
                self._dead = None
            self._source.resume_reading()

    def abort(self) -> None:
        """Break the connection at both ends."""
        self.end()
        self._source.abort()
        self._sink.abort()

    def end(self) -> None:
        """End the pipe and discard its buffered bytes, because one side is gone."""
        self._ended = True
        self._proxy.forget(self)
        if self._dead is not None:
            self._dead.cancel()
        for timer in self._timers:
            timer.cancel()


class _Front(asyncio.Protocol):
    """The proxy's connection to the process that dialed it."""

    def __init__(
        self, proxy: FaultProxy, node: int, address: tuple[str, int], failures: RetryFilter | None
    ) -> None:
        self._proxy = proxy
        self._node = node
        self._address = address
        self._filter = failures
        self._transport: asyncio.Transport | None = None
        self._onward: _Pipe | None = None
        self._back: _Pipe | None = None
        self._upstream: asyncio.Transport | None = None
        self._early: list[bytes] = []
        self._dialling: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._proxy.transports.add(self._transport)
        self._dialling = asyncio.get_running_loop().create_task(self._dial())

    async def _dial(self) -> None:
        assert self._transport is not None
        dialler = self._proxy.dialling_node(self._transport) if self._filter is None else 0
        try:
            loop = asyncio.get_running_loop()
            upstream, _ = await loop.create_connection(lambda: _Back(self._proxy, self), *self._address)
        except OSError:
            self._transport.abort()
            return
        self._upstream = upstream
        self._onward = _Pipe(self._proxy, (dialler, self._node), self._transport, upstream)
        self._back = _Pipe(self._proxy, (self._node, dialler), upstream, self._transport)
        early = self._early
        self._early = []
        for data in early:
            self.data_received(data)

    def data_received(self, data: bytes) -> None:
        if self._onward is None:
            self._early.append(data)
            return
        if self._filter is not None:
            try:
                data, answer = self._filter.from_client(data)
            except ConnectionResetError:
                self.end()
                return
            if answer and self._transport is not None:
                self._transport.write(answer)
        if data:
            self._onward.feed(data)

    def from_upstream(self, data: bytes) -> None:
        """Forward the node's response. Empty `data` tells the filter that the connection has ended."""
        if self._filter is not None:
            try:
                data = self._filter.from_server(data)
            except ConnectionResetError:
                self.end()
                return
        if data and self._back is not None:
            self._back.feed(data)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._proxy.transports.discard(self._transport)
        self.end()

    def end(self) -> None:
        """Close both sides, because one of them is gone."""
        for pipe in (self._onward, self._back):
            if pipe is not None:
                pipe.end()
        for transport in (self._transport, self._upstream):
            if transport is not None:
                transport.close()


class _Back(asyncio.Protocol):
    """The proxy's connection to the target node."""

    def __init__(self, proxy: FaultProxy, front: _Front) -> None:
        self._proxy = proxy
        self._front = front
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._proxy.transports.add(self._transport)

    def data_received(self, data: bytes) -> None:
        self._front.from_upstream(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._proxy.transports.discard(self._transport)
        self._front.from_upstream(b"")
        self._front.end()
