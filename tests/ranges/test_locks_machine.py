"""Random sequences of requests keep the lock table valid and make progress."""

from __future__ import annotations

from tests.support.ranges.lock_machine import LockMachine

TestLockMachine = LockMachine.TestCase
