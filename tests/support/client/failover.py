"""Helpers for killing a test server while a client is connected to it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.pgwire.serving import Serving


def url_of(*ports: int) -> str:
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    return f"txndb://root@{hosts}/defaultdb"


def kill(server: Serving) -> None:
    server.call(server.server.close)


@contextmanager
def kill_when_hanging(server: Serving) -> Iterator[None]:
    """Shut the server down from another thread as soon as its first session signals a hanging statement.

    The body of the `with` block must run such a statement, which then loses its connection.
    """

    def lose() -> None:
        server.call(lambda: server.sessions[0].hanging.wait())
        kill(server)

    thread = threading.Thread(target=lose)
    thread.start()
    yield
    thread.join()
