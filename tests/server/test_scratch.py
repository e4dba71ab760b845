"""Tests that temporary (scratch) files leave nothing on disk and never use the space reserved for the Raft log."""

from __future__ import annotations

import asyncio
import errno
import os
import sys
import threading
from pathlib import Path

import pytest

from txndb.exceptions import DiskFullError
from txndb.server.disk import scratch
from txndb.server.disk.files import OsDisk
from txndb.server.disk.io import ThreadIo
from txndb.server.disk.scratch import FileScratch, ScratchSpace


async def _open_scratch(directory: Path) -> tuple[ThreadIo, FileScratch]:
    io = ThreadIo("scratch")
    return io, ScratchSpace(str(directory), io).open()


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


def test_interleaved_scratch_files_keep_their_data_and_reuse_freed_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scratch, "EXTENT_BYTES", 8192)

    async def run() -> None:
        io = ThreadIo("scratch")
        space = ScratchSpace(str(tmp_path), io)
        files = [space.open() for _ in range(3)]
        written = [(file, data := os.urandom(20_000), await file.write(data)) for file in files * 5]
        before = os.fstat(space.descriptor)
        files[1].close()
        await io.run(lambda: None)
        assert sys.platform != "linux" or os.fstat(space.descriptor).st_blocks < before.st_blocks
        new_file = space.open()
        written.append((new_file, data := os.urandom(80_000), new_file.write_now(data)))
        assert os.fstat(space.descriptor).st_size <= before.st_size + scratch.EXTENT_BYTES
        assert all(file.read_now(at, len(data)) == data for file, data, at in written if file is not files[1])
        for file in (*files, new_file):
            file.close()
        await io.close()

    asyncio.run(run())


def test_lack_of_file_descriptors_fails_a_spill_but_not_the_check_of_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    async def run() -> None:
        io, file = await _open_scratch(tmp_path)
        disk = OsDisk(str(tmp_path), reserve_for=str(tmp_path))
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", refuse)
            patch.setattr(os, "scandir", refuse)
            with pytest.raises(DiskFullError):
                await file.write(b"one")
            assert disk.free_bytes() > 0
        await io.close()

    asyncio.run(run())
