"""Runs the differential SQL fuzzer: `python -m tests.fuzz.differential --seeds 1-500`.

The exit status is 1 if txndb and PostgreSQL give different results.

Where SQL leaves a result unspecified, the tester either avoids the case or accepts every permitted result:

- Rows are compared as a multiset unless ORDER BY names all columns.
- If a statement has several errors, in rows, constraints, definitions or dates, both servers must fail with errors of
  the expected classes.
- Sequences may have gaps, so they are used only through `nextval`, `currval`, `lastval`, `setval` and RESTART.
- `queries.py` covers LIMIT and equal values, `calls.py` conditions that need not be evaluated, and `dml.py` and
  `graphs.py` the order in which rows are checked against a constraint.

With `--txndb` or `--postgres`, the tester creates and drops a database on that server. `--sharded` and `--homes`
leave out the graphs of foreign keys, and `--exchanges` runs over split and co-located tables.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial

from tests.fuzz.differential.children import ChildrenTrial
from tests.fuzz.differential.crossing import CrossingTrial
from tests.fuzz.differential.effects import EffectTrial
from tests.fuzz.differential.exchanges import ExchangeTrial
from tests.fuzz.differential.grammar.coverage import Coverage
from tests.fuzz.differential.grammar.trial import GrammarTrial
from tests.fuzz.differential.graphs import GraphTrial
from tests.fuzz.differential.homes import Homes
from tests.fuzz.differential.plans import PlanTrial
from tests.fuzz.differential.routines import RoutineTrial
from tests.fuzz.differential.servers import Servers, servers_by_seed
from tests.fuzz.differential.shrink import TRIES_MAX
from tests.fuzz.differential.trial import Trial
from tests.support.fuzz.budget import parse_seeds
from tests.support.postgres.server import temporary_postgres


def _kinds_of_trial(
    options: argparse.Namespace, coverage: Coverage
) -> tuple[Callable[[Servers, int, Counter[str]], Trial], ...]:
    if options.grammar:
        return (partial(GrammarTrial, coverage=coverage),)
    if options.plans:
        return (PlanTrial,)
    if options.exchanges:
        return (ExchangeTrial,)
    if options.graphs:
        return (GraphTrial,)
    if options.crossing:
        return (CrossingTrial,)
    if options.routines:
        return (RoutineTrial,)
    if options.effects:
        return (EffectTrial,)
    # The graphs rely on the order of the primary key, which buckets do not keep.
    if options.sharded or options.colocated:
        return Trial, RoutineTrial
    if options.homes:
        return Trial, ChildrenTrial, CrossingTrial, RoutineTrial
    return Trial, GraphTrial, CrossingTrial, RoutineTrial, EffectTrial


def main() -> int:
    parser = argparse.ArgumentParser(description="Compare txndb with PostgreSQL on random statements.")
    parser.add_argument("--seeds", type=parse_seeds, required=True, help="such as 7, 1-500 or 3,20-29")
    parser.add_argument("--txndb", metavar="URL", help="a running txndb; by default one node is started")
    parser.add_argument(
        "--postgres",
        metavar="URL",
        help="a running PostgreSQL 18; by default one is started",
    )
    parser.add_argument(
        "--tries", type=int, default=TRIES_MAX, help="how many scripts to try while shrinking"
    )
    only = parser.add_mutually_exclusive_group()
    only.add_argument(
        "--plans", action="store_true", help="generate joins and subqueries over indexed tables"
    )
    only.add_argument("--grammar", action="store_true", help="draw the productions of grammar.lark")
    only.add_argument("--exchanges", action="store_true", help="force the exchanges of distributed queries")
    only.add_argument("--graphs", action="store_true", help="generate only the graphs of foreign keys")
    only.add_argument(
        "--crossing", action="store_true", help="only cross indexes and constraints with kinds of tables"
    )
    only.add_argument(
        "--routines",
        action="store_true",
        help="only draw nested subqueries, loops, triggers, functions and policies",
    )
    only.add_argument(
        "--effects", action="store_true", help="only compare notices, sequences, written rows and locks"
    )
    parser.add_argument("--sharded", action="store_true", help="make txndb's indexes hash-sharded")
    parser.add_argument("--colocated", action="store_true", help="use a group and reference tables on txndb")
    parser.add_argument("--homes", action="store_true", help="give txndb's rows random home regions")
    options = parser.parse_args()
    if options.homes and any(
        (options.graphs, options.grammar, options.sharded, options.colocated, options.txndb)
    ):
        parser.error("--homes cannot be used with --graphs, --grammar, --sharded, --colocated or --txndb")
    if options.graphs and (options.sharded or options.colocated):
        parser.error("--graphs cannot be used with --sharded or --colocated")
    if options.grammar and (options.sharded or options.colocated):
        parser.error("--grammar cannot be used with --sharded or --colocated")
    counts: Counter[str] = Counter()
    coverage = Coverage()
    different = []
    with ExitStack() as stack:
        postgres_url = options.postgres or stack.enter_context(temporary_postgres())
        trials = servers_by_seed(postgres_url, options.seeds, options.txndb, has_regions=options.homes)
        for seed, servers in stack.enter_context(closing(trials)):
            servers.homes = Homes(servers.txndb, counts) if options.homes else None
            servers.sharded = options.sharded
            servers.colocated = options.colocated
            for kind in _kinds_of_trial(options, coverage):
                trial = kind(servers, seed, counts)
                if difference := trial.run():
                    different.append(seed)
                    print(f"-- seed {seed}: {difference.shrunk(servers, options.tries)}\n", flush=True)
                    for later in trial.later_differences:
                        print(f"-- seed {seed}, later: {later}\n", flush=True)
                    break
    if options.grammar:
        print("\n".join(coverage.report()))
    for kind, count in counts.most_common():
        print(f"{count:8} {kind}")
    print(f"{len(different)} of {len(options.seeds)} seeds differ: {different}")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
