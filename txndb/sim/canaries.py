"""Mutation testing for the simulator: `python -m txndb.sim.canaries`.

A canary is a deliberate bug that switches off one rule of the protocol. This command injects each canary in turn, and
counts how many seeds run before a check fails. That proves that the checkers can fail and that the injected faults
matter. Breaking each of these rules is known to do harm, in a model or in this code, so the randomized runs must detect
it within `SEEDS_MAX` seeds. A canary that is not caught is a bug in the checkers, the workloads or the faults.

The seeds run in order, and choose the same workloads and faults as in the soak test. A seed that cannot exercise the
rule (for example, it has no DDL or no power loss) is not run, but counts as a seed that detected nothing.

Invariant: `CANARIES` lists exactly the rules that can be switched off (a test checks this).
"""

from __future__ import annotations

import itertools
import statistics
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from typing import Final

import click
import msgspec

from txndb.sim.options import (
    BOUND_RAISED,
    COLOCATE,
    JOB,
    LATE_WRITE,
    REFERENCE,
    SHARD,
    SQL_WORKLOADS,
    STREAM,
    SUBSCRIPTION,
    WORKLOADS,
    WorldOptions,
)
from txndb.sim.overload import overloaded
from txndb.sim.run import Request, commit, run_seed
from txndb.sim.world import Report

SEEDS_MAX: Final = 1_000


POWER: Final = ("power", "power_in_io", "power_torn", "power_in_install", "blackout", "rolling", "restart")
"""Faults that lose unsynced writes."""
DEPOSED: Final = (
    *("isolate", "isolate_first", "isolate_busiest", "halves", "one_way", "ring", "bridge", "short_reigns"),
    *("first_commit", "voters_restart", "pause", "pause_leader"),
)
"""Faults that leave a deposed process believing that it still leads."""
FALLS: Final = (*DEPOSED, *POWER, "kill", "kill_leader", "stall", "long_stall", "lose", "transfer")
"""Faults that cause leader changes."""
BEYOND: Final = ("clock_jump",)
OVERLOAD: Final = ("overload",)
SPLIT: Final = ("split", "split_prepared", "split_writing")
LOCKING: Final = ("append", "rw", "bank", "counter", "cycle", "g2", "monotonic")
"""Workloads that read what they then write."""
DDL: Final = ("ddl", "schema", "schema_race")
"""Workloads and operator actions that change the catalog."""
READING: Final = ("register", "append", "rw", "multi-register", "set-full", "comments", "sequential")
"""Workloads whose reads must be current."""


class Canary(msgspec.Struct, frozen=True):
    """A deliberate bug that switches off one protocol rule, and the conditions under which it can show.

    `broken` describes the bug. A seed is worth running only if it enables one of `faults` and one of `workloads` (as
    its workload or as an operator action), and, if `clocks` is set, gives the nodes differing clocks. An empty tuple
    matches any seed.
    """

    rule: str
    broken: str
    faults: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    clocks: bool = False
    besides: tuple[str, ...] = ()
    """Other rules to switch off at the same time, because each of them would hide this bug."""

    def may_show(self, options: WorldOptions) -> bool:
        """Return whether a run with these options can exercise the rule."""
        drawn = {*options.fault_kinds, *options.database_kinds, *options.churn_kinds}
        drawn.update(OVERLOAD if overloaded(options.seed) else ())
        drawn.update([SUBSCRIPTION] if options.subscribes else ())
        drawn.update([STREAM] if options.streams else ())
        return (
            (not self.faults or not drawn.isdisjoint(self.faults))
            and (not self.workloads or not {options.workload, *drawn}.isdisjoint(self.workloads))
            and (not self.clocks or options.clock.error_bound_us > 0)
        )


