"""Replay files: JSON files that hold everything needed to repeat one failing run.

A seed reproduces a run only as long as the code that derives options from it is unchanged. A replay file holds the
options themselves and the explicit schedule of faults, so it survives such changes. It can also hold a minimized run
(`txndb.sim.shrink`), or be edited by hand: remove a fault from the schedule and see whether the run still fails.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from txndb.exceptions import ProtocolError
from txndb.sim.options import WorldOptions

FORMAT: Final = 1


class Replay(msgspec.Struct, frozen=True):
    """The contents of a replay file. `trace_hash` is the hash that the run produced at `commit`."""

    format: int
    commit: str
    parts: str
    violation: str
    trace_hash: str
    options: WorldOptions


def save(replay: Replay, directory: Path) -> Path:
    """Write a replay file into `directory`, which is created if needed, and return its path. Raises `OSError`."""
    directory.mkdir(parents=True, exist_ok=True)
    options = replay.options
    path = directory / f"{options.workload}-{options.seed}.json"
    path.write_bytes(msgspec.json.format(msgspec.json.encode(replay), indent=1) + b"\n")
    return path


def load(path: Path) -> Replay:
    """Read a replay file. Raises `OSError`, and `ProtocolError` for a file that is not one."""
    try:
        replay = msgspec.json.decode(path.read_bytes(), type=Replay)
    except msgspec.MsgspecError as error:
        raise ProtocolError(f"{path} is not a replay file: {error}") from error
    if replay.format != FORMAT:
        raise ProtocolError(f"{path} has format {replay.format}, this program reads format {FORMAT}")
    return replay
