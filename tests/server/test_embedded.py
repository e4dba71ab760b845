"""Tests of opening, connecting to and closing an embedded node, and of its data directory lock."""

from __future__ import annotations

import struct
import threading
from pathlib import Path

import pytest

from txndb.exceptions import ShutdownError, StoreError
from txndb.server.embedded import Embedded, open_embedded


def greet(embedded: Embedded, user: str = "root") -> bytes:
    """Send a startup message, and return the type byte of the first reply."""
    sock = embedded.connect()
    sock.settimeout(10)
    body = f"user\0{user}\0database\0defaultdb\0\0".encode()
    sock.sendall(struct.pack("!ii", 8 + len(body), 196608) + body)
    with sock:
        return sock.recv(1)


def test_in_memory_node_accepts_logins_and_closes_without_leaking_threads() -> None:
    others = threading.enumerate()
    embedded = open_embedded(None)
    assert greet(embedded) == b"R"
    assert greet(embedded, "nobody") == b"E"
    embedded.close()
    embedded.close()
    with pytest.raises(ShutdownError):
        embedded.connect()
    assert [thread.name for thread in threading.enumerate() if thread not in others] == []


@pytest.mark.slow
def test_data_directory_is_locked_while_open_and_can_be_reopened(tmp_path: Path) -> None:
    for _ in range(2):
        with open_embedded(str(tmp_path)) as embedded:
            assert greet(embedded) == b"R"
            with pytest.raises(StoreError, match="is in use by another node"):
                open_embedded(str(tmp_path))


def test_two_embedded_nodes_can_run_in_one_process() -> None:
    with open_embedded(None) as first, open_embedded(None) as second:
        assert (greet(first), greet(second)) == (b"R", b"R")


def test_open_embedded_raises_an_error_if_the_data_directory_is_a_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StoreError, match="cannot use the data directory"):
        open_embedded(str(tmp_path / "file"))