CANARIES: Final = tuple(
    Canary(*row)
    for row in (
        ("T1", "a node keeps serving although its clock error exceeds the bound", ("clock_unsure",)),
        ("T2", "a leaseholder uses timestamps ahead of its clock without waiting", FALLS, (), True),
        ("T3", "committed writes are visible before commit wait ends", (), (), True),
        ("T4", "the right half of a split forgets the highest applied timestamp", SPLIT),
        ("T5", "a commit timestamp may lie below a version that was read", BEYOND),
        ("T7", "a node waits for only half of its clock's error", (), (), True),
        ("T8", "a clock is used after a step without asking the other members", BEYOND),
        ("A4", "the clock error bound falls without waiting out the old one", (BOUND_RAISED,)),
        ("L1", "a new leader serves at once, with read_ts at zero", FALLS, (), True),
        ("L1-locks", "a new leader does not rebuild the locks of prepared transactions", FALLS),
        ("L2", "reads are answered without checking the lease", DEPOSED, READING),
        ("L4", "locks from a lease transfer are still trusted in a later term", ("lost_handover",)),
        ("C1", "a command of another term or generation is applied", SPLIT, (), False, ("R1",)),
        ("C2", "a repeated commit request is not checked against recorded outcomes", FALLS),
        ("C3", "a transaction can be wounded after its commit is proposed"),
        ("K1", "an unknown lock token gets a new entry instead of an error", (), LOCKING, False, ("R3",)),
        ("K2", "index entries and inserted keys get only shared locks", (), LOCKING),
        ("K3", "locks are granted ahead of older waiters, which do not wound the new holders"),
        ("K6", "a statement inside a transaction block is retried in a new attempt"),
        ("K7", "a rollback to a savepoint forgets read spans and wounds", (), ("append", "rw")),
        ("K2-skip", "a skip scan does not lock the gaps between the values that it finds", (), ("paths",)),
        ("K8", "a SKIP LOCKED statement reads its other tables without locks", (), ("skew",)),
        ("K8-parent", "a foreign key check does not lock a missing parent key", (), ("skew",)),
        ("K10", "a reader yields without validating its reads", (), ("readers",)),
        ("K10-answer", "the request in flight of a reader that yields sees newer rows", (), ("readers",)),
        ("K10-catalog", "a reader moves to a newer catalog after it has yielded", (), ("readers",)),
        ("K10-write", "a transaction may write after it has yielded", (), (*LOCKING, "readers")),
        ("K11", "a changed row restarts only part of the statement", (), ("migrations",)),
        ("I1", "a write overlooks a version that is newer than the snapshot", (), ("snapshots",)),
        ("I1-catalog", "a snapshot reads an index that was built after it", (), ("snapshots",)),
        ("S3", "a function plans in a catalog that is newer than its snapshot", (), ("snapshots",)),
        ("S3-facts", "a scan relies on a newer index or constraint", (), ("snapshots",)),
        ("K12", "a prefetch reports a parent without reading it", (), ("ddl", "batches")),
        ("D11", "a migration at READ COMMITTED reads its table without locks", (), ("migrations",)),
        ("D11-parent", "an uncommitted foreign key does not lock the referenced key", (), ("migrations",)),
        ("M3", "a prepare's timestamp bound is not above earlier reads", (), READING),
        ("M4", "read participants are not validated at the final timestamp", FALLS, LOCKING),
        ("M7", "a dead gateway's prepared writes are dropped without asking the anchor", FALLS),
        ("M8", "recovery aborts a parallel commit without blocking late prepares"),
        ("M8-keys", "recovery commits as soon as the first key is prepared"),
        ("M8-order", "participants resolve before the decision is recorded"),
        ("M8-wait", "a parallel commit is answered before commit wait is over", (), (), True),
        ("M8-catalog", "catalog leases do not bound the prepares of a parallel commit", (), (LATE_WRITE,)),
        ("W1", "a transaction does not read its own writes once they have spilled", (), LOCKING),
        ("W2", "locks escalate across the locks of other transactions", (), LOCKING),
        ("W3", "a new leader does not lock the spans of staged parts", FALLS),
        ("B1", "a query reads at the timestamp of a batch that began before it arrived", (), ("batches",)),
        ("B2", "statements are answered before their batch commits", (), ("batches",)),
        ("B2-order", "a batched statement does not see the writes of earlier ones", (), ("batches",)),
        ("B3", "a failed statement leaves its writes in the batch", (), ("batches",)),
        ("B4", "a batch commits the writes of a cancelled statement", (), ("batches",)),
        ("B4-catalog", "DDL ignores the catalog objects that batched statements use", (), ("batches",)),
        ("Q1", "all waiting flows start in one turn of the loop", OVERLOAD),
        ("Q2", "a statement blocks other flows while it waits for a lock", (), LOCKING),
        ("Q3", "a statement is refused after it has run", OVERLOAD),
        ("Q4", "a transaction may be refused after its first statement", OVERLOAD),
        ("Q5", "a tenant is served until its queue is empty", OVERLOAD),
        ("S1", "a snapshot neither raises read_ts nor waits for committing writers"),
        ("U3", "the left input of a left join is broadcast", (), ("analytics",)),
        ("U4", "join keys are hashed without a cast to one type", (), ("analytics",)),
        ("U5", "two runs of a task are accepted", (), ("analytics",)),
        ("V2", "a columnar copy misses writes made while it is built", (), ("analytics",)),
        ("V3", "a read index does not wait for committing writers", (), ("analytics",)),
        ("V3-applied", "a follower's copy answers before it has applied the read index", (), ("analytics",)),
        ("X2", "changes are read without waiting for committing writers", (), (STREAM,)),
        ("X3", "the list of recent changes is trusted below its floor", (), (STREAM,)),
        ("X4", "a range with commits in flight counts as idle", (), (STREAM,)),
        ("X6", "a stream resumes in the middle of a microsecond", (), (STREAM,)),
        ("X7", "the changes of a transaction share an LSN", (), (STREAM,)),
        ("X8", "a keepalive passes commits that are not sent", (), (STREAM,)),
        ("X9", "updates are sent as insertions", (), (STREAM,)),
        ("X10", "a batch overwrites its own version of a published row", (), (STREAM,)),
        ("X11", "a row that is inserted and deleted again is not sent", (), (STREAM,)),
        ("X12", "updates are sent in key order", (), (STREAM,)),
        ("X13", "a new shape of a table is not described", (), (STREAM,)),
        ("X14", "a small rewrite is sent as insertions", (), (STREAM,)),
        ("X15", "a slot's snapshot is later than its first position", (), (STREAM,)),
        ("X16", "a slot does not hold back garbage collection", (), (STREAM,)),
        ("X17", "a slot can have two readers", (), (STREAM,)),
        ("X19", "a subscription commits without checking its progress row", (), (SUBSCRIPTION,)),
        ("X20", "a subscription confirms what it has only received", (), (SUBSCRIPTION,)),
        ("X21", "a subscription splits a transaction", (), (SUBSCRIPTION,)),
        ("X22", "commits that a table's copy contains are applied again", (), (SUBSCRIPTION,)),
        ("X23", "an unchanged large value becomes NULL", (), (SUBSCRIPTION,)),
        ("R1", "commits continue while a split is being proposed", SPLIT, (), False, ("C1",)),
        ("R3", "a commit's spans are not checked against its lock token", (), LOCKING, False, ("K1",)),
        ("R4", "after a split, the half without writes stays prepared", ("split_prepared",)),
        ("D1", "catalog leases do not bound commit timestamps", (), (LATE_WRITE,)),
        ("D2", "DDL does not wait for the users of the old catalog", (), DDL),
        ("D2-version", "DDL commits on top of a version it did not see", (), DDL),
        ("D3", "a catalog lease in use is extended although the version changed", (), DDL),
        ("D4", "DDL commits below timestamps that old catalog leases allow", (), DDL),
        ("D5", "a catalog lease that was revoked during its acquisition is used", (), DDL),
        ("D6", "acquiring a catalog lease does not inherit its oldest waiter's age", (), DDL),
        ("D7", "CREATE INDEX reads the rows without locking them", (), DDL),
        ("D9", "a transaction moves to a newer catalog despite conflicting changes", (), DDL),
        ("D10", "a catalog query reads its transaction's possibly outdated version", (), DDL),
        ("G1", "a joint configuration counts its incoming voters only", ("move",)),
        ("G2", "a configuration is proposed before the last one is committed", ("move",)),
        ("G4", "a learner becomes a voter before it has the data", ("move",)),
        ("G5", "a replica that hears no leader destroys itself", DEPOSED),
        ("G8", "the chunks of a snapshot come from different log indexes", ("move",)),
        ("G10", "a dead voter is removed before another is added", ("lose",), ("move", "merge")),
        ("G14", "a frozen range never looks up the outcome of its merge", ("merge",)),
        ("G15", "follower reads ignore prepared transactions", SPLIT),
        ("G16", "two processes of one machine may hold the same range", ("move", "zone")),
        ("F1", "failure detector probes are not answered"),
        ("F2", "a member is suspected from gossip alone", DEPOSED),
        ("N2", "a list of group keys is looked for in the buckets of other values", (), (COLOCATE,)),
        ("N3", "a rewrite copies only the first span of a table", (), (COLOCATE,)),
        ("N4", "a change stream takes a group for the table of a key", (COLOCATE,), (STREAM,)),
        ("N9", "a write to a reference table leaves its version as it is", (), (REFERENCE,)),
        ("H2", "merging hash buckets emits rows before their order is certain", (), (SHARD,)),
        ("J1", "a job keeps running after it has lost its claim", (), (JOB,)),
        ("J3", "all runs of a backup write files of the same names", (), (JOB,)),
        ("J4", "a restore writes its rows at the current time", (), (JOB,)),
        ("J6", "a backup's job does not protect the versions that it reads", (), (JOB,)),
        ("snapshot-moment", "every read of a snapshot takes a timestamp of its own"),
        ("sequence-unlocked", "sequence numbers are allocated without locking the sequence"),
        ("sequence-kept", "setval() does not invalidate numbers cached by nodes", (), ("restarts",)),
        ("staged", "readers do not wait for a committed transaction's staged writes", (), LOCKING),
        ("phantom", "scans lock the rows they find, not the span", (), LOCKING),
        ("passed", "an optimistic scan is not validated at commit", (), ("g2",)),
        ("P1", "the log reports unsynced flushes as durable", POWER),
        ("P2", "state records are not rewritten before their log segment is dropped", POWER),
        ("P3", "logs are truncated before the engine is durable", POWER),
        ("P4", "a snapshot is installed without first logging the intent", ("power_in_install",)),
        ("P5", "the right half of a split begins before the engine is durable", POWER),
        ("P6", "recovery does not sync the tail it found in the page cache", POWER),
        ("P8", "the entries of an idle range keep all later log segments"),
        ("live-only", "a scan misses the rows that were deleted after its snapshot"),
        ("B5", "a leader counts itself, and applies, before its own sync", ("power_in_io",)),
        ("torn-tail", "recovery accepts a torn flush at the end of the log", POWER),
        (
            "vote-forgotten",
            "a restarted voter does not know whom it voted for",
            ("voters_restart", "short_reigns"),
        ),
        ("ack-before-persist", "appends are acknowledged before they are durable", POWER),
        ("ack-before-replication", "an entry on a single voter counts as committed"),
        ("snapshot-over", "a snapshot is installed without clearing the replica's old data", FALLS),
        ("append-unchecked", "followers append entries without the log consistency check", DEPOSED),
        (
            "commit-old-term-by-counting",
            "entries of old terms are committed by counting replicas",
            ("short_reigns", "first_commit"),
        ),
        ("stale-lease", "the leader's lease never expires", DEPOSED),
        ("A1", "a node does not notice that its disk has stalled"),
        ("A2", "a call waits for as long as its peer says that it is running"),
        ("A3", "a node does not notice that it hardly gets the processor"),
        ("no-relays", "no member relays between two that cannot reach each other"),
        ("timeout-per-range", "each request to a silent node waits for a timeout of its own"),
        ("frames-unchecked", "checksums of frames, calls and snapshots are not compared"),
    )
)


