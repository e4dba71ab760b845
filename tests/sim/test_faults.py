"""Simulated faults of the network, disks, clocks and clients, and the Raft log's detection of disk damage."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.sim.clients import Setting
from tests.support.sim.network import Net
from tests.support.storage.log_model import STORE_ID, TINY
from tests.support.storage.raft_log import append, flush, new_disk, open_log
from txndb.exceptions import CorruptionError, StoreError
from txndb.sim.clients import ClientBehavior, ClientOptions
from txndb.sim.machine import rot
from txndb.sim.machine.clocks import EPOCH_US, ClockOptions, SimClock
from txndb.sim.machine.disk import SimDisk
from txndb.sim.machine.engine import EngineStore
from txndb.sim.machine.loop import Incarnation, VirtualLoop
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.world import first_mismatch
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.raftlog import RaftLog

# -- network


@pytest.mark.parametrize("datagram", [False, True])
def test_damaged_frame_closes_the_connection_and_is_not_delivered(datagram: bool) -> None:
    net = Net(NetworkOptions(datagram=datagram))
    net.network.options = NetworkOptions(datagram=datagram, corrupt=1.0)
    net.send(1, 2, b"harmful")
    net.run(0.1)
    net.network.options = NetworkOptions(datagram=datagram)
    assert net.members[1].got == []
    assert net.members[0].downs == [2]
    assert net.members[1].downs == [1]
    net.run(2.0)
    net.send(1, 2, b"sound")
    net.run(0.1)
    assert net.members[1].got == [(1, b"sound")]
    assert net.loop.problems == []
    net.loop.dispose()


def test_stalled_network_link_delays_messages_in_one_direction_and_keeps_their_order() -> None:
    net = Net(NetworkOptions())
    net.network.clog([(1, 2)], 500_000)
    net.send(1, 2, b"a")
    net.send(1, 2, b"b")
    net.send(2, 1, b"c")
    net.run(0.3)
    assert (net.members[0].got, net.members[1].got) == ([(2, b"c")], [])
    net.run(0.3)
    assert net.members[1].got == [(1, b"a"), (1, b"b")]
    net.loop.dispose()


def test_new_frames_do_not_wait_behind_slow_ones_after_the_network_is_healed() -> None:
    """Regression for seed 500118: one frame took half a minute and blocked all later frames of its connection."""
    net = Net(NetworkOptions())
    net.network.slow([(1, 2)], 100_000.0)
    net.send(1, 2, b"slow")
    net.run(0.001)
    net.network.heal(NetworkOptions())
    net.run(1.0)
    net.send(1, 2, b"quick")
    net.run(0.1)
    assert net.members[1].got == [(1, b"quick")]
    net.loop.dispose()


# -- disks


def _disk_with_log(seed: int) -> SimDisk:
    """Return the simulated disk of a killed process, which holds a Raft log of several segments.

    The log ends with a record that says that all earlier writes were synced, so damage to them counts as corruption and
    not as a torn write.
    """
    disk = new_disk(seed)
    log = open_log(disk, create=True)
    for first in range(1, 40, 3):
        append(log, 1, first, first + 2)
        flush(log)
    flush(log, attest=True)
    disk.kill()
    return disk


@pytest.mark.parametrize("seed", range(60))
def test_p6_opening_the_log_detects_damage_to_bytes_recorded_as_synced(seed: int) -> None:
    disk = _disk_with_log(seed)
    assert rot.damage(disk, Random(seed))
    with pytest.raises(CorruptionError):
        open_log(disk)


@pytest.mark.parametrize("seed", range(40))
def test_p6_opening_the_log_detects_a_synced_write_that_landed_at_the_wrong_place_on_disk(seed: int) -> None:
    disk = new_disk(seed)
    log = open_log(disk, create=True)
    misdirected_flush = Random(seed).randrange(2, 9)
    for number in range(1, 12):
        if number == misdirected_flush:
            disk.fail_next("misdirect")
        append(log, 1, number, number)
        flush(log)
    assert disk.misdirected is not None
    assert disk.misdirected[0] in disk.list()
    disk.kill()
    if rot.is_found_at_open(disk):
        with pytest.raises((CorruptionError, StoreError)):
            open_log(disk)


def test_last_log_flush_written_to_the_wrong_place_is_classified_as_undetectable() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    append(log, 1, 1, 1)
    flush(log)
    disk.fail_next("misdirect")
    append(log, 1, 2, 2)
    flush(log)
    disk.kill()
    assert disk.misdirected is not None
    assert not rot.is_found_at_open(disk)


def test_disk_holds_no_raft_log_records_until_entries_are_flushed() -> None:
    disk = new_disk()
    log = open_log(disk, create=True)
    assert not rot.holds_records(disk)
    append(log, 1, 1, 1)
    flush(log)
    assert rot.holds_records(disk)


def test_copies_of_a_disk_and_an_engine_survive_wiping_the_originals() -> None:
    disk = _disk_with_log(1)
    copy = disk.copy(Random(2))
    disk.wipe()
    assert disk.list() == []
    RaftLog.open(copy, STORE_ID, create=False, rand_bytes=Random(7).randbytes, options=TINY)
    store = EngineStore(MemoryEngine, Random(1))
    batch = WriteBatch()
    batch.put(b"k", b"v")
    store.open(1000).write(batch)
    other = store.copy(Random(2))
    store.wipe()
    assert other.open(1000).get(b"k") == b"v"
    assert store.open(1000).get(b"k") is None


def test_injected_engine_sync_failure_occurs_only_once() -> None:
    store = EngineStore(MemoryEngine, Random(1))
    engine = store.open(1000)
    store.fail_next_sync = True
    with pytest.raises(StoreError) as caught:
        engine.sync()
    assert isinstance(caught.value.__cause__, OSError)
    engine.sync()


# -- clocks


def test_clock_error_bound_grows_when_synchronization_is_lost_but_not_when_the_clock_jumps() -> None:
    loop = VirtualLoop()
    clock = SimClock(loop, Random(1), ClockOptions(error_bound_us=0))
    clock.jump(5_000_000)
    assert clock.beyond
    assert (clock.wall_us(), clock.error_us()) == (EPOCH_US + 5_000_000, 0)
    clock.lose_bound(9_000_000)
    assert clock.error_us() == 9_000_000
    clock.jump(0)
    clock.lose_bound(0)
    assert not clock.beyond
    assert clock.error_us() == 0


# -- clients


def test_client_that_disconnects_during_commit_records_an_unknown_outcome() -> None:
    outcomes = set()
    for seed in range(12):  # With some seeds the response arrives before the client disconnects.
        setting = Setting()
        setting.client.behavior = ClientBehavior(ClientOptions(hang_up=1.0), Random(seed))
        outcomes.add(setting.transact()[-1])
        assert ("cancel" in setting.log) == (setting.history.ops[-1].type == "info")
    assert outcomes == {"ok", "info"}


def test_slow_client_keeps_its_transaction_open() -> None:
    setting = Setting()
    setting.client.behavior = ClientBehavior(ClientOptions(dawdle=1.0, dawdle_max_us=900_000), Random(1))
    before_us = setting.loop.now_us
    assert setting.transact()[-1] == "ok"
    assert setting.history.ops[-1].time_us - before_us > 100_000


# -- safety checks


def test_after_event_hook_runs_only_for_a_live_process() -> None:
    loop = VirtualLoop()
    process = Incarnation(loop, "n1.1")
    seen: list[int] = []
    loop.after_event = lambda incarnation: seen.append(loop.now_us)
    process.call_soon(lambda: None)
    loop.call_at_us(5, process.kill, context=process.context)
    loop.call_soon(lambda: None)
    loop.run_until_us(10)
    assert seen == [0]
    loop.dispose()


@pytest.mark.parametrize(
    ("one", "other", "index"),
    [
        ({}, {1: (1, b"a")}, 0),
        ({1: (1, b"a"), 2: (2, b"b")}, {1: (1, b"a"), 2: (3, b"x")}, 0),
        ({1: (1, b"a"), 2: (2, b"b")}, {1: (1, b"x"), 2: (2, b"b")}, 1),
        ({1: (1, b"a"), 2: (2, b"b")}, {1: (2, b"a"), 2: (2, b"b")}, 1),
        ({1: (1, b"a"), 2: (2, b"b")}, {2: (2, b"c")}, 2),
    ],
)
def test_log_comparison_finds_violations_of_rafts_log_matching_property(
    one: dict[int, tuple[int, bytes]], other: dict[int, tuple[int, bytes]], index: int
) -> None:
    assert first_mismatch(one, other) == index
