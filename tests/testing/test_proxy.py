"""Tests that the fault-injecting TCP proxy keeps the order of bytes, and leaves no connection open."""

import asyncio
import gc
import socket
import threading
from contextlib import closing

import pytest

from txndb.tools.proxy import FaultProxy


def test_proxy_does_not_reorder_bytes_when_an_injected_delay_ends():
    held = threading.Event()

    class LateOnce(FaultProxy):
        def delay_of(self, link):
            seconds = 0 if held.is_set() else 0.1
            held.set()
            return seconds

    with socket.create_server(("127.0.0.1", 0)) as node, closing(LateOnce(dict)) as proxy:
        node.settimeout(20)
        proxy_address = "127.0.0.1", proxy.listen_for_peers(1, node.getsockname())
        with socket.create_connection(proxy_address, 20) as caller, node.accept()[0] as called:
            called.settimeout(20)
            caller.sendall(b"1")
            assert held.wait(20)
            caller.sendall(b"2")
            assert called.recv(1) + called.recv(1) == b"12"


@pytest.mark.parametrize("iterations", range(8))
@pytest.mark.parametrize("node_listens", [True, False])
def test_closing_the_proxy_closes_a_connection_that_is_being_set_up(iterations, node_listens):
    """Nodes dial the proxy at any moment. Setting up a connection takes several iterations of its event loop, and the
    proxy is closed after each number of them.
    """
    with socket.socket() as node, socket.socket() as caller:
        node.bind(("127.0.0.1", 0))
        if node_listens:
            node.listen()

        class DialedWhileClosing(FaultProxy):
            async def _close(self):
                caller.connect(("127.0.0.1", port))
                for _ in range(iterations):
                    await asyncio.sleep(0)
                await super()._close()

        with closing(DialedWhileClosing(dict)) as proxy:
            port = proxy.listen_for_peers(1, node.getsockname())
        del proxy
        gc.collect()  # An object that was left open raises a ResourceWarning here.