def must_be_known(rules: tuple[str, ...]) -> tuple[str, ...]:
    """Return the rule ids unchanged, or raise `click.BadParameter` if one is not listed in `CANARIES`."""
    known = [canary.rule for canary in CANARIES]
    unknown = sorted(set(rules).difference(known))
    if unknown:
        raise click.BadParameter(f"unknown rule {', '.join(unknown)}; the known rules are {', '.join(known)}")
    return rules


class CanaryResult(msgspec.Struct, frozen=True):
    """The result of searching many seeds for failures caused by one canary (a deliberately injected bug).

    `caught_by` counts the failures by the check that reported them. `distances` holds, for each failure, the number of
    seeds since the previous one, including the failing seed.
    """

    rule: str
    broken: str
    caught_by: dict[str, int]
    distances: list[int]
    seeds: int

    @property
    def median(self) -> float | None:
        """The median number of seeds that it took to detect the injected bug, or None if it was never detected."""
        return statistics.median(self.distances) if self.distances else None


class SeedResult(msgspec.Struct, frozen=True):
    """The result of running one seed with an injected bug. `by` names the check that detected it, if any did."""

    seed: int
    by: str = ""
    violation: str = ""


@cache
def _passes(request: Request, seed: int) -> bool:
    """Return whether a seed passes without a bug. Runs are deterministic, so all canaries share the answer."""
    return run_seed(request, seed)[0].ok


