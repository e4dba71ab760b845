"""Decides whether a store accepts new data: its disk must have room, and its engine must keep up (rule P1).

A fast load could fill a disk between two measurements, so accepted data is charged against the space that was free. The
charges are pessimistic. When they use up that space, writes therefore only pause, and a new measurement decides.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store.disk_watch import DiskWatch
from txndb.cluster.replicas.store.slots import Slot
from txndb.raft.types import KIND_NORMAL, Entry
from txndb.ranges.command import decode_command
from txndb.ranges.replica import (
    ENGINE_COPIES,
    ENTRY_COPIES,
    RESOLVED_COPIES,
    NodeResources,
    Replica,
    brings_data,
    changes_catalog,
    stores_statistics,
)
from txndb.resources.limits import LATE_STATISTICS_BYTES_MAX, LOG_RESERVE_BYTES, LOG_ROOM_BYTES_MIN
from txndb.storage.raftlog import RaftLog
from txndb.storage.versioned import VersionedEngine

ENTRY_ROOM_BYTES_MIN: Final = LOG_ROOM_BYTES_MIN // 2
SHORT_US_MAX: Final = 2_000_000
"""If data that is not applied or resolved claims the free space for this long, the disk counts as full."""
LOW_DISK_SHARE: Final = 0.05


def low_space_bytes(stored_bytes: int, free_bytes: int) -> float:
    """Return the free space below which no slot or session may keep old row versions any longer (rule X16)."""
    return max(2 * LOG_ROOM_BYTES_MIN, LOW_DISK_SHARE * (stored_bytes + free_bytes))


class Capacity:
    """The state of a store's disk and engine at their last checks."""

    def __init__(
        self,
        env: Environment,
        engine: VersionedEngine,
        log: RaftLog,
        resources: NodeResources,
        disk: DiskWatch,
    ) -> None:
        self._env = env
        self._disk = disk
        self._engine = engine
        self._log = log
        self._resources = resources
        self._statistics_room = LATE_STATISTICS_BYTES_MAX
        """How many more bytes of table statistics may be appended while the node refuses other new data (see
        `refuses`).
        """
        self.free_bytes = env.log_disk.free_bytes()
        self._charged_bytes = 0
        """The disk space that all data accepted since the node's start was expected to take."""
        self._measured_charges = 0
        """The value of `_charged_bytes` when `free_bytes` was measured."""
        self._charged_moved_bytes = 0
        # Until its first check, a node may write a little even to a full disk, so that it can start.
        self._expected_free_bytes = max(self.free_bytes, LOG_ROOM_BYTES_MIN + LOG_RESERVE_BYTES)
        """The space that should be left when all accepted data is applied and resolved."""
        self._short_since_us: int | None = None
        self._running_checks = 0
        resources.charge_disk = self.charge
        self.stored_bytes = engine.disk_bytes()
        self.stalled_s = 0.0
        """The total duration of all stalls."""

    @property
    def has_room(self) -> bool:
        """Whether the disk has room for new data. If not, other nodes should hold the leases (P1)."""
        return self._resources.for_proposals

    @property
    def is_stalled(self) -> bool:
        """Whether new data is held back until the engine has caught up."""
        return self._resources.is_engine_behind

    @property
    def takes_entries(self) -> bool:
        """Whether the disk has room for the entries that other leaders send."""
        return self._resources.for_entries

    @property
    def takes_data(self) -> bool:
        """Whether followers on this node accept snapshots, and entries with data."""
        return self._resources.for_entries and not self.is_stalled

    @property
    def is_check_due(self) -> bool:
        """Whether the charges suggest that the disk's status has changed, and no check is running."""
        needed_bytes = LOG_ROOM_BYTES_MIN if self.has_room else ENTRY_ROOM_BYTES_MIN
        return self._expected_free_bytes < needed_bytes and self.takes_entries and not self._running_checks

    def unreserved_bytes(self, replicas: Iterable[Replica]) -> int:
        """Return the disk space that is left for new data, once all prepared writes are resolved (W4)."""
        return max(0, self._uncharged_bytes() - LOG_ROOM_BYTES_MIN - self._bytes_to_resolve(replicas))

    def _bytes_to_resolve(self, replicas: Iterable[Replica]) -> int:
        """Return the disk space that resolving all prepared writes takes."""
        parts = [
            part
            for replica in replicas
            if replica.state is not None
            for prepared in replica.state.prepares.values()
            for part in prepared.parts.values()
        ]
        return sum(
            RESOLVED_COPIES * part.size_bytes + max(0, part.superseded_bytes - part.size_bytes)
            for part in parts
        )

    def charge(self, size_bytes: int) -> None:
        """Account for the disk space that accepted data will take, and pause writes if too little may be left."""
        self._charged_bytes += size_bytes
        self._expected_free_bytes -= size_bytes
        self._hold_writes_if_short()

    def _hold_writes_if_short(self) -> None:
        self._resources.awaits_disk_check = self._expected_free_bytes < LOG_ROOM_BYTES_MIN and self.has_room

    def admit(self, entries: Sequence[Entry], *, is_behind: bool = False) -> bool:
        """Return whether a follower may append these entries, and charge them against the free disk space if so.

        A follower `is_behind` if it must first store the ingests that it has (Z8).
        """
        is_short = self._expected_free_bytes < ENTRY_ROOM_BYTES_MIN
        if (is_short or is_behind or not self.takes_data) and self.refuses(entries):
            return False
        for entry in entries:
            self.charge(ENTRY_COPIES * len(entry.data))
        return True

    def refuses(self, entries: Iterable[Entry]) -> bool:
        """Return whether a node that accepts no new data must drop these Raft entries.

        Changes of the catalog may use a full disk's reserve, so that the disk can be emptied.
        A limited amount of table statistics is still accepted. An entry that most replicas drop blocks all later
        entries, including those of catalog leases, and a background task must not cause that.
        """
        size = 0
        for entry in entries:
            if (
                entry.kind == KIND_NORMAL
                and entry.data
                and brings_data(command := decode_command(entry.data))
                and (self._resources.for_entries or not changes_catalog(command))
            ):
                size += len(entry.data)
                if size > self._statistics_room or not stores_statistics(command):
                    return True
        self._statistics_room -= size
        return False

    def charge_moved_rows(self) -> None:
        """Charge the rows that the engine has moved to the history since the last call.

        A follower cannot tell those rows from an entry's size, and for a DELETE they are most of what is written.
        """
        moved_bytes = self._engine.moved_bytes
        self.charge(ENGINE_COPIES * (moved_bytes - self._charged_moved_bytes))
        self._charged_moved_bytes = moved_bytes

    def check_engine(self, period_s: float) -> None:
        """Check whether the storage engine has fallen behind on writes, and stall new writes if so.

        During a stall, followers accept no data and leaseholders delay commits until the next check. Heartbeats and
        reads continue.
        """
        self._resources.is_engine_behind = self._engine.is_behind()
        if self.is_stalled:
            self.stalled_s += period_s

    async def check_disk(self, awake: Iterable[Slot] = ()) -> None:
        """Measure the free disk space, and update whether the node accepts proposals and Raft entries (P1).

        Proposals are refused first, before the log needs its reserved space. A reserve that has been used is refilled.
        The replicas in `awake` stay charged for the data that they have yet to apply or resolve.
        """
        charged_bytes = self._charged_bytes
        slots = [slot for slot in awake if not slot.gone]
        pending_bytes = ENTRY_COPIES * sum(map(_unapplied_bytes, slots))
        pending_bytes += self._bytes_to_resolve(slot.replica for slot in slots)
        self._running_checks += 1
        try:
            for_proposals, for_entries, self.free_bytes = await self._disk.log_io.run(self._measure)
        except OSError as error:
            self._env.fatal(error)
            return
        finally:
            self._running_checks -= 1
        self.stored_bytes = self._engine.disk_bytes()
        self._measured_charges = charged_bytes
        self._expected_free_bytes = self._uncharged_bytes() - pending_bytes
        now_us = self._env.time.monotonic_us()
        if self._expected_free_bytes >= LOG_ROOM_BYTES_MIN:
            self._short_since_us = None
        elif self._short_since_us is None:
            self._short_since_us = now_us
        elif now_us - self._short_since_us >= SHORT_US_MAX:
            for_proposals = False
            for_entries &= self._expected_free_bytes >= ENTRY_ROOM_BYTES_MIN
        self._set_status(for_proposals=for_proposals, for_entries=for_entries)
        self._hold_writes_if_short()

    def _uncharged_bytes(self) -> int:
        return self.free_bytes - (self._charged_bytes - self._measured_charges)

    def _measure(self) -> tuple[bool, bool, int]:
        self._log.refill_reserve()
        return self._log.has_room(), self._log.can_grow(), self._log.disk.free_bytes()

    def _set_status(self, *, for_proposals: bool, for_entries: bool) -> None:
        room = self._resources
        if for_entries:
            self._statistics_room = LATE_STATISTICS_BYTES_MAX
        if (for_proposals, for_entries) == (room.for_proposals, room.for_entries):
            return
        room.for_proposals = for_proposals
        room.for_entries = for_entries
        if self.has_room:
            self._env.event("disk: space is available again")
        elif self.takes_entries:
            self._env.event(
                f"disk: nearly full ({max(0, self._expected_free_bytes) >> 20}MB free); this node refuses new data, "
                "and its range leases move to nodes with free space"
            )
        else:
            self._env.event("disk: full; this node's replicas fall behind until space is freed")


def _unapplied_bytes(slot: Slot) -> int:
    state = slot.replica.state
    if state is None:
        return 0
    return slot.log.log_bytes(after=state.applied_index) + state.pending_ingests.size_bytes
