"""Checks that txndb's consistency checkers agree with published verdicts on histories from other databases.

Usage: python -m tests.checkers.published DIRECTORY

DIRECTORY holds the histories, and a file `manifest.json` that lists each with its expected verdict.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from txndb.checkers.calls import HistoryError
from txndb.checkers.history import Op
from txndb.checkers.models import ALIASES, MODELS, judge
from txndb.checkers.reader import read_history

MODELS_BY_FOLDER = {
    "register": "register",
    "cas-register": "cas-register",
    "kv-append": "kv",
    "list-append": "append",
    "rw-register": "rw",
}


class Entry(msgspec.Struct, frozen=True):
    """An entry of `manifest.json`: a file of recorded operations, and the published verdict on their consistency."""

    file: str
    valid: bool
    model: str = ""
    anomalies: list[str] | None = None
    levels: dict[str, bool] = {}


def disagreements(directory: Path, entry: Entry) -> Iterator[str]:
    """Yield each way in which the checker's verdict differs from the published one."""
    model = MODELS_BY_FOLDER.get(entry.file.partition("/")[0], entry.model)
    if ALIASES.get(model, model) not in MODELS:
        yield f"the model {model!r} is unknown"
        return
    ops = read_history((directory / entry.file).read_bytes())
    verdict = judge(ops, model)
    kinds = {anomaly.kind for anomaly in verdict.anomalies}
    if verdict.valid is not entry.valid:
        yield f"valid is {verdict.valid}, but should be {entry.valid}"
    if not verdict.valid and not kinds:
        yield "the checker names no anomaly"
    if entry.valid and entry.anomalies == [] and kinds:
        yield f"the checker reports unexpected anomalies: {sorted(kinds)}"
    for kind in entry.anomalies or ():
        if " or " not in kind and kind not in kinds:
            yield f"the anomaly {kind} was not found"
    for level, holds in entry.levels.items():
        if verdict.levels.get(level) is not holds:
            yield f"{level} is {verdict.levels.get(level)}, but should be {holds}"
    if verdict.valid and model in ("bank", "set") and not detects_damage(ops, model):
        yield "the checker does not notice a falsified last read"


def detects_damage(ops: Sequence[Op], model: str) -> bool:
    """Corrupt the last read in a valid history of the `bank` or `set` workload.

    Return whether the checker reports the resulting anomaly and no other, or True if there is nothing to corrupt.
    """
    read = next((op for op in reversed(ops) if op.f == "read" and op.type == "ok"), None)
    if read is None or not read.value:
        return True
    if model == "bank":
        read.value[next(iter(read.value))] += 1
        anomalies = judge(ops, model).anomalies
        return [(anomaly.kind, anomaly.ops) for anomaly in anomalies] == [("wrong-total", (read.index,))]
    added = next((op for op in ops if op.f == "add" and op.type == "ok" and op.value in read.value), None)
    if added is None:
        return True
    read.value.remove(added.value)
    return all(
        [anomaly.kind for anomaly in judge(ops, name).anomalies] == ["lost"] for name in ("set", "set-full")
    )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.checkers.published")
    parser.add_argument(
        "directory", type=Path, help="a directory with manifest.json and the histories that it lists"
    )
    directory = parser.parse_args(arguments).directory
    manifest = directory / "manifest.json"
    try:
        entries = msgspec.json.decode(manifest.read_bytes(), type=list[Entry])
    except (OSError, msgspec.DecodeError) as error:
        parser.error(f"cannot read {manifest}: {error}")
    if not entries:
        parser.error(f"{manifest} lists no histories")
    agreeing = 0
    for entry in entries:
        try:
            problems = list(disagreements(directory, entry))
        except (OSError, HistoryError) as error:
            problems = [f"cannot check the history: {error}"]
        for problem in problems:
            print(f"{entry.file}: {problem}")
        if not problems:
            agreeing += 1
    print(f"{agreeing} of {len(entries)} histories have their published verdict")
    return 0 if agreeing == len(entries) else 1


if __name__ == "__main__":
    sys.exit(main())
