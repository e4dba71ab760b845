"""Ends the use of a node's catalog leases, by wounding some transactions and waiting for the others (rule D2).

In this module, `age` is the age of the DDL. `local_ddl` is its transaction if that runs on this node: it uses a lease
too, and must not wait for itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping
from enum import Enum, auto
from typing import Final

from txndb.cluster.catalogleases.shares import HeldLease, LatestUse, UserLease
from txndb.cluster.catalogleases.table import LeaseTable
from txndb.cluster.catalogleases.waits import check_ddl_may_wait
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import KEY_MAX, TABLES, decode_table_prefix, prefix_end
from txndb.exceptions import InternalError, reasons
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.readset import LookupKey, lookup_keys, writers_of
from txndb.txn.attempt import Attempt
from txndb.txn.coordinator import Transaction
from txndb.txn.locks import yielding

OLDEST_AGE: Final[Age] = (Timestamp(0), b"")
"""An age that wounds every transaction."""
USERS_POLL_S: Final = 0.002
KEYS_PER_TURN = 20_000
BLOCKED_DDL_MAX: Final = 64
"""A transaction remembers about this many DDL transactions that have waited for it, to find deadlocks with them."""
CHECK_TURNS: Final = 50
"""A waiting DDL validates its locks once in this many polls, as that costs a request to every range it locked."""


class Conflict(Enum):
    """What a DDL does about a transaction that uses a catalog object that the DDL changes."""

    WAIT = auto()
    WOUND = auto()
    """The user yields or is aborted. If it has already sent its commit, it is waited for instead."""


class Users:
    """The read-write transactions that use the leases of one node."""

    def __init__(self, node: NodeRole, table: LeaseTable, latest_use: LatestUse) -> None:
        self._node = node
        self._table = table
        self._latest_use = latest_use

    def has_older(
        self,
        objects: frozenset[LookupKey],
        age: Age,
        *,
        local_ddl: Transaction | None = None,
        takes_metadata_lock: bool = False,
    ) -> bool:
        """Return whether a running transaction that is older than the DDL uses one of these objects.

        The DDL waits for such a transaction, so one that has only read starts its delay for yielding (K10).
        See `ChangeNotice` for `takes_metadata_lock`.
        """
        earliest = self._node.clock.earliest()
        if takes_metadata_lock and self._latest_use.inherited_ts >= earliest:
            return True
        older_ages = {
            user.age
            for lease in self._table.leases()
            for user in lease.users
            if user.age is not None
            and user.age < age
            and not (takes_metadata_lock and user.no_wound)
            and user.uses_singly(objects)
            and user.not_after >= earliest
        }
        return bool(self._wound_users(dict.fromkeys(older_ages, Conflict.WAIT), age, local_ddl))

    def without_wounds(self) -> list[tuple[UserLease, Attempt]]:
        """Return the no-wound transactions that can still commit."""
        users = [user for lease in self._table.leases() for user in lease.users if user.no_wound]
        attempts = {attempt.age: attempt for attempt in self._live_attempts()} if users else {}
        return [(user, attempts[user.age]) for user in users if user.age is not None and user.age in attempts]

    def oldest_running(self, lease: HeldLease, *, excluding: Collection[Age]) -> Age | None:
        """Return the age of the oldest user of a lease that has yet to send its commit."""
        ages = [user.age for user in lease.users if user.age is not None]
        if not ages:
            return None
        running = {attempt.age for attempt in self._live_attempts() if not attempt.state.is_sealed}
        return min((age for age in ages if age in running and age not in excluding), default=None)

    async def drain_objects(
        self,
        number: int,
        objects: frozenset[LookupKey],
        age: Age,
        *,
        local_ddl: Transaction | None = None,
        is_private: bool = False,
    ) -> Timestamp:
        """End the leases up to `number` for these objects only, wounding or waiting for their users (D9).

        Return a timestamp at or above the objects' last use, which the DDL must commit above (D4).
        """

        def find_conflicts() -> dict[Age, Conflict]:
            return {
                user.age: Conflict.WOUND if user.age > age or not user.uses_singly(objects) else Conflict.WAIT
                for user in self._unexpired_users(self._table.leases(number))
                if user.age is not None and user.uses(objects)
            }

        async for some in _in_turns(objects):
            self._table.close_objects(number, some)
        await self._resolve_conflicts(find_conflicts, age, local_ddl)
        used_ts = Timestamp(0)
        async for some in _in_turns(objects):
            # Snapshots may use an object until it has ended, so the bound is taken anew after each pause.
            used_ts = max(used_ts, self._latest_use.upper_bound(is_private=is_private))
            self._table.end_objects(number, some, used_ts)
        return used_ts

    async def drain_leases(self) -> Timestamp:
        """End all leases entirely, for a stopping node. Return a bound on their last use (D4)."""

        def find_conflicts() -> dict[Age, Conflict]:
            users = self._unexpired_users(self._table.leases())
            return {user.age: Conflict.WOUND for user in users if user.age is not None}

        for lease in self._table.leases():
            lease.end_reason = reasons.LEASE_GIVEN_UP
        self._table.revoke()
        await self._resolve_conflicts(find_conflicts, OLDEST_AGE, None, reasons.LEASE_GIVEN_UP)
        used_ts = self._latest_use.upper_bound()
        self._table.end_revoked(used_ts)
        return used_ts

    async def _resolve_conflicts(
        self,
        find_conflicts: Callable[[], Mapping[Age, Conflict]],
        age: Age,
        local_ddl: Transaction | None,
        reason: str = reasons.SCHEMA_CHANGED,
    ) -> None:
        """Wound or wait for the transactions that `find_conflicts` reports, until none of them can still commit."""
        polls = 0
        since_us = self._node.env.time.monotonic_us()
        while self._wound_users(find_conflicts(), age, local_ddl, reason):
            await asyncio.sleep(USERS_POLL_S)
            polls += 1
            if local_ddl is not None and polls % CHECK_TURNS == 0:
                await check_ddl_may_wait(self._node, local_ddl, since_us)

    def _wound_users(
        self,
        conflicts: Mapping[Age, Conflict],
        age: Age,
        local_ddl: Transaction | None,
        reason: str = reasons.SCHEMA_CHANGED,
    ) -> list[Attempt]:
        """Wound the users that lose to the DDL, and return those that it must wait for."""
        if not conflicts:
            return []
        blockers = []
        for attempt in self._live_attempts(local_ddl):
            conflict = conflicts.get(attempt.age)
            if conflict is Conflict.WOUND and not attempt.state.is_sealed:
                if not yielding.try_yield(self._node, attempt):
                    attempt.on_wound(reason)
            elif conflict is not None:
                yielding.on_obstruction(self._node, attempt)
                blockers.append(attempt)
                if age[0] not in attempt.waits.blocked_ddl_ages:
                    attempt.waits.blocked_ddl_ages = (
                        *attempt.waits.blocked_ddl_ages[-BLOCKED_DDL_MAX:],
                        age[0],
                    )
        return blockers

    def _unexpired_users(self, leases: list[HeldLease]) -> list[UserLease]:
        """Return the read-write transactions of the given leases, skipping expired leases, which permit no
        commit (D1).
        """
        earliest = self._node.clock.earliest()
        return [user for lease in leases if lease.not_after >= earliest for user in lease.users]

    def _live_attempts(self, local_ddl: Transaction | None = None) -> list[Attempt]:
        """Return this node's attempts that can still commit, except the DDL's own."""
        own = None if local_ddl is None else local_ddl.attempt
        return [
            attempt
            for attempt in self._node.transactions.values()
            if attempt.can_commit and attempt is not own
        ]

    def validate(self) -> None:
        """Raise `InternalError` if a transaction ignores changes of a table that it has written (invariant 9)."""
        for user, attempt in self.without_wounds():
            lookups = user.lookups
            if lookups is None or user.runs_ddl or lookups.is_exact or not attempt.buffer.has_writes:
                continue
            for table in map(user.catalog.descriptors.get, _written_table_ids(attempt)):
                if not isinstance(table, TableDesc) or table.strategy:
                    continue
                if not user.uses((writers_of(table.id), *lookup_keys(table))):
                    raise InternalError(
                        f'catalog leases, invariant 9: transaction {user.age} has written to "{table.name}", '
                        "but does not count as one of its writers"
                    )


def _written_table_ids(attempt: Attempt) -> Iterator[int]:
    start = TABLES
    while (key := attempt.buffer.first_key(start, KEY_MAX)) is not None:
        if (prefix := decode_table_prefix(key)) is None:
            return
        table_id, _, length = prefix
        yield table_id
        start = prefix_end(key[:length])


async def _in_turns(objects: frozenset[LookupKey]) -> AsyncIterator[Collection[LookupKey]]:
    """Yield the keys in at least one piece, and let other tasks run between the pieces."""
    keys = list(objects)
    for start in range(0, len(keys) or 1, KEYS_PER_TURN):
        if start:
            await asyncio.sleep(0)
        yield keys[start : start + KEYS_PER_TURN]
