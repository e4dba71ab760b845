"""A pytest plugin that starts a real node for the client tests, and the type of their connection factories.

Do not import the fixture. pytest would start another node for each module that does, and keep it until the run ends.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from txndb.client import Connection

Connect = Callable[..., Connection]


@pytest.fixture(scope="session")
def node_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a node in a separate process, and yield its URL."""
    home = tmp_path_factory.mktemp("node")
    listen = [f"--{name}=127.0.0.1:0" for name in ("sql", "rpc", "http")]
    command = [sys.executable, "-m", "txndb.shell.cli", "start", f"--data={home / 'data'}", *listen]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            line = next((line for line in process.stdout if "postgresql://" in line), "")
            start = line.index("postgresql://")
            yield line[start:].split()[0].rstrip(",")
        finally:
            process.send_signal(signal.SIGTERM)
            process.stdout.read()