def hunt(canary: Canary, request: Request, seeds: Iterable[int], catches: int) -> Iterator[SeedResult]:
    """Run seeds with the canary's bug injected and yield their results, until `catches` seeds have detected it.

    A seed that also fails without the bug proves nothing, and is skipped.
    """
    found = 0
    broken = msgspec.structs.replace(request, canaries=(canary.rule, *canary.besides))
    for seed in seeds:
        if found >= catches:
            return
        if not canary.may_show(broken.options(seed)):
            yield SeedResult(seed)
            continue
        report, _ = run_seed(broken, seed)
        if report.ok:
            yield SeedResult(seed)
        elif _passes(request, seed):
            found += 1
            yield SeedResult(seed, catcher(broken, report), report.violation)


CHECK_MESSAGES = (
    ("election safety", "Raft's election safety"),
    ("state machine safety", "Raft's state machine safety"),
    ("catalog leases, invariant", "invariant of the catalog leases"),
    ("lasting fault: ", "progress during a lasting fault"),
    ("race: ", "columns of racing DDL"),
    ("late write: ", "a write against a new constraint"),
    ("reference tables: ", "prices in a reference table"),
    ("jobs: ", "results of jobs"),
    ("leases: ", "exclusion of leases"),
    ("promises: ", "promises of leaseholders"),
    ("placement: ", "rules of placement"),
    ("admission: ", "rules of admission"),
    ("bytes of old segments after a compaction", "size of the Raft log"),
    ("Log Matching property", "Raft's log matching"),
    ("replicas of range", "replica comparison"),
    ("timeout (", "progress"),
    ("failed although all faults had been repaired", "progress"),
    ("subscription: ", "the reader of a subscriber"),
    ("stream: ", "the consumer of a slot"),
)
"""Pairs of a phrase in a violation's message and the name of the check that reports it. The first match counts."""
EXCEPTION_MESSAGES = (
    ("AssertionError", "assertion"),
    ("InternalError", "invariant"),
    ("Traceback", "exception"),
    ("raised", "exception"),
)


