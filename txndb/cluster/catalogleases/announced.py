"""The metadata locks that DDL has announced to this node, and the no-wound transactions that wait for them (rule Y5).

A lock has *granted* keys, and perhaps a request for *wanted* ones. A transaction that holds one of the wanted keys is a
*present user*: the request waits for it, and it may go on. Any other statement that needs one of the keys waits here.

No safety depends on this table, which is kept in memory only. If a node misses an announcement, the DDL's commit wounds
or waits for that node's users as for serializable ones (rule D2).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from txndb.cluster.catalogleases.messages import LockAnnouncement, LockUsers
from txndb.cluster.catalogleases.shares import UserLease
from txndb.cluster.catalogleases.users import Users
from txndb.cluster.catalogleases.waits import wait_briefly
from txndb.cluster.role import NodeRole
from txndb.exceptions import LockTimeoutError, reasons
from txndb.ranges.api import WaitPolicy
from txndb.sql.catalog.activity import MetadataWait
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.readset import is_writers_key
from txndb.sql.catalog.uses import NO_KEYS, Keys, locked_relations
from txndb.txn.attempt import Attempt

LIFETIME_US: Final = 3_000_000
"""A node forgets a lock that has not been announced again for this long."""
CHECK_US: Final = 250_000
"""How often a waiter checks its timeout, and whether it was wounded."""


@dataclass(eq=False)
class AnnouncedLock:
    """One transaction's metadata lock."""

    announcement: LockAnnouncement
    granted: Keys = NO_KEYS
    wanted: Keys = NO_KEYS
    relation_ids: set[int] = field(default_factory=set)
    passing: set[Waiter] = field(default_factory=set)
    """The waiters that go before the request, which therefore waits for them too."""
    outlasting: set[UserLease] | None = None
    """While the request is withdrawn, the users that have outlasted it."""
    gave_way: dict[Age | None, Keys] = field(default_factory=dict)
    """The granted keys that aborted statements waited for. Their next attempts wait before any look-up."""
    waits_for_finished: bool = True
    """Whether the request waits for finished queries. If writers are shut out meanwhile, only its first try does."""

    @property
    def age(self) -> Age:
        return self.announcement.age

    def set_keys(self, granted: Keys, wanted: Keys) -> None:
        """Replace the keys. Only new ones are parsed, because a migration's lock grows with each table or partition."""
        if granted is self.granted and not self.wanted:
            self.relation_ids.update(locked_relations(wanted))
        elif self.granted <= granted and self.wanted - granted <= wanted:
            self.relation_ids.update(locked_relations((granted - self.granted | wanted) - self.wanted))
        else:
            self.relation_ids = set(locked_relations(granted | wanted))
        self.granted = granted
        self.wanted = wanted


@dataclass(eq=False)
class Waiter:
    """A statement that needs some keys."""

    user: UserLease
    keys: Keys


