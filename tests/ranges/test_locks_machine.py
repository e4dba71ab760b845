"""Under random sequences of lock requests, the lock table keeps its invariants and transactions make progress."""

from __future__ import annotations

from tests.support.ranges.lock_machine import LockMachine

TestLockMachine = LockMachine.TestCase