def catcher(request: Request, report: Report) -> str:
    """Return a short name for the check that failed in a run: a kind of invariant, or the workload's checker."""
    text = report.violation
    if "stopped itself" in text:
        return "a node stopped: " + text.partition("stopped itself: ")[2].partition(":")[0]
    for sign, name in (*CHECK_MESSAGES, *EXCEPTION_MESSAGES):
        if sign in text:
            return name
    return f"checker of {request.options(report.seed).workload}"


def judge(canary: Canary, looks: Iterable[SeedResult]) -> CanaryResult:
    """Summarize the per-seed results for an injected bug: which checks detected it, and after how many seeds."""
    caught: Counter[str] = Counter()
    distances = []
    seeds = since = 0
    for look in looks:
        seeds += 1
        since += 1
        if look.by:
            caught[look.by] += 1
            distances.append(since)
            since = 0
    rule = " with ".join((canary.rule, *canary.besides))
    return CanaryResult(rule, canary.broken, dict(caught.most_common()), distances, seeds)


def within(seeds: Iterable[int], wall_s: float) -> Iterator[int]:
    """Yield from `seeds` until `wall_s` seconds of real time have passed."""
    end = time.monotonic() + wall_s
    return itertools.takewhile(lambda _: time.monotonic() < end, seeds)


