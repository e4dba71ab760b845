"""Runs the concurrent-session fuzzer: `python -m tests.fuzz.concurrent --seeds 1-1000`.

The exit status is 1 if any seed fails.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from contextlib import ExitStack
from dataclasses import replace

from tests.fuzz.concurrent.conflicts import UNCONFIRMED_DEADLOCK
from tests.fuzz.concurrent.generate import colocated, generate
from tests.fuzz.concurrent.oracle import connect
from tests.fuzz.concurrent.trial import TRIES_MAX, Trial
from tests.support.fuzz.budget import parse_seeds
from tests.support.postgres.server import temporary_postgres
from txndb.sim.broken import BROKEN


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description="Compare txndb with PostgreSQL on random concurrent sessions."
    )
    parser.add_argument("--seeds", type=parse_seeds, required=True, help="such as 7, 1-500 or 3,20-29")
    parser.add_argument(
        "--postgres", metavar="URL", help="a running PostgreSQL 18; by default one is started"
    )
    parser.add_argument(
        "--tries", type=int, default=TRIES_MAX, help="how many scripts to try while shrinking"
    )
    parser.add_argument(
        "--canary", action="append", default=[], choices=sorted(BROKEN), metavar="RULE", help="disable a rule"
    )
    parser.add_argument("--colocated", action="store_true", help="use a group and reference tables on txndb")
    parser.add_argument("--no-shortcuts", action="store_true", help="set txndb.batch_statements = off")
    parser.add_argument("--verbose", action="store_true", help="also print the histories that do not fail")
    return parser.parse_args()


def main() -> int:
    options = _options()
    verdicts: Counter[str] = Counter()
    conflicts: Counter[str] = Counter()
    failed = []
    with ExitStack() as stack:
        url = options.postgres or stack.enter_context(temporary_postgres())
        oracle = stack.enter_context(connect(url))
        for seed in options.seeds:
            script = replace(generate(seed), has_shortcuts=not options.no_shortcuts)
            trial = Trial(oracle, colocated(script, seed) if options.colocated else script, options.canary)
            verdicts[trial.verdict.kind] += 1
            conflicts.update(trial.verdict.conflicts)
            if UNCONFIRMED_DEADLOCK in trial.verdict.conflicts:
                print(f"-- seed {seed} needs manual review: {UNCONFIRMED_DEADLOCK}", flush=True)
            if trial.verdict.failure:
                failed.append(seed)
                trial = trial.shrunk(options.tries)
            if trial.verdict.failure or options.verbose:
                print(f"-- seed {seed}: {trial}\n", flush=True)
    for title, counts in (("Seeds:", verdicts), ("Transactions that were not compared:", conflicts)):
        print(title)
        for kind, count in counts.most_common():
            print(f"{count:8} {kind}")
    print(f"{len(failed)} of {len(options.seeds)} seeds fail: {failed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
