"""A process that imports a node's modules once, and then forks a node for each request. See `forking.py`.

A request has the node's working directory, arguments and three standard streams. The answer is the node's process id.
"""

import gc
import importlib
import json
import os
import runpy
import socket
import sys

MODULES = (
    "txndb.server.cli",
    "txndb.server.config",
    "txndb.server.main",
    "txndb.server.access.setup",
    "txndb.server.reload",
    "txndb.server.http",
    "txndb.server.pg.listener",
    "txndb.console.console",
    "txndb.storage.rocks.engine",
    "txndb.server.cancel_requests",
    "txndb.cluster.members.old_clusters",
    "grpc_health.v1.health",
    "uvloop",
)
"""Every node imports these while it starts."""
MESSAGE_BYTES_MAX = 1 << 16


def fork_orphan(channel: socket.socket) -> bool:
    """Fork through a parent that exits at once, and then send the new process's id. Return True in that process."""
    reader, writer = os.pipe()
    if parent := os.fork():
        os.close(writer)
        os.waitpid(parent, 0)
        channel.send(os.read(reader, MESSAGE_BYTES_MAX))
        os.close(reader)
        return False
    if orphan := os.fork():
        os.setpgid(orphan, orphan)
        os.write(writer, str(orphan).encode())
        os._exit(0)
    os.close(reader)
    os.close(writer)
    return True


def serve() -> list[str]:
    """Return a node's arguments in each forked process. The template itself exits when its standard input ends."""
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, streams, _, _ = socket.recv_fds(channel, MESSAGE_BYTES_MAX, 3)
            if not request:
                sys.exit()
            is_node = fork_orphan(channel)
            for number, stream in enumerate(streams):
                if is_node:
                    os.dup2(stream, number)
                os.close(stream)
            if is_node:
                directory, arguments = json.loads(request)
                os.chdir(directory)
                return arguments


if __name__ == "__main__":
    gc.disable()
    importlib.import_module("txndb.server.peers.rpc").load_grpc()
    for name in MODULES:
        importlib.import_module(name)
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lose"
    gc.freeze()  # A collection would make each node copy the pages of all these objects.
    gc.enable()
    sys.argv[1:] = serve()
    runpy.run_module("txndb.server", run_name="__main__", alter_sys=True)