def line_of(finding: CanaryResult) -> str:
    """Format a canary's result as a row of the Markdown table."""
    by = ", ".join(finding.caught_by) or "**not caught**"
    median = f"{finding.median:g}" if finding.median is not None else f"> {finding.seeds}"
    return f"| {finding.rule} | {finding.broken} | {by} | {median} |"


def _search(
    request: Request, seeds: range, wall_seconds: float, catches: int, canary: Canary
) -> CanaryResult:
    return judge(canary, hunt(canary, request, within(seeds, wall_seconds), catches))


@click.command()
@click.option(
    "--rule",
    multiple=True,
    callback=lambda context, parameter, rules: must_be_known(rules),
    help="Run only these canaries.",
)
@click.option(
    "--workload",
    type=click.Choice([*WORKLOADS, *SQL_WORKLOADS]),
    help="Run this workload in every seed, to see what its checker detects.",
)
@click.option("--first-seed", type=int, default=1, show_default=True)
@click.option("--seeds-max", type=click.IntRange(1), default=SEEDS_MAX, show_default=True)
@click.option("--catches", type=click.IntRange(1), default=3, show_default=True, help="Catches per canary.")
@click.option("--seconds", type=click.FloatRange(min=0.1), default=10.0, show_default=True)
@click.option(
    "--wall-seconds", type=click.FloatRange(min=1), default=86_400.0, help="The time limit for each canary."
)
@click.option("--jobs", type=click.IntRange(1), default=1, show_default=True, help="Processes to use.")
@click.option("--json", "as_json", is_flag=True)
def main(
    rule: tuple[str, ...],
    workload: str | None,
    first_seed: int,
    seeds_max: int,
    catches: int,
    seconds: float,
    wall_seconds: float,
    jobs: int,
    as_json: bool,
) -> None:
    """Switch off each rule in turn, and print which check caught it after how many seeds. Exit with 1 if any is
    missed.
    """
    missed = 0
    if not as_json:
        click.echo(
            f"commit {commit()}\n| rule | what happens without it | caught by | median seeds |\n|---|---|---|---|"
        )
    request = Request(seconds=seconds)
    chosen = [canary for canary in CANARIES if not rule or canary.rule in rule]
    if workload is not None:
        request = msgspec.structs.replace(request, workload=workload)
        chosen = [msgspec.structs.replace(canary, workloads=()) for canary in chosen]
    search = partial(_search, request, range(first_seed, first_seed + seeds_max), wall_seconds, catches)
    with ProcessPoolExecutor(jobs) as pool:
        for finding in (map if jobs == 1 else pool.map)(search, chosen):
            missed += not finding.distances
            click.echo(msgspec.json.encode(finding).decode() if as_json else line_of(finding))
    sys.exit(1 if missed else 0)


if __name__ == "__main__":
    main()
