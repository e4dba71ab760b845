"""Runs a node with extra instrumentation for `ledger.py`: it counts what the node sends, and its Python calls.

`counted_node.py FILE python -m txndb.server start …` runs that command in this process. SIGUSR1 writes the counters to
FILE. SIGUSR2 switches the profiler on or off, and also writes the counters. The profile goes to FILE.prof.
"""

from __future__ import annotations

import cProfile
import json
import signal
import sys
from pathlib import Path
from typing import Any

from txndb.cluster.wire import calls
from txndb.server.cli import main
from txndb.txn.routing import Sender


class Counters:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._counts = {"messages": 0, "frames": 0, "calls": 0, "requests": 0}
        self._profile: cProfile.Profile | None = None
        self._encode_frame = calls.encode_frame

    def encode_frame(self, items: list[Any]) -> bytes:
        self._counts["messages"] += len(items)
        self._counts["frames"] += 1
        return self._encode_frame(items)

    def count_requests(self) -> None:
        send = Sender.send

        def counted_send(*arguments: Any) -> Any:
            self._counts["requests"] += 1
            return send(*arguments)

        Sender.send = counted_send

    def write(self, *_: object) -> None:
        partial = self._path.with_suffix(".partial")
        partial.write_text(json.dumps(self._counts))
        partial.rename(self._path)

    def switch_profiler(self, *_: object) -> None:
        profile, self._profile = self._profile, None
        if profile is None:
            self._profile = cProfile.Profile()
            self._profile.enable()
        else:
            profile.disable()
            self._counts["calls"] += sum(
                entry.callcount for entry in profile.getstats() if not isinstance(entry.code, str)
            )
            profile.dump_stats(f"{self._path}.prof")
        self.write()


if __name__ == "__main__":
    counters = Counters(Path(sys.argv[1]))
    calls.encode_frame = counters.encode_frame
    counters.count_requests()
    signal.signal(signal.SIGUSR1, counters.write)
    signal.signal(signal.SIGUSR2, counters.switch_profiler)
    sys.argv[1:] = sys.argv[5:]
    main()
