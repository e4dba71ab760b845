"""Runs a node in such a way that a test can stall its disk, without privileges or a special file system.

    python -P stallable.py MARKER python -m txndb.server start ...

While the file MARKER exists, the writes and syncs of the Raft log and the syncs of the engine's write-ahead log do not
return. Reads, and writes that only reach the page cache, go on, as on a volume whose device has stopped. The files that
RocksDB writes in its own threads are not affected.

This file imports nothing of txndb, so it can also run earlier releases.
"""

from __future__ import annotations

import os
import runpy
import select
import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

_POLL_S: Final = 0.01


def command_prefix(marker: Path) -> list[str]:
    """Return the words to put before a node's command, so that its disk stalls while `marker` exists."""
    return [sys.executable, "-P", __file__, str(marker)]


def _held_by(marker: str, call: Callable[..., Any]) -> Callable[..., Any]:
    def held(*arguments: Any, **keywords: Any) -> Any:
        while os.access(marker, os.F_OK):
            select.select([], [], [], _POLL_S)  # Under libfaketime, `time.sleep` fails with EINVAL.
        return call(*arguments, **keywords)

    return held


def _run() -> None:
    calls: list[tuple[object, str]] = [(os, "pwrite"), (os, "fsync"), (os, "fdatasync")]
    if find_spec("rocksdict") is not None:
        from rocksdict import Rdict

        calls.append((Rdict, "flush_wal"))
    _, marker, _python, _dash_m, module, *arguments = sys.argv
    for owner, name in calls:
        if hasattr(owner, name):
            setattr(owner, name, _held_by(marker, getattr(owner, name)))
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _run()
