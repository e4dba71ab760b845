"""A simulated disk with injectable faults: an in-memory implementation of `txndb.storage.disk.Disk`.

It models a volatile page cache and durable storage, called the medium. Writes change the cache. `fdatasync` copies a
file's dirty pages to the medium, and `sync_dir` does the same for the directory. Faults are either random
(`fault_rate`) or scheduled (`fail_next`, `crash_at_operation`, `rot`), and the same random seed gives the same faults.

`kill()` simulates the death of the process: open files become invalid, but the cache survives. `crash()` simulates a
power loss: each dirty page is kept, lost or torn at 512-byte sectors, a file may have its old or its new size, and each
unsynced directory change is kept or lost.

Invariants:
1. Data covered by a successful `fdatasync` and `sync_dir` survives any crash, unless `rot` corrupted it.
2. After a failed `fdatasync` the dirty pages look clean, so a second sync succeeds and writes nothing, as on Linux
   after EIO. Reads see those pages until a crash, which may lose any of them.
3. A failed or short write leaves a prefix of its bytes in the cache.
4. A misdirected write reports success, but its bytes land elsewhere. The intended location keeps its old content, or
   zeros.

The simulator's machines use this disk, and so do tests.
"""

from __future__ import annotations

import errno
from random import Random
from typing import Final

PAGE_BYTES: Final = 4096
SECTOR_BYTES: Final = 512
FREE_BYTES: Final = 1 << 40

FAULTS: Final = ("write", "short_write", "sync", "read", "misdirect")


class PowerLostError(Exception):
    """Raised by a disk operation during which the simulated machine loses power.

    Every later operation raises it too, until `SimDisk.crash()` restores power.
    """


