"""Tests of the I/O workers, the in-memory disk, and the event loop's exception handler."""

from __future__ import annotations

import asyncio
import threading

import pytest

from txndb.exceptions import StoreError
from txndb.server.disk.io import InlineIo, ThreadIo
from txndb.server.disk.memory import MemoryDisk
from txndb.server.environment import exception_handler


def test_io_thread_runs_calls_in_order_and_propagates_errors() -> None:
    async def scenario() -> None:
        io = ThreadIo("test-io")
        ran: list[int] = []
        completed: list[int] = []
        threads: set[str] = set()

        def call(i: int) -> int:
            threads.add(threading.current_thread().name)
            ran.append(i)
            if i % 10 == 3:
                raise OSError(i)
            return i

        futures = [io.run(lambda i=i: call(i)) for i in range(1000)]  # type: ignore[misc]
        for i, future in enumerate(futures):
            future.add_done_callback(lambda _, i=i: completed.append(i))  # type: ignore[misc]
        futures[7].cancel()
        results = await asyncio.gather(*futures, return_exceptions=True)
        assert ran == list(range(1000))
        assert [c for c in completed if c != 7] == [i for i in range(1000) if i != 7]
        assert threads == {"test-io"}
        assert isinstance(results[3], OSError)
        assert results[999] == 999
        await io.close()
        await io.close()
        with pytest.raises(RuntimeError):
            io.run(lambda: None)

    asyncio.run(scenario())


def test_inline_io_worker_runs_each_call_synchronously() -> None:
    async def scenario() -> None:
        io, ran = InlineIo(), list[str]()
        first = io.run(lambda: ran.append("call"))
        assert ran == ["call"]
        assert first.done()

        def broken() -> None:
            raise OSError("broken")

        with pytest.raises(OSError, match="broken"):
            await io.run(broken)
        await io.close()

    asyncio.run(scenario())


def test_closing_the_io_thread_waits_for_its_queued_calls() -> None:
    async def scenario() -> None:
        io, ran = ThreadIo("test-io"), list[int]()
        release = threading.Event()
        first = io.run(release.wait)
        for i in range(20):
            io.run(lambda i=i: ran.append(i))  # type: ignore[misc]
        release.set()
        await io.close()
        assert first.done()
        assert ran == list(range(20))

    asyncio.run(scenario())


def test_memory_disk_behaves_like_a_file_system() -> None:
    disk = MemoryDisk()
    file = disk.create("b")
    file.pwrite(b"xyz", 2)
    assert (file.size(), file.pread(10, 1), file.pread(1, 9)) == (5, b"\0xyz", b"")
    disk.create("a").pwrite(b"1", 0)
    assert disk.list() == ["a", "b"]
    disk.rename("a", "b")
    assert disk.open("b").pread(9, 0) == b"1"
    disk.unlink("b")
    for call in (disk.open, disk.unlink):
        with pytest.raises(FileNotFoundError):
            call("b")
    disk.create("c")
    with pytest.raises(FileExistsError):
        disk.create("c")


def test_event_loop_treats_callback_and_storage_errors_as_fatal_but_not_connection_errors() -> None:
    async def scenario() -> list[BaseException]:
        loop = asyncio.get_running_loop()
        fatal: list[BaseException] = []
        loop.set_exception_handler(exception_handler(fatal.append))

        def broken() -> None:
            raise KeyError("half a step")

        loop.call_soon(broken)
        await asyncio.sleep(0)
        call = loop.call_exception_handler
        call({"message": "m", "exception": ConnectionResetError(), "transport": None, "protocol": None})
        call({"message": "m", "exception": StoreError("disk"), "transport": None, "protocol": None})
        call({"message": "m", "exception": ValueError(), "task": None})
        call({"message": "m"})
        return fatal

    assert [type(error) for error in asyncio.run(scenario())] == [KeyError, StoreError]
