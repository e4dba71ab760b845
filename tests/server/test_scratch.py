"""Tests that temporary (scratch) files leave nothing on disk and never use the space reserved for the Raft log."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from txndb.errors import DiskFullError
from txndb.server.disk import scratch
from txndb.server.disk.io import ThreadIo
from txndb.server.disk.scratch import FileScratch


async def _open_scratch(directory: Path) -> tuple[ThreadIo, FileScratch]:
    io = ThreadIo("scratch")
    return io, FileScratch(str(directory), io)


def test_scratch_file_returns_written_data_and_has_no_directory_entry(tmp_path: Path) -> None:
    async def run() -> None:
        io, file = await _open_scratch(tmp_path)
        first, second = await file.write(b"one"), await file.write(b"second")
        assert (await file.read(second, 6), await file.read(first, 3)) == (b"second", b"one")
        assert os.listdir(tmp_path) == []
        file.close()
        await io.close()

    asyncio.run(run())


def test_writing_a_scratch_file_fails_when_the_disk_is_nearly_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        io, file = await _open_scratch(tmp_path)
        monkeypatch.setattr(scratch, "ROOM_BYTES_MIN", 1 << 62)
        with pytest.raises(DiskFullError):
            await file.write(b"one")
        file.close()
        await io.close()

    asyncio.run(run())


def test_cancelled_scratch_file_write_does_not_corrupt_a_file_opened_later(tmp_path: Path) -> None:
    async def run() -> None:
        io, file = await _open_scratch(tmp_path)
        proceed = threading.Event()
        io.run(proceed.wait)
        write = asyncio.ensure_future(file.write(b"spilled"))
        await asyncio.sleep(0)
        write.cancel()
        await asyncio.wait([write])
        file.close()
        with (tmp_path / "first").open("wb"), (tmp_path / "second").open("wb"):
            proceed.set()
            await io.close()

    asyncio.run(run())
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"", b""]