class AnnouncedLocks:
    """The metadata locks of all nodes, as this node has heard of them."""

    def __init__(self, node: NodeRole, users: Users) -> None:
        self._node = node
        self._users = users
        self.locks: dict[bytes, AnnouncedLock] = {}
        self.locked_ids: set[int] = set()
        self.change_count = 0
        """How often the locked keys have changed."""
        self._heard: dict[bytes, tuple[int, int]] = {}
        """The number and the time of each owner's latest announcement, also for some time after a release."""
        self.waiters: dict[UserLease, Waiter] = {}
        self._changed: asyncio.Future[None] | None = None

    # -- announcements -------------------------------------------------------------------------------------

    def on_announcement(self, announcement: LockAnnouncement) -> LockUsers:
        """Bring a lock up to date, and report whether its request has to wait for this node."""
        now_us = self._node.env.time.monotonic_us()
        latest_number, _ = self._heard.get(announcement.owner, (0, 0))
        if announcement.number > latest_number:
            self._heard[announcement.owner] = announcement.number, now_us
            self._update(announcement)
        lock = self.locks.get(announcement.owner)
        blockers = [] if lock is None else list(self._blockers(lock))
        are_waiting = any(
            user in self.waiters or attempt.waits.pending_request for user, attempt, _ in blockers
        )
        return LockUsers(announcement.request, len(blockers), are_waiting)

    def _update(self, announcement: LockAnnouncement) -> None:
        lock = self.locks.setdefault(announcement.owner, AnnouncedLock(announcement))
        is_new = not lock.wanted
        is_granted_known = bool(lock.granted) and announcement.granted == lock.announcement.granted
        keys = (
            lock.granted if is_granted_known else frozenset(announcement.granted),
            frozenset(announcement.wanted),
        )
        lock.announcement = announcement
        if keys != (lock.granted, lock.wanted):
            lock.set_keys(*keys)
            self._on_keys_changed()
        if announcement.is_withdrawn:
            lock.passing.clear()
            lock.waits_for_finished = not lock.granted
            if lock.outlasting is None:
                lock.outlasting = {user for user, _, _ in self._blockers(lock)}
        else:
            lock.outlasting = None
            lock.waits_for_finished |= is_new
            self._choose_passing(lock, is_new=is_new)
        self._abort_deadlocked(lock)
        if not (lock.granted or lock.wanted):
            del self.locks[announcement.owner]
        self._wake()

    def _choose_passing(self, lock: AnnouncedLock, *, is_new: bool) -> None:
        """Let waiters go before a request if they came first, or if it is the request that deadlocks them."""
        for waiter in self.waiters.values():
            if lock.wanted.isdisjoint(waiter.keys) or self._waits_for_grant(waiter, lock):
                lock.passing.discard(waiter)
            elif waiter.user.attempt in lock.announcement.in_cycle:
                if any(self._waits_for_grant(waiter, other) for other in self.locks.values()):
                    lock.passing.discard(waiter)
                else:
                    lock.passing.add(waiter)
            elif is_new:
                lock.passing.add(waiter)

    def _abort_deadlocked(self, lock: AnnouncedLock) -> None:
        """Abort the users that give way in a deadlock with a request, so that the migration can go on.

        The server repeats an autocommit statement, whose client notices nothing. Under snapshot isolation, a waiter
        cannot give up the look-ups that the lock's owner waits for (rule Y7).
        """
        for user, attempt, _ in self._blockers(lock):
            waiter = self.waiters.get(user)
            is_repeated = attempt.waits.is_repeated and attempt.meta.attempt in lock.announcement.deadlocked
            if is_repeated or (user.lookups is None and waiter and self._waits_for_grant(waiter, lock)):
                if waiter is not None and attempt.waits.is_repeated:
                    lock.gave_way[user.age] = waiter.keys & lock.granted
                attempt.on_wound(reasons.SCHEMA_CHANGED)

    def forget_silent(self) -> None:
        """Forget the locks of silent owners."""
        now_us = self._node.env.time.monotonic_us()
        for owner, (_, heard_us) in list(self._heard.items()):
            if now_us - heard_us > LIFETIME_US:
                del self._heard[owner]
                if self.locks.pop(owner, None) is not None:
                    self._on_keys_changed()
                    self._wake()

    def _on_keys_changed(self) -> None:
        self.change_count += 1
        self.locked_ids = set[int]().union(*(lock.relation_ids for lock in self.locks.values()))

    def _wake(self) -> None:
        if self._changed is not None:
            self._changed.set_result(None)
            self._changed = None

    # -- who waits for whom --------------------------------------------------------------------------------

    def _blockers(self, lock: AnnouncedLock) -> Iterator[tuple[UserLease, Attempt, bool]]:
        """Yield the transactions that a request waits for, each with whether that wait could be avoided."""
        for user, attempt in self._users.without_wounds() if lock.wanted else ():
            if user.age == lock.age or (lock.outlasting is not None and user not in lock.outlasting):
                continue
            if user.uses(lock.wanted):
                yield user, attempt, False
                continue
            waiter = self.waiters.get(user)
            # A waiter keeps its place while it plans again, but may then queue for a lock of this request's owner.
            has_moved_on = waiter is not None and (
                attempt.waits.pending_request or attempt.waits.requests_metadata_lock
            )
            if not has_moved_on and self._goes_first(user, waiter, lock):
                yield user, attempt, True

    def _goes_first(self, user: UserLease, waiter: Waiter | None, lock: AnnouncedLock) -> bool:
        """Return whether a request waits for a transaction that holds none of its keys."""
        if waiter in lock.passing:
            return True
        if user.lookups is None or not lock.waits_for_finished or user.attempt in lock.announcement.in_cycle:
            return False
        return user.lookups.has_seen(lock.wanted) and not (waiter and self._waits_for_grant(waiter, lock))

    def _waits_for_grant(self, waiter: Waiter, lock: AnnouncedLock) -> bool:
        return not lock.granted.isdisjoint(waiter.keys) and not waiter.user.uses(lock.granted)

    def _obstacles(self, waiter: Waiter) -> Iterator[tuple[AnnouncedLock, bool]]:
        """Yield the locks that a statement must wait for, each with whether it could pass."""
        user = waiter.user
        for lock in self.locks.values():
            if lock.age == user.age:
                continue
            if self._waits_for_grant(waiter, lock):
                yield lock, False
            elif (
                lock.outlasting is None
                and not lock.wanted.isdisjoint(waiter.keys)
                and not (user.uses(lock.wanted) or self._goes_first(user, waiter, lock))
            ):
                yield lock, True

    def waits(self) -> Iterator[MetadataWait]:
        """Yield the waits of this node's transactions for locks, and those of requests for these transactions."""
        for waiter in self.waiters.values():
            for lock, is_avoidable in self._obstacles(waiter):
                keys = waiter.keys & (lock.granted | lock.wanted)
                object_id = min(
                    locked_relations(keys) or locked_relations(lock.granted | lock.wanted), default=0
                )
                owner = lock.announcement.owner
                yield MetadataWait(
                    waiter.user.attempt,
                    owner,
                    is_avoidable,
                    is_request=False,
                    object_id=object_id,
                    writes=any(map(is_writers_key, keys)),
                )
        for owner, lock in self.locks.items():
            for _, attempt, is_avoidable in self._blockers(lock):
                yield MetadataWait(owner, attempt.meta.attempt, is_avoidable, is_request=True)

    # -- statements ----------------------------------------------------------------------------------------

    def _waiter_for(self, user: UserLease, keys: Keys) -> Waiter:
        """Several transactions may lock the same keys. Their row locks then decide which of them may write."""
        own = self.locks.get(user.attempt)
        for lock in self.locks.values():
            if user.age in lock.gave_way:
                keys |= lock.gave_way[user.age]
        waiter = self.waiters.get(user) or Waiter(user, keys)
        waiter.keys = keys if own is None else keys - own.granted
        return waiter

    def admits(self, user: UserLease, keys: Keys) -> bool:
        """Return whether a statement may take these keys now, which ends its wait."""
        if next(self._obstacles(self._waiter_for(user, keys)), None) is not None:
            return False
        self.leave(user)
        return True

    async def wait(self, user: UserLease, keys: Keys, lock_timeout_us: int) -> None:
        """Wait until `admits` would hold. The statement keeps its place while it plans again.

        Without a `lock_timeout_us`, the node's limit applies to the time in which a blocker is idle (rule Y8).
        """
        waiter = self.waiters[user] = self._waiter_for(user, keys)
        try:
            await self._wait(waiter, lock_timeout_us)
        except BaseException:
            self.leave(user)
            raise

    async def _wait(self, waiter: Waiter, lock_timeout_us: int) -> None:
        node = self._node
        own = node.transactions.get(waiter.user.attempt)
        left_us = lock_timeout_us or (node.limits.lock_wait_us if own is None else own.waits.timeout_us)
        is_limited = left_us > 0
        while obstacles := [lock for lock, _ in self._obstacles(waiter)]:
            if (attempt := node.transactions.get(waiter.user.attempt)) is not None:
                attempt.check_not_wounded()
                if attempt.waits.policy == WaitPolicy.NOWAIT:
                    raise LockTimeoutError("could not obtain lock")
            if is_limited and left_us <= 0:
                raise LockTimeoutError(detail="It waited for a schema change or for LOCK TABLE.")
            since_us = node.env.time.monotonic_us()
            self._changed = self._changed or asyncio.get_running_loop().create_future()
            await wait_briefly(self._changed, min(CHECK_US, left_us) if is_limited else CHECK_US)
            await asyncio.sleep(0)  # Statements that wait for admission go first.
            if lock_timeout_us or not all(lock.announcement.is_working for lock in obstacles):
                left_us -= node.env.time.monotonic_us() - since_us

    def leave(self, user: UserLease) -> None:
        """Note that a statement has got its keys, or has ended."""
        if (waiter := self.waiters.pop(user, None)) is not None:
            for lock in self.locks.values():
                lock.passing.discard(waiter)
