"""A script that opens idle and busy SQL connections, and then disables the loopback interface.

Run it only in a private network namespace. It prints how many seconds the clients and the server took to detect the
outage. With the argument `real`, it uses the production timeouts instead of shortened ones.
"""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

from tests.support.pgwire.serving import Serving, serving
from txndb import aio
from txndb.client import OperationalError, connect
from txndb.client.waiting import finish
from txndb.host import silence
from txndb.pgwire import frontend


def lost_at(call: Callable[[], object]) -> float:
    try:
        call()
    except OperationalError:
        return time.monotonic()
    raise AssertionError("the call succeeded although the network is down")


def main() -> None:
    if sys.argv[1:] != ["real"]:
        vars(silence).update(SILENCE_S=1.5, LOOK_S=0.1, PROBE_S=1)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with serving() as server, ThreadPoolExecutor(8) as threads, asyncio.Runner() as loop:
        held, asking, idle = (connect(server.url, autocommit=True) for _ in range(3))
        awaiting = loop.run(aio.connect(server.url))
        idle.execute("BEGIN")
        deaf = socket.create_connection(("127.0.0.1", server.port))
        deaf.sendall(
            frontend.startup({"user": "root"}) + frontend.query("SELECT hex(zeroblob(100000))") * 200
        )
        flood = frontend.query("SELECT hang()") + frontend.query(" " * 100_000) * 300
        ends = {"held up": threads.submit(lost_at, lambda: finish(held._session.wire.roundtrip(flood)))}
        server.call(lambda: server.sessions[0].hanging.wait())
        assert not wait(ends.values(), 1.5 * silence.SILENCE_S).done, (
            "the client disconnected from a live server"
        )
        assert not any(session.closed for session in server.sessions), "the server disconnected a live client"

        subprocess.run(["ip", "link", "set", "lo", "down"], check=True)
        cut_s = time.monotonic()
        ends["asking"] = threads.submit(lost_at, lambda: asking.execute("SELECT 1"))
        ends["awaiting"] = threads.submit(lost_at, lambda: loop.run(awaiting.execute("SELECT 1")))
        ends["node"] = threads.submit(asyncio.run, all_closed_at(server))
        print(json.dumps({name: end.result() - cut_s for name, end in ends.items()}))


async def all_closed_at(server: Serving) -> float:
    while not all(session.closed for session in server.sessions):  # noqa: ASYNC110 (set by another thread)
        await asyncio.sleep(0.05)
    return time.monotonic()


if __name__ == "__main__":
    main()
