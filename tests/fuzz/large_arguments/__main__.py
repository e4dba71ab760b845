"""The command line. It prints each faulty call, and fails if there is one."""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import gc
import io
import logging
import re
import resource
import sys
from contextlib import redirect_stdout

from tests.fuzz.large_arguments.calls import all_calls
from tests.fuzz.large_arguments.measure import MB, Tester
from tests.support.sql.harness import Database
from txndb.sql import bridge

CAP_BYTES = 6000 * MB
_M_MMAP_THRESHOLD = -3
_EXTENSIONS = "citext cube earthdistance hstore ltree pg_trgm pgcrypto unaccent uuid-ossp vector"


async def _count_faults(options: argparse.Namespace) -> int:
    database = Database()
    session = await database.session()
    for extension in _EXTENSIONS.split():
        await session.execute(f'CREATE EXTENSION "{extension}"')
    by_name = {str(call): call for call in all_calls(database.services.virtual.functions())}
    calls = [call for name, call in by_name.items() if re.search(options.pattern, name)][:: options.every]
    gc.freeze()
    tester = Tester(database, options.patience, options.megabytes * MB)
    faulty = set()
    for call in calls:
        if (call.sql, call.types) not in faulty and (fault := await tester.fault_of(call)):
            faulty.add((call.sql, call.types))
            print(f"{call}: {fault}", file=sys.stderr)
    print(f"{len(faulty)} of {len(calls)} calls are faulty", file=sys.stderr)
    return len(faulty)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression that selects calls")
    parser.add_argument("--every", type=int, default=1, help="make only every n-th call")
    parser.add_argument("--patience", type=float, default=0.1, help="about how many seconds a call may run")
    parser.add_argument("--megabytes", type=int, choices=(1, 8, 64), default=64, help="the greatest length")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))
    ctypes.CDLL(None).mallopt(_M_MMAP_THRESHOLD, MB // 8)  # Freed memory must not hide the next call's use.
    logging.disable()
    bridge.STATEMENT_TURN_STEPS = 100  # Short turns show at once that a call yields.
    with redirect_stdout(io.StringIO()):  # The node prints its events.
        sys.exit(asyncio.run(_count_faults(options)) > 0)


if __name__ == "__main__":
    main()
