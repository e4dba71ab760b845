"""Tests of a simulated machine's storage engine (which can lose writes in a crash), I/O worker and clocks."""

from __future__ import annotations

import functools
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from txndb.sim.machine.clocks import EPOCH_US, ClockOptions, SimClock
from txndb.sim.machine.engine import EngineStore
from txndb.sim.machine.iosim import IoOptions, SimIo
from txndb.sim.machine.loop import Incarnation, VirtualLoop
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine


def _put(key: bytes, value: bytes) -> WriteBatch:
    batch = WriteBatch()
    batch.put(key, value)
    batch.put(b"twin" + key, value)
    return batch


@pytest.mark.slow
@settings(max_examples=60)
@given(
    st.lists(st.sampled_from(["write", "sync", "crash", "kill", "close"]), min_size=1, max_size=40),
    st.integers(),
)
def test_p3_crash_loses_only_the_most_recent_unsynced_write_batches(steps: list[str], seed: int) -> None:
    store = EngineStore(MemoryEngine, Random(seed))
    engine = store.open(1000)
    written = synced = 0
    for step in steps:
        if step == "write":
            engine.write(_put(b"%06d" % written, b"v"))
            written += 1
        elif step == "sync":
            engine.sync()
            synced = written
        else:
            if step == "crash":
                store.crash()
            elif step == "kill":
                store.kill()
            else:
                engine.close()
            engine = store.open(1000)
            found = [key for key, _ in engine.iterate(b"0", b"9")]
            twins = [key for key, _ in engine.iterate(b"twin", b"twio")]
            assert found == [b"%06d" % i for i in range(len(found))]
            assert [b"twin" + key for key in found] == twins
            assert len(found) <= written
            assert len(found) >= synced
            if step != "crash":
                assert len(found) == written
            written = len(found)
            synced = min(synced, written) if step != "crash" else written


def test_p3_a_crash_loses_a_random_number_of_unsynced_write_batches() -> None:
    kept = set()
    for seed in range(40):
        store = EngineStore(MemoryEngine, Random(seed))
        engine = store.open(1000)
        for i in range(3):
            engine.write(_put(b"%d" % i, b"v"))
        store.crash()
        kept.add(len(list(store.open(1000).iterate(b"0", b"9"))))
    assert kept == {0, 1, 2, 3}


def test_p3_flushing_memtables_makes_earlier_writes_durable() -> None:
    store = EngineStore(MemoryEngine, Random(1))
    engine = store.open(10)
    engine.write(_put(b"k", b"v" * 20))
    assert engine.needs_flush()
    engine.flush_memtables()
    assert not engine.needs_flush()
    assert store.crash() == 0


def test_io_calls_run_in_order_and_take_simulated_time() -> None:
    loop = VirtualLoop()
    process = Incarnation(loop, "n1")
    io = SimIo(process, Random(3), IoOptions())
    log: list[tuple[str, int]] = []

    async def main() -> None:
        first, second = io.run(lambda: log.append(("one", loop.now_us))), io.run(lambda: 2)
        assert await second == 2
        log.append(("two answered", loop.now_us))
        await first

    task = process.spawn(main())
    loop.run_until_us(1_000_000)
    task.result()
    assert [name for name, _ in log] == ["one", "two answered"]
    assert log[1][1] >= 2 * 80
    loop.dispose()


def test_io_error_fails_the_future_but_other_exceptions_stop_the_loop() -> None:
    loop = VirtualLoop()
    process = Incarnation(loop, "n1")
    io = SimIo(process, Random(3), IoOptions())

    def broken() -> None:
        raise OSError(5, "Input/output error")

    async def main() -> None:
        await io.run(broken)

    task = process.spawn(main())
    loop.run_until_us(1_000_000)
    assert isinstance(task.exception(), OSError)
    pending = io.run(lambda: 1 // 0)
    with pytest.raises(ZeroDivisionError):
        loop.run_until_us(2_000_000)
    del pending
    loop.dispose()


def test_io_call_interrupted_by_a_crash_may_or_may_not_have_run() -> None:
    outcomes = set()
    for seed in range(50):
        loop = VirtualLoop()
        process = Incarnation(loop, "n1")
        done: list[int] = []
        io = SimIo(process, Random(seed), IoOptions(latency_min_us=100, latency_mean_us=1))
        future = io.run(functools.partial(done.append, 1))
        loop.run_until_us(50)
        process.kill()
        loop.run_until_us(1000)
        outcomes.add((bool(done), future.done()))  # type: ignore[attr-defined]
        loop.dispose()
    assert outcomes == {(True, False), (False, False)}


def test_stalled_disk_delays_io_calls() -> None:
    loop = VirtualLoop()
    process = Incarnation(loop, "n1")
    io = SimIo(process, Random(3), IoOptions())
    io.stall(2_000_000)
    finished: list[int] = []

    async def main() -> None:
        await io.run(lambda: None)
        finished.append(loop.now_us)

    process.spawn(main())
    loop.run_until_us(5_000_000)
    assert finished[0] > 2_000_000
    loop.dispose()


@settings(max_examples=40)
@given(st.integers(), st.sampled_from([0, 200, 20_000]), st.sampled_from([100, 100_000]))
def test_t1_clock_stays_within_its_error_bound_and_goes_back_only_when_stepped(
    seed: int, bound: int, drift: int
) -> None:
    loop = VirtualLoop()
    rng = Random(seed)
    clock = SimClock(loop, rng, ClockOptions(error_bound_us=bound, drift_ppm_max=drift, rate_ppm_max=20_000))
    wall = monotonic = 0
    for step in range(100):
        loop.run_until_us(loop.now_us + rng.randrange(1_000_000))
        assert abs(clock.wall_us() - EPOCH_US - loop.now_us) <= bound
        assert clock.monotonic_us() >= monotonic
        if step % 10:
            assert clock.wall_us() >= wall
        else:
            clock.step_within_bound(rng)
        wall, monotonic = clock.wall_us(), clock.monotonic_us()
    loop.dispose()
