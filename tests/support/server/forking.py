"""A pytest plugin that forks the processes of `LocalNode` from a template, which has already imported their modules.

Imports are four fifths of a node's start. A forked node runs the same command line, is a child of the test process, and
has its own process group and streams. A node starts in a new interpreter if it has a prefix, a program or an
environment of its own, if the test is marked `new_interpreter`, or if the system is not Linux.
"""

from __future__ import annotations

import ctypes
import inspect
import json
import os
import resource
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.server import template
from txndb.tools import localcluster

ROOT = Path(__file__).parents[3]
NODE_COMMAND = [sys.executable, "-m", "txndb.server"]
PR_SET_CHILD_SUBREAPER = 36
LIMITS = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]
PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
RUNNING_TEST = pytest.StashKey[pytest.Item]()


def _inheritance() -> object:
    """Return the state that a new child would get from this process."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}
    return environment, os.sched_getaffinity(0), list(map(resource.getrlimit, LIMITS))


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


class Template:
    """The process of `template.py`. It starts with the first fork, and again if a child would inherit other state."""

    def __init__(self) -> None:
        self._inheritance: object = None
        self._running = ExitStack()
        self._lock = threading.Lock()

    def _start(self) -> None:
        self.close()
        self._inheritance = _inheritance()
        self._channel, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-m", template.__name__]
        with other_end:
            process = subprocess.Popen(
                command, stdin=other_end, stdout=subprocess.DEVNULL, cwd=ROOT, process_group=0
            )
        self._running.enter_context(process)
        self._running.enter_context(self._channel)
        # A fork of this process may still hold the socket, so closing it would not end the template.
        self._running.callback(self._channel.shutdown, socket.SHUT_WR)

    def fork(self, arguments: list[str], streams: list[int]) -> int:
        """Start a node as a child of this process, and return its id."""
        with self._lock:
            if self._inheritance != _inheritance():
                self._start()
            with _adopting_orphans():
                socket.send_fds(self._channel, [json.dumps([os.getcwd(), arguments]).encode()], streams)
                return int(self._channel.recv(template.MESSAGE_BYTES_MAX))

    def close(self) -> None:
        self._running.close()


class ForkedNode(subprocess.Popen):
    """A `Popen` that gets its child from the template."""

    def __init__(self, source: Template, command: list[str], **options: object) -> None:
        self._source = source
        super().__init__(command, **options)

    def _execute_child(self, *arguments: object) -> None:
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        streams = [given["p2cread"], given["c2pwrite"], given["errwrite"]]
        self.pid = self._source.fork(list(map(os.fspath, self.args[len(NODE_COMMAND) :])), streams)
        self._child_created = True
        self._close_pipe_fds(*(given[name] for name in PIPE_ENDS))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    item.config.stash[RUNNING_TEST] = item


@pytest.fixture(autouse=True, scope="session")
def fork_nodes(pytestconfig: pytest.Config) -> Iterator[None]:
    if sys.platform != "linux":
        yield
        return

    def start(command: list[str], **options: object) -> subprocess.Popen[bytes]:
        is_plain = command[: len(NODE_COMMAND)] == NODE_COMMAND and options["env"] is None
        is_marked = pytestconfig.stash[RUNNING_TEST].get_closest_marker("new_interpreter")
        if is_plain and not is_marked:
            return ForkedNode(source, command, **options)
        return subprocess.Popen(command, **options)

    with closing(Template()) as source, pytest.MonkeyPatch.context() as patch:
        patch.setattr(localcluster, "subprocess", SimpleNamespace(**vars(subprocess) | {"Popen": start}))
        yield
