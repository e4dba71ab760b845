"""Worker processes give the results and errors of a call in place, and their failures lose no task (rule Z7)."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.resources.limits import NodeLimits
from txndb.server.pool import core
from txndb.server.pool.core import WORKER_BYTES, ProcessPool


def with_pool(work, *, working_bytes=4 * WORKER_BYTES, **limits):
    """Run `work` with a pool and its budget, and return the lines that the pool has logged."""
    lines = []

    async def run():
        memory = MemoryBudget(NodeLimits(**limits), working_bytes=working_bytes)
        pool = ProcessPool(memory, lines.append)
        try:
            await work(pool, memory)
        finally:
            await pool.close()
        assert not memory.bytes

    asyncio.run(run())
    return lines


async def until(is_done):
    async with asyncio.timeout(30):
        while not is_done():  # noqa: ASYNC110 - another process signals no event
            await asyncio.sleep(0.005)


def is_running(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_worker_is_reused_counts_towards_the_budget_and_ends_when_idle(monkeypatch):
    async def work(pool, memory):
        with socket.socket() as client:
            client.set_inheritable(True)
            assert pool.has_workers()
            pid = await pool.run(os.getpid)
            with pytest.raises(ValueError, match="invalid literal"):
                await pool.run(partial(int, "x"))
            assert not await pool.run(partial(os.path.exists, f"/dev/fd/{client.fileno()}"))
        assert await pool.run(partial(bytes.upper, b"x" * 3_000_000)) == b"X" * 3_000_000
        monkeypatch.setattr(core, "IDLE_S", 0)
        assert await pool.run(os.getpid) == pid != os.getpid() and memory.bytes == WORKER_BYTES
        await until(lambda: not is_running(pid))
        assert not memory.bytes

    assert not with_pool(work)


@pytest.mark.slow
def test_task_of_a_dead_worker_is_repeated_once_and_then_runs_in_place():
    die_in_a_worker = partial(
        eval, f"__import__('os').getpid() == {os.getpid()} or __import__('os')._exit(9)", {}
    )

    async def work(pool, memory):
        pid = await pool.run(os.getpid)
        os.kill(pid, signal.SIGKILL)
        assert await pool.run(os.getpid) not in (pid, os.getpid())
        assert await pool.run(die_in_a_worker) is True

    assert len(with_pool(work)) == 3


@pytest.mark.slow
def test_canceled_task_ends_its_worker_and_does_not_answer_the_next_one():
    async def work(pool, memory):
        pid = await pool.run(os.getpid)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(pool.run(partial(time.sleep, 60)), 0.01)
        assert await pool.run(os.getpid) not in (pid, os.getpid())
        await until(lambda: not is_running(pid))

    with_pool(work)


def test_cache_gives_way_to_a_worker():
    async def work(pool, memory):
        cache = memory.open(MemoryKind.CATALOG_ROWS, None)
        cache.pin(2 * WORKER_BYTES)
        memory.evictors.append(lambda _bytes: cache.pin(0))
        assert pool.has_workers()

    assert not with_pool(work)


@pytest.mark.parametrize(
    ("options", "is_refused"), [({"worker_processes": 0}, False), ({"working_bytes": WORKER_BYTES}, True)]
)
def test_tasks_run_in_the_node_if_workers_are_turned_off_or_lack_memory(options, is_refused):
    async def work(pool, memory):
        memory.evictors.append(lambda _bytes: pytest.fail("a cache was emptied in vain"))
        assert not pool.has_workers() and await pool.run(os.getpid) == os.getpid()
        assert memory.metrics()["txndb_worker_refusals_total"] == (2 if is_refused else 0)

    assert ["Raise --memory" in line for line in with_pool(work, **options)] == ([True] if is_refused else [])


def test_node_uses_no_workers_of_another_installation(monkeypatch):
    async def work(pool, memory):
        assert [await pool.run(os.getpid), await pool.run(os.getpid)] == [os.getpid()] * 2

    monkeypatch.setattr(core, "code_identity", lambda: b"0.21.0")
    [line] = with_pool(work)
    assert "installed anew" in line


KILLED_NODE = """
import asyncio, os
from txndb.memory.budget import MemoryBudget
from txndb.server.pool.core import ProcessPool

async def main():
    print(await ProcessPool(MemoryBudget(working_bytes=1 << 30), print).run(os.getpid), flush=True)
    os.kill(os.getpid(), 9)

asyncio.run(main())
"""


@pytest.mark.slow
def test_worker_ends_with_its_node():
    # The worker shares the node's standard error, so this returns only when both have ended.
    done = subprocess.run(
        [sys.executable, "-c", KILLED_NODE], capture_output=True, timeout=60, cwd=Path(__file__).parents[2]
    )
    assert (done.returncode, done.stderr) == (-signal.SIGKILL, b"") and int(done.stdout)


def test_task_of_a_stopped_worker_is_repeated_once_the_worker_is_gone(monkeypatch):
    async def work(pool, memory):
        pid = await pool.run(os.getpid)
        os.kill(pid, signal.SIGSTOP)
        monkeypatch.setattr(core, "ANSWER_S", 0.01)
        async with asyncio.timeout(30):
            assert not await pool.run(partial(is_running, pid))

    assert "no answer" in with_pool(work)[0]
