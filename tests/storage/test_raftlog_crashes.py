"""Crash tests of the Raft log, with crashes at any disk operation and during recovery.

Acknowledged writes must survive, each flush must be atomic, and no record may appear that was never written.
"""

from __future__ import annotations

from random import Random

import pytest

from tests.support.fuzz.budget import seeds
from tests.support.storage.log_model import Driver, check_equal, run_until_crash
from txndb.exceptions import StoreError
from txndb.sim.machine.disk import PowerLostError, SimDisk

pytestmark = pytest.mark.fuzz


def _recover_through_crashes(driver: Driver, *, power: bool) -> None:
    """Crash the disk and recover the log, injecting further crashes during some recovery attempts."""
    rng, disk = driver.rng, driver.disk
    while True:
        if power:
            disk.crash()
        else:
            disk.kill()
        if rng.random() < 0.4:
            disk.crash_at_operation = disk.operations + rng.randrange(1, 8)
        try:
            driver.recover()
        except PowerLostError:
            power = power or rng.random() < 0.7
            continue
        disk.crash_at_operation = 0
        return


def test_raft_log_survives_a_crash_at_any_disk_operation() -> None:
    for seed in seeds(25):
        rng = Random(f"attack {seed}")
        driver = Driver(rng, SimDisk(rng))
        for _ in range(25):
            driver.disk.crash_at_operation = driver.disk.operations + rng.randrange(1, 80)
            run_until_crash(driver, rng.randrange(1, 60))
            _recover_through_crashes(driver, power=rng.random() < 0.6)


def test_raft_log_recovers_after_failed_writes_and_syncs() -> None:
    """A failed write or sync is fatal. A restart recovers all acknowledged writes, with or without a power loss."""
    failures, chosen = 0, seeds(10)
    for seed in chosen:
        rng = Random(f"faults {seed}")
        driver = Driver(rng, SimDisk(rng))
        for _ in range(25):
            if rng.random() < 0.8:
                driver.disk.fail_next(rng.choice(("write", "short_write", "sync")))
            try:
                for _ in range(rng.randrange(1, 40)):
                    driver.step()
                    if rng.random() < 0.5:
                        driver.flush()
            except StoreError:
                failures += 1
                with pytest.raises(StoreError):
                    driver.log.begin_flush()
            if rng.random() < 0.5:
                driver.disk.kill()
            else:
                driver.disk.crash()
            driver.disk.faults.clear()
            driver.recover()
    assert failures > len(chosen)


def test_regularly_truncated_raft_log_keeps_few_segment_files() -> None:
    """Truncation lets the Raft log delete old segment files, and the remaining files suffice for recovery."""
    rng = Random("floors")
    driver = Driver(rng, SimDisk(rng))
    most = 0
    for _ in range(4000):
        driver.step()
        driver.flush()
        most = max(most, len(driver.disk.list()))
    check_equal(driver.log, driver.now)
    assert driver.log.floor > 50
    assert most < 40
    driver.log.close()
    driver.durable = driver.now
    driver.recover()
