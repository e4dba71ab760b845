"""Tests that the fault-injecting TCP proxy forwards bytes in the order in which it received them."""

import socket
import threading
from contextlib import closing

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
