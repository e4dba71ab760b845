"""Stores the console's history within a fixed budget, in memory and in the node's data directory.

A ring has a fixed number of slots. Each holds one compressed page, which covers a fixed period and replaces the page
that is one turn of the ring older. A page that exceeds `PAGE_BYTES_MAX` is made to drop its least important contents.
Only the page that is being filled is also kept decoded.

Each slot is one file, which is replaced atomically when its page has changed. zlib's checksum reveals a damaged file,
which then costs only its own page. A change of a page's format must change the name of its ring.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

import msgspec

from txndb.exceptions import StoreError

P = TypeVar("P")
PAGE_BYTES_MAX: Final = 64 * 1024


class Files(Protocol):
    """The directory of the pages. Both methods raise `StoreError` on failure."""

    async def read(self, name: str, bytes_max: int) -> bytes:
        """Return the beginning of a file, or nothing if it does not exist."""

    async def write(self, name: str, data: bytes) -> None:
        """Replace a file atomically."""


class Layout(NamedTuple):
    """The period that each page of a ring covers, and the number of its slots."""

    page_us: int
    slots: int


class Ring(Generic[P]):
    """Pages of type `page_type`, numbered by their periods since the Unix epoch. `shrink` makes a page smaller."""

    def __init__(self, name: str, layout: Layout, page_type: type[P], shrink: Callable[[P], None]) -> None:
        self.layout = layout
        self._name = name
        self._page_type = page_type
        self._shrink = shrink
        self._sealed: dict[int, tuple[int, bytes]] = {}
        """The number and the compressed form of the page in each slot."""
        self._open_number = -1
        self._open_page = page_type()
        self._has_changed = False
        self._unsaved_slots: set[int] = set()

    def page_to_change(self, at_us: int) -> P:
        """Return the page that covers a time. The caller must make its change before it awaits anything."""
        number = at_us // self.layout.page_us
        if number != self._open_number:
            self._seal()
            stored = self._unseal(number)
            self._open_page = self._page_type() if stored is None else stored
            self._open_number = number
        self._has_changed = True
        return self._open_page

    def pages(self, start_us: int, end_us: int) -> Iterator[P]:
        """Yield the pages that overlap [start_us, end_us), from the oldest."""
        numbers = range(start_us // self.layout.page_us, -(-end_us // self.layout.page_us))
        for number in sorted({self._open_number, *(number for number, _ in self._sealed.values())}):
            if number in numbers:
                page = self._open_page if number == self._open_number else self._unseal(number)
                if page is not None:
                    yield page

    def _seal(self) -> None:
        if not self._has_changed:
            return
        while len(data := self._compress_open_page()) > PAGE_BYTES_MAX:
            self._shrink(self._open_page)
        slot = self._open_number % self.layout.slots
        self._sealed[slot] = self._open_number, data
        self._unsaved_slots.add(slot)
        self._has_changed = False

    def _compress_open_page(self) -> bytes:
        return zlib.compress(msgspec.msgpack.encode((self._open_number, self._open_page)), 1)

    def _decode(self, data: bytes) -> tuple[int, P]:
        number, page = msgspec.msgpack.decode(zlib.decompress(data), type=tuple[int, msgspec.Raw])
        return number, msgspec.msgpack.decode(page, type=self._page_type)

    def _unseal(self, number: int) -> P | None:
        stored_number, data = self._sealed.get(number % self.layout.slots, (None, b""))
        return self._decode(data)[1] if stored_number == number else None

    async def load(self, files: Files, log: Callable[[str], None]) -> None:
        """Read the saved pages, and leave out those that are damaged. No page may have been changed yet."""
        for slot in range(self.layout.slots):
            name = f"{self._name}.{slot}"
            try:
                if data := await files.read(name, PAGE_BYTES_MAX):
                    self._sealed[slot] = self._decode(data)[0], data
            except (StoreError, zlib.error, msgspec.DecodeError) as error:
                log(f"the console's history lacks the unreadable page {name}: {error}")

    async def save(self, files: Files) -> None:
        """Write the pages that have changed. After a `StoreError`, the next call writes the remaining ones."""
        self._seal()
        for slot in sorted(self._unsaved_slots):
            sealed = self._sealed[slot]
            await files.write(f"{self._name}.{slot}", sealed[1])
            if self._sealed[slot] is sealed:
                self._unsaved_slots.discard(slot)


class RingSaver:
    """Saves rings to a directory, and logs when that begins to fail and when it works again."""

    def __init__(self, rings: Sequence[Ring[Any]], files: Files, log: Callable[[str], None]) -> None:
        self._rings = rings
        self._files = files
        self._log = log
        self._is_failing = False
        self._lock = asyncio.Lock()

    @property
    def is_saving(self) -> bool:
        return self._lock.locked()

    async def load(self) -> None:
        for ring in self._rings:
            await ring.load(self._files, self._log)

    async def save(self) -> None:
        async with self._lock:
            errors = []
            for ring in self._rings:
                try:
                    await ring.save(self._files)
                except StoreError as error:
                    errors.append(error)
            if errors and not self._is_failing:
                self._log(f"the console's history stays in memory until it can be saved: {errors[0].message}")
            elif self._is_failing and not errors:
                self._log("the console's history is being saved again")
            self._is_failing = bool(errors)
