"""Metered processes, whose work takes virtual time."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from txndb.sim.machine.loop import Incarnation, VirtualLoop


@pytest.fixture
def process() -> Iterator[Incarnation]:
    loop = VirtualLoop()
    incarnation = Incarnation(loop, "metered")
    incarnation.meter(callback_us=10)
    yield incarnation
    loop.dispose()


def schedule_work(process: Incarnation, costs_us: list[int]) -> list[tuple[int, int]]:
    """Schedule a callback for each cost, and return the list that receives their numbers and starting times."""
    starts = []

    def work(number: int) -> None:
        starts.append((number, process.loop.now_us))
        process.processor.charge(costs_us[number])

    for number in range(len(costs_us)):
        process.call_soon(work, number)
    return starts


def test_callback_waits_for_the_cost_of_the_earlier_ones(process):
    starts = schedule_work(process, [500, 0, 1])
    process.loop.run_until_us(1_000)
    assert starts == [(0, 0), (1, 510), (2, 520)]
    assert process.processor.used_us == 531


def test_idle_time_is_not_saved_up(process):
    process.loop.run_until_us(1_000)
    starts = schedule_work(process, [100, 0])
    process.loop.run_until_us(2_000)
    assert starts == [(0, 1_000), (1, 1_110)]


def test_busy_process_delays_its_own_timers_but_no_other_process(process):
    loop = process.loop
    fired = []
    for owner in (process, Incarnation(loop, "other")):
        loop.call_at_us(100, lambda name=owner.name: fired.append((name, loop.now_us)), context=owner.context)
    schedule_work(process, [500])
    loop.run_until_us(1_000)
    assert fired == [("other", 100), ("metered", 510)]


def test_callback_that_is_cancelled_while_it_waits_costs_nothing(process):
    schedule_work(process, [500])
    cancelled = process.call_soon(pytest.fail, "a cancelled callback ran")
    starts = schedule_work(process, [0])
    process.loop.run_until_us(100)
    cancelled.cancel()
    process.loop.run_until_us(1_000)
    assert starts == [(0, 510)]


def test_pause_keeps_the_order_and_the_costs_of_waiting_callbacks(process):
    starts = schedule_work(process, [500, 100, 0])
    process.loop.run_until_us(100)
    process.pause()
    later_starts = schedule_work(process, [0])
    process.loop.run_until_us(2_000)
    process.resume()
    process.loop.run_until_us(3_000)
    assert starts + later_starts == [(0, 0), (1, 2_000), (2, 2_110), (0, 2_120)]


def test_waiting_callbacks_of_a_killed_process_never_run(process):
    starts = schedule_work(process, [500, 0])
    process.loop.run_until_us(100)
    process.kill()
    process.loop.run_until_us(1_000)
    assert starts == [(0, 0)]