class _Inode:
    """A file's content in the page cache, plus the durable content of the pages that differ from it."""

    def __init__(self, content: bytes | bytearray = b"") -> None:
        self.cache = bytearray(content)
        self.medium_bytes = len(content)
        """The file's durable size, as of the last sync."""
        self.dirty: dict[int, None] = {}
        """Pages to write at the next sync, in the order they were written."""
        self.lost: dict[int, None] = {}
        """The pages that a failed sync marked as clean without making them durable."""
        self.unsynced_bytes = 0
        """The bytes written since the last sync."""
        self._before: dict[int, bytes] = {}
        """By page number, the durable content of each page in `dirty` or `lost`. Missing bytes are zeros."""

    def write(self, data: bytes, offset: int) -> None:
        end = offset + len(data)
        pages = range(offset // PAGE_BYTES, (end + PAGE_BYTES - 1) // PAGE_BYTES)
        self._keep(pages)
        if offset > len(self.cache):
            self.cache.extend(bytes(offset - len(self.cache)))
        self.cache[offset:end] = data
        self.unsynced_bytes += len(data)
        self.dirty.update(dict.fromkeys(pages))
        if self.lost:
            for page in pages:
                self.lost.pop(page, None)

    def _keep(self, pages: range) -> None:
        """Save the durable content of clean pages that are about to change."""
        for page in pages:
            start = page * PAGE_BYTES
            if start >= self.medium_bytes:
                return
            if page not in self.dirty and page not in self.lost:
                self._before[page] = bytes(self.cache[start : min(start + PAGE_BYTES, self.medium_bytes)])

    def sync(self) -> None:
        if self._before:
            for page in self.dirty:
                self._before.pop(page, None)
        self.dirty.clear()
        self.unsynced_bytes = 0
        self.medium_bytes = len(self.cache)

    def forget_dirty(self) -> None:
        self.lost.update(self.dirty)
        self.unsynced_bytes = 0
        self.dirty.clear()

    def flip(self, offset: int, bits: int) -> None:
        """Corrupt a byte by XORing it with `bits`, both in the page cache and in the durable copy, if there is one."""
        self.cache[offset] ^= bits
        page, at = divmod(offset, PAGE_BYTES)
        if offset < self.medium_bytes and (page in self.dirty or page in self.lost):
            before = bytearray(self._before.get(page, b"").ljust(at + 1, b"\0"))
            before[at] ^= bits
            self._before[page] = bytes(before)

    def crash(self, rng: Random) -> None:
        """Simulate a power loss: randomly keep, lose or tear each unsynced page."""
        if not self.dirty and not self.lost and len(self.cache) == self.medium_bytes:
            return
        medium = self._medium()
        if len(self.cache) > len(medium) and rng.random() < 0.5:
            medium.extend(bytes(len(self.cache) - len(medium)))
        for page in (*self.lost, *self.dirty):
            fate = rng.random()
            if fate < 0.4:
                continue
            start = page * PAGE_BYTES
            end = min(start + PAGE_BYTES, len(self.cache))
            for sector in range(start, end, SECTOR_BYTES):
                if fate < 0.7 or rng.random() < 0.5:
                    stop = min(sector + SECTOR_BYTES, end)
                    if len(medium) < stop:
                        medium.extend(bytes(stop - len(medium)))
                    medium[sector:stop] = self.cache[sector:stop]
        self.cache = medium
        self.medium_bytes = len(medium)
        self.unsynced_bytes = 0
        self.dirty.clear()
        self.lost.clear()
        self._before.clear()

    def _medium(self) -> bytearray:
        """Return the file's durable content."""
        medium = self.cache[: self.medium_bytes]
        for page in (*self.lost, *self.dirty):
            start = page * PAGE_BYTES
            size = min(PAGE_BYTES, self.medium_bytes - start)
            if size > 0:
                medium[start : start + size] = self._before.get(page, b"").ljust(size, b"\0")
        return medium


class SimFile:
    """An open file of a `SimDisk`."""

    def __init__(self, disk: SimDisk, inode: _Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._generation = disk.generation
        self._closed = False

    def pwrite(self, data: bytes, offset: int) -> None:
        self._check()
        disk = self._disk
        growth = offset + len(data) - len(self._inode.cache)
        full = growth > 0 and disk.free_bytes() < growth
        if disk.take_crash():
            self._inode.write(data[: disk.rng.randrange(len(data) + 1)], offset)
            raise PowerLostError
        if disk.take_fault("write"):
            raise OSError(errno.EIO, "simulated write error")
        if full or disk.take_fault("short_write"):
            self._inode.write(b"" if full else data[: disk.rng.randrange(len(data) + 1)], offset)
            raise OSError(errno.ENOSPC if full else errno.EIO, "simulated short write")
        if disk.take_ordered("misdirect"):
            disk.misdirect(self._inode, data, offset)
            return
        self._inode.write(data, offset)

    def pread(self, size: int, offset: int) -> bytes:
        self._check()
        if self._disk.take_fault("read"):
            raise OSError(errno.EIO, "simulated read error")
        return bytes(self._inode.cache[offset : offset + size])

    def size(self) -> int:
        self._check()
        return len(self._inode.cache)

    def fdatasync(self) -> None:
        self._check()
        disk = self._disk
        if disk.crash_in_long_sync and self._inode.unsynced_bytes > SECTOR_BYTES:
            disk.lose_power()
            raise PowerLostError
        if disk.take_crash():
            if disk.rng.random() < 0.5:
                self._inode.sync()
            raise PowerLostError
        if disk.take_fault("sync"):
            self._inode.forget_dirty()
            raise OSError(errno.EIO, "simulated sync error")
        self._inode.sync()

    def close(self) -> None:
        self._closed = True

    def _check(self) -> None:
        self._disk.check_power()
        if self._closed or self._generation != self._disk.generation:
            raise OSError(errno.EBADF, "the file is closed or its process is dead")


class SimDisk:
    """A simulated disk that holds one machine's files in a single directory.

    `fault_rate` is the probability of each kind of I/O error in each operation.
    """

    def __init__(self, rng: Random, *, capacity_bytes: int = FREE_BYTES, fault_rate: float = 0.0) -> None:
        self.rng = rng
        self.capacity_bytes = capacity_bytes
        self.fault_rate = fault_rate
        self.generation = 0
        self.operations = 0
        self.crash_at_operation = 0
        """Power is lost during the operation that brings the `operations` counter to this value. 0 means never."""
        self.crash_in_long_sync = False
        """Whether to lose power at the next sync of more than one sector, before any of it is durable."""
        self.faults: dict[str, int] = {}
        """Scheduled faults: for each kind, how many of the next operations fail."""
        self.misdirected: tuple[str, int, int] | None = None
        """The intended location (file name, offset, end) of a misdirected write."""
        self._powerless = False
        self._entries: dict[str, _Inode] = {}
        self._durable: dict[str, _Inode] = {}
        self._unsynced: list[tuple[tuple[str, _Inode | None], ...]] = []

    # ---- the Disk protocol

    def create(self, name: str) -> SimFile:
        self.check_power()
        if name in self._entries:
            raise FileExistsError(errno.EEXIST, "file exists", name)
        inode = _Inode()
        self._change((name, inode))
        return SimFile(self, inode)

    def open(self, name: str) -> SimFile:
        self.check_power()
        if name not in self._entries:
            raise FileNotFoundError(errno.ENOENT, "no such file", name)
        return SimFile(self, self._entries[name])

    def list(self) -> list[str]:
        self.check_power()
        return sorted(self._entries)

    def unlink(self, name: str) -> None:
        self.check_power()
        if name not in self._entries:
            raise FileNotFoundError(errno.ENOENT, "no such file", name)
        self._change((name, None))

    def rename(self, old: str, new: str) -> None:
        self.check_power()
        if old not in self._entries:
            raise FileNotFoundError(errno.ENOENT, "no such file", old)
        self._change((new, self._entries[old]), (old, None))

    def sync_dir(self) -> None:
        self.check_power()
        if self.take_crash():
            raise PowerLostError
        if self.take_fault("sync"):
            raise OSError(errno.EIO, "simulated directory sync error")
        self._durable = dict(self._entries)
        self._unsynced.clear()

    def free_bytes(self) -> int:
        return max(0, self.capacity_bytes - sum(len(inode.cache) for inode in self._entries.values()))

    # ---- faults

    def fail_next(self, sort: str, count: int = 1) -> None:
        """Make the next `count` operations of a kind in `FAULTS` fail."""
        assert sort in FAULTS, sort
        self.faults[sort] = self.faults.get(sort, 0) + count

    def rot(self, name: str, offset: int, size: int = 1) -> None:
        """Simulate bit rot: corrupt `size` bytes of a file, both in the page cache and in durable storage."""
        inode = self._entries[name]
        for at in range(offset, offset + size):
            inode.flip(at, self.rng.randrange(1, 256))

    def contents(self, name: str) -> bytes:
        """Return a file's content as a process would read it."""
        return bytes(self._entries[name].cache)

    def sizes(self) -> dict[str, int]:
        """Return the length of each file. This is not an operation of the disk, so it never fails."""
        return {name: len(inode.cache) for name, inode in self._entries.items()}

    def misdirect(self, target: _Inode, data: bytes, offset: int) -> None:
        """Simulate a misdirected write: put `data` at a random sector of a random file, instead of in `target`.

        If the write would have extended `target`, that file is extended with zeros.
        """
        names = sorted(self._entries)
        end = offset + len(data)
        self.misdirected = (next(name for name in names if self._entries[name] is target), offset, end)
        if len(target.cache) < end:
            target.write(bytes(end - len(target.cache)), len(target.cache))
        victim = self._entries[self.rng.choice(names)]
        sector = self.rng.randrange(len(victim.cache) // SECTOR_BYTES + 1)
        place = sector * SECTOR_BYTES
        if victim is not target or place + len(data) <= offset or place >= end:
            victim.write(data, place)

    def wipe(self) -> None:
        """Erase everything, as if the disk were new."""
        self.kill()
        self._entries = {}
        self._durable = {}
        self._unsynced.clear()
        self.misdirected = None

    def copy(self, rng: Random) -> SimDisk:
        """Return a new disk with this one's current contents, all of them durable."""
        other = SimDisk(rng)
        for name in sorted(self._entries):
            other._entries[name] = other._durable[name] = _Inode(self._entries[name].cache)
        return other

    def kill(self) -> None:
        """Simulate the death of the process. The machine and its page cache survive."""
        self.generation += 1
        self._powerless = False
        self.crash_at_operation = 0
        self.crash_in_long_sync = False

    def crash(self) -> None:
        """Simulate a power loss and restore power."""
        self.kill()
        entries = dict(self._durable)
        for changes in self._unsynced:
            if self.rng.random() < 0.5:
                self._apply(entries, changes)
        self._unsynced.clear()
        self._entries = entries
        self._durable = dict(entries)
        for name in sorted(entries):
            entries[name].crash(self.rng)

    def check_power(self) -> None:
        if self._powerless:
            raise PowerLostError

    def lose_power(self) -> None:
        """Simulate a power loss in the middle of the current disk operation."""
        self._powerless = True

    def take_crash(self) -> bool:
        """Count an operation, and return whether the scheduled crash hits it."""
        self.operations += 1
        if self.operations == self.crash_at_operation:
            self._powerless = True
        return self._powerless

    def take_fault(self, sort: str) -> bool:
        """Decide whether to inject a fault into the current disk operation."""
        if self.take_ordered(sort):
            return True
        return self.fault_rate > 0 and self.rng.random() < self.fault_rate

    def take_ordered(self, sort: str) -> bool:
        """Return whether `fail_next` has scheduled a fault of this kind, and if so, use up one such fault."""
        ordered = self.faults.get(sort, 0)
        if ordered:
            self.faults[sort] = ordered - 1
        return ordered > 0

    # ---- the directory

    def _change(self, *changes: tuple[str, _Inode | None]) -> None:
        """Apply an atomic change to the directory. A scheduled crash hits just before or just after it."""
        if self.take_crash():
            if self.rng.random() < 0.5:
                self._apply(self._entries, changes)
                self._unsynced.append(changes)
            raise PowerLostError
        self._apply(self._entries, changes)
        self._unsynced.append(changes)

    @staticmethod
    def _apply(entries: dict[str, _Inode], changes: tuple[tuple[str, _Inode | None], ...]) -> None:
        for name, inode in changes:
            if inode is None:
                entries.pop(name, None)
            else:
                entries[name] = inode
