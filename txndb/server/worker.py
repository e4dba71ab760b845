"""The entry point of a node process that `txndb.server.supervisor` starts: `python -m txndb.server.worker SOCKET`.

It reads its configuration from standard input, and stops when standard input is closed. It reports to the supervisor on
standard output, with one JSON `Status` per line. The supervisor passes it the file descriptors of accepted SQL
connections over SOCKET, so the node sees the clients' real addresses and handles TLS itself.
"""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import signal
import socket
import sys
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Final

import msgspec

from txndb.server import environment
from txndb.server.main import ReadyInfo, run_node

if TYPE_CHECKING:
    from txndb.server.pg.listener import PgServer

CLIENT: Final = b"c"
CLIENT_WITH_TLS: Final = b"s"
"""The byte that comes with a client's socket says whether the supervisor has accepted its SSLRequest."""


class Status(msgspec.Struct, frozen=True, omit_defaults=True):
    """A status message from a worker to its supervisor. One field is set."""

    rpc: str = ""
    """The address at which peers reach the worker. It is sent once the worker has locked its data directory and is
    listening.
    """
    ready: ReadyInfo | None = None
    is_waiting: bool = False
    """Whether the worker is about to stop and waits for its clients to disconnect (rule Y9)."""
    is_stopping: bool = False
    is_drained: bool = False
    """Whether the worker's clients have disconnected. It serves its ranges until the supervisor closes the socket."""
    is_decommissioned: bool = False
    failure: str = ""


def tell(status: Status) -> None:
    with suppress(BrokenPipeError):  # the supervisor was killed, and the node is about to stop
        os.write(sys.stdout.fileno(), msgspec.json.encode(status) + b"\n")


class SupervisorLink:
    """A worker's connection with its supervisor (`txndb.server.main.Parent`)."""

    def __init__(self, channel: socket.socket, *, serves_http: bool) -> None:
        self._channel = channel
        self.serves_http = serves_http
        self._closed = asyncio.Event()
        self._attaching: set[asyncio.Task[None]] = set()

    def on_listening(self, rpc: str) -> None:
        tell(Status(rpc=rpc))

    def on_waiting_for_clients(self) -> None:
        tell(Status(is_waiting=True))

    def on_stopping(self, *, is_decommissioned: bool) -> None:
        tell(Status(is_stopping=True, is_decommissioned=is_decommissioned))

    async def wait_for_siblings(self) -> None:
        tell(Status(is_drained=True))
        await self._closed.wait()

    def pass_clients_to(self, pg: PgServer) -> None:
        self._channel.setblocking(False)
        asyncio.get_running_loop().add_reader(self._channel, self._receive, pg)

    def _receive(self, pg: PgServer) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
        except BlockingIOError:
            return
        except OSError:
            data, descriptors = b"", []
        if not data:
            asyncio.get_running_loop().remove_reader(self._channel)
            self._closed.set()
        for descriptor in descriptors:
            task = asyncio.create_task(_attach(pg, socket.socket(fileno=descriptor), data))
            self._attaching.add(task)
            task.add_done_callback(self._attaching.discard)


async def _attach(pg: PgServer, client: socket.socket, kind: bytes) -> None:
    try:
        await pg.attach(client, is_tls_granted=kind == CLIENT_WITH_TLS)
    except OSError:  # the client has hung up already
        client.close()


def main() -> int:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # It has an effect only while the node runs.
    number, config, serves_http, gc_thresholds = pickle.load(sys.stdin.buffer)
    gc.set_threshold(*gc_thresholds)
    environment.log_prefix = f"process {number}: "
    link = SupervisorLink(socket.socket(fileno=int(sys.argv[1])), serves_http=serves_http)
    # This process outlives a supervisor that is killed, and needs the key for that long.
    with config.encryption.in_use(environment.stderr_event) if config.encryption else nullcontext():
        code, message = run_node(config, lambda ready: tell(Status(ready=ready)), link)
    if message:
        tell(Status(failure=message, is_decommissioned=" is decommissioned." in message))
    return code


if __name__ == "__main__":
    sys.exit(main())
