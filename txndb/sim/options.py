"""The options that a seed draws. Each run has some faults and lacks others (swarm testing).

Swarm testing (Groce et al., ISSTA 2012): a run that lacks some faults finds bugs that a run with all of them hides.
The categories named on the command line limit the draw; the seed decides which of them, and how hard.

A run is a function of its options. When and what the nemesis and the operator do is drawn while the run goes on, and
recorded; with an explicit `schedule` they do that and nothing else, which is how a failing run is made smaller
(`txndb.sim.shrink`) and saved (`txndb.sim.replay`).
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

from txndb.cluster.options import RaftOptions
from txndb.cluster.policy import ClusterSettings
from txndb.limits import CATALOG_LEASE_US, OUTCOME_TTL_US
from txndb.sim.clients import ClientOptions
from txndb.sim.machine.clocks import ClockOptions
from txndb.sim.machine.iosim import IoOptions
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.seeds import derive
from txndb.versions import BINARY_VERSION, Since

CATEGORIES: Final = ("crash", "net", "disk", "clock")
DATABASE: Final = "database"
"""The category of operator actions: splits, lease transfers, graceful restarts, DDL and historical reads."""
CLIENT: Final = "client"
"""The category of client behavior: disconnects during COMMIT, idle transactions, slow reads and message batches."""
EXTENDED_SHARES: Final = (0.0, 0.0, 0.5, 1.0)
"""The possible shares of transactions that use the extended protocol. They apply only to the real SQL database."""
CHURN: Final = "churn"
"""The category in which nodes join, leave and are lost, replicas move and ranges merge. It applies to every run if it
is named, and otherwise to some."""
CHURN_KINDS: Final = {"move": 4, "merge": 4, "join": 1, "decommission": 1, "zone": 1}
"""The churn actions and their weights."""
FAULTS: Final = (*CATEGORIES, DATABASE, CLIENT, CHURN)
WORKLOADS: Final = ("bank", "cycle", "register")
_FIRST_SQL_WORKLOADS: Final = (
    "ddl",
    "append",
    "rw",
    "multi-register",
    "set",
    "set-full",
    "counter",
    "monotonic",
    "sequential",
    "long-fork",
    "comments",
    "g2",
    "mutex",
    "unique-ids",
)
LOCK_WORKLOADS: Final = ("locks", "queue", "restarts", "skew")
"""Workloads of explicit locks and of sequences. They are drawn from their own random stream."""
LOCK_WORKLOADS_SHARE: Final = 0.2
PATHS: Final = "paths"
"""The workload of access paths and join methods. It is drawn from its own random stream."""
PATHS_SHARE: Final = 0.06
BATCHES: Final = "batches"
BATCHES_SHARE: Final = 0.12
ANALYTICS: Final = "analytics"
ANALYTICS_SHARE: Final = 0.05
MIGRATIONS: Final = "migrations"
MIGRATIONS_SHARE: Final = 0.06
SQL_WORKLOADS: Final = (*_FIRST_SQL_WORKLOADS, *LOCK_WORKLOADS, PATHS, BATCHES, ANALYTICS, MIGRATIONS)
"""The workloads that need the real SQL database."""
SQL_WORKLOADS_SHARE: Final = 0.6
CHANGES_ITS_SCHEMA: Final = "ddl"
"""The workload that alters its own tables and reads all their columns."""
DATABASE_KINDS: Final = ("split", "transfer", "restart")
NODES_MIN = 3
NODES_MAX = 7
SMALL_NODES, SMALL_CLIENTS, SMALL_SECONDS = 4, 5, 10.0
"""Runs up to this size check every machine's invariants after every single event."""
EVENT_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("kill", "power", "pause", "rolling", "blackout", "power_in_io"),
    "net": ("isolate", "halves", "one_way", "ring", "bridge", "slow", "reset"),
    "disk": ("stall", "sync_error", "write_error", "full"),
    "clock": ("clock_step",),
}
SCHEMA_RACE: Final = "schema_race"
LATE_WRITE: Final = "late_write"
SHARD: Final = "shard"
"""A run with this action has hash-sharded indexes from its start."""
SHARD_SHARE: Final = 0.12
JOB: Final = "job"
"""The action of `txndb.sim.operators.jobs`."""
JOB_SHARE: Final = 0.1
FEED_KINDS: Final = ("copy", "copy", "stale_read")
"""The actions of `txndb.sim.operators.feed`."""
OUTCOME_TTLS_US: Final = (4_000_000, 60_000_000, 60_000_000)
"""The possible TTLs of outcome records. With the short one, an idle transaction outlives its outcome records (rule
M6). With a shorter one, DDL that has to wait for leases would never be young enough to commit.
"""
PAGES_ROWS: Final = (0, 0, 0, 2, 20)
"""The rows per scan page, or 0 for the default. Small pages leave a query half read even on a short table."""
LONG_TABLES: Final = "unique-ids"
"""The workload whose tables have thousands of rows. With small pages, a scan would outlast the versions it reads."""
RACE_LEASE_US: Final = 2_000_000
"""The catalog lease duration in runs with DDL races. A race lasts as long as a catalog lease, so longer leases would
allow only one race per run.
"""
LATER_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("kill_leader", "pause_leader", "lose", "half_lost", "clone"),
    "net": ("isolate_first", "isolate_busiest", "clog", "clog_leader", "corrupt"),
    "disk": ("read_error", "engine_error", "long_stall", "rot", "misdirect"),
    "clock": ("clock_unsure",),
}
"""Further faults, which are drawn from their own random stream."""
QUICK_ELECTIONS: Final = {"heartbeat_us": 40_000, "election_min_us": 150_000, "election_max_us": 300_000}
"""With these timeouts, a new leader starts within the clocks' error bounds (rule L1), and a run has many leaders."""
WIDE_ELECTIONS: Final = {"heartbeat_us": 40_000, "election_min_us": 150_000, "election_max_us": 1_500_000}
"""With these timeouts, a partitioned leader long overlaps its successor, and only its lease stops it (rule L2)."""
RAFT_FAULTS: Final[dict[str, tuple[str, ...]]] = {
    "crash": ("power_torn", "voters_restart"),
    "net": ("short_reigns", "lost_handover"),
}
"""Faults aimed at elections and at the log's last flush. They also have their own random stream."""
RARE_FAULTS: Final[dict[str, dict[str, int]]] = {
    "crash": {"power_in_install": 3},
    "net": {"first_commit": 12},
}
"""Faults aimed at moments that the others hardly ever hit, by category and with their weights."""
SHORT_LOGS: Final = {
    "compact_every_us": 300_000,
    "truncate_entries_min": 1,
    "keep_entries": 2,
    "keep_bytes": 200,
    "append_bytes_max": 1,
}
"""With these limits, a node that was cut off for a second needs a snapshot, and entries are committed one by one."""
UNDISTURBED_EVERY_US: Final = 2_000_000
"""The interval between faults in runs with `first_commit`, which needs three undisturbed elections in a row."""
RAFT_WEIGHT: Final = 3
"""The weight of a drawn Raft fault. It is high because it takes several of them to do harm."""
CLOCK_BEYOND: Final = "clock_jump"
"""The fault of a clock that is silently off by more than the error bound. Few runs draw it, as it breaks real-time
order (rule T5).
"""


CLOCK_BEYOND_WEIGHT: Final = 5
"""The weight of `clock_jump`. It is high because the node fences itself within a second of each jump."""


NEEDS_VICTIM: Final = frozenset({"lose", "half_lost", "rot", "misdirect"})
"""Faults that destroy a machine's synced data. At most one machine per run suffers them."""
MOVED: Final = "moved"
"""The fault that moves a data directory to another host. That raises the clock error bound, which needs every member
(rule T1), so no run with it loses a machine. It is drawn from its own stream, and only for real nodes.
"""
ELSEWHERE_US: Final = 40_000
REGIONS_SHARE: Final = 0.1
REGION_DELAY_US_MAX: Final = 50_000
REGION_FAULTS: Final = {"crash": "region_down", "net": "region_cut"}
REGION_FAULT_WEIGHT: Final = 3


class Fault(msgspec.Struct, frozen=True, array_like=True):
    """One scheduled fault or action: its time (virtual microseconds into the safety phase), kind and number.

    `number` names the random stream that decides the rest, so leaving other faults out does not change this one.
    """

    at_us: int
    kind: str
    number: int


class WorldOptions(msgspec.Struct, frozen=True):
    """Every drawn and given option of one run."""

    seed: int
    workload: str
    nodes: int
    seconds: float
    clients: int
    client_timeout_us: int
    fault_kinds: tuple[str, ...]
    fault_every_us: int
    fault_lasts_us: int
    network: NetworkOptions
    clock: ClockOptions
    io: IoOptions
    engine_flush_bytes: int
    canaries: tuple[str, ...] = ()
    database_kinds: tuple[str, ...] = ()
    database_every_us: int = 1_000_000
    catalog_lease_us: int = CATALOG_LEASE_US
    outcome_ttl_us: int = OUTCOME_TTL_US
    page_rows: int = 0
    raft: RaftOptions = RaftOptions()
    client: ClientOptions = ClientOptions()
    validate_every_event: bool = False
    schedule: tuple[Fault, ...] | None = None
    """The faults and actions of the nemesis and the operator, or None to draw them during the run."""
    churn_kinds: tuple[str, ...] = ()
    churn_every_us: int = 500_000
    settings: ClusterSettings = ClusterSettings()
    first_version: int = BINARY_VERSION
    """The cluster version that all nodes run at first. The operator's `upgrade` replaces their programs."""
    shares_machines: bool = False
    """Whether the first nodes are placed as processes of three machines (rule G16)."""

    @property
    def real_time_holds(self) -> bool:
        """Whether clocks keep the bound, so that the history must respect real time (rule T5)."""
        return CLOCK_BEYOND not in self.fault_kinds


def draw_options(
    seed: int,
    *,
    faults: str = "all",
    workload: str = "",
    nodes: int = 0,
    seconds: float = 10.0,
    canaries: tuple[str, ...] = (),
    sql: bool = False,
    rare: bool = True,
) -> WorldOptions:
    """Draw the options of one seed. Given options (not empty or zero) override the draw without shifting it.

    `sql` means that the world runs the real SQL database, and `rare` allows `RARE_FAULTS`. Optional features use
    their own random streams, so that adding one does not change the other options of a seed.
    """
    rng = derive(seed, "options")
    drawn_nodes = rng.choice((3, 3, 4, 5, 5, 6, 7))
    drawn_workload = rng.choice(WORKLOADS)
    allowed = FAULTS if faults == "all" else () if faults == "none" else tuple(faults.split(","))
    used = tuple(kind for kind in CATEGORIES if (rng.random() < 0.75 or faults == kind) and kind in allowed)
    kinds = _draw_kinds(rng, seed, used, sql=sql)
    later = derive(seed, "options/database")
    drawn_workload = _draw_sql_workload(later, seed, sql=sql) or drawn_workload
    disturbed = later.random() < 0.6 and DATABASE in allowed
    database_kinds = tuple(kind for kind in DATABASE_KINDS if later.random() < 0.7 and disturbed)
    if sql and disturbed:
        database_kinds += _draw_sql_kinds(derive(seed, "options/sql"), workload or drawn_workload, kinds)
    database_every_us = later.choice((200_000, 600_000, 2_000_000))
    catalog_lease_us = later.choice((2_000_000, 5_000_000, CATALOG_LEASE_US))
    if _draw_race(derive(seed, "options/race"), workload or drawn_workload) and sql and disturbed:
        database_kinds = (*database_kinds, SCHEMA_RACE)
        catalog_lease_us = RACE_LEASE_US
    nodes = nodes or drawn_nodes
    clients = rng.randrange(3, 11)
    options = WorldOptions(
        seed=seed,
        workload=workload or drawn_workload,
        nodes=nodes,
        seconds=seconds,
        clients=clients,
        client_timeout_us=rng.choice((3, 10, 30, 70)) * 1_000_000,
        fault_kinds=tuple(kinds),
        fault_every_us=rng.choice((300_000, 800_000, 2_000_000)),
        fault_lasts_us=rng.choice((300_000, 1_500_000, 4_000_000)),
        network=_draw_network(derive(seed, "options/net"), faulty="net" in used),
        clock=_draw_clock(derive(seed, "options/clock"), faulty="clock" in used, moves=MOVED in kinds),
        io=_draw_io(derive(seed, "options/disk"), faulty="disk" in used),
        engine_flush_bytes=rng.choice((20_000, 200_000, 4_000_000)),
        canaries=canaries,
        database_kinds=database_kinds,
        database_every_us=database_every_us,
        catalog_lease_us=catalog_lease_us,
        outcome_ttl_us=derive(seed, "options/outcomes").choice(OUTCOME_TTLS_US),
        page_rows=_draw_page_rows(derive(seed, "options/pages"), workload or drawn_workload),
        raft=_draw_raft(derive(seed, "options/log")),
        client=_draw_client(seed, sql=sql) if CLIENT in allowed else ClientOptions(),
        validate_every_event=_is_small(nodes, clients, seconds),
    )
    options = _with_churn(options, always=faults != "all") if sql and CHURN in allowed else options
    options = _with_later_actions(options) if sql and DATABASE in allowed else options
    options = _with_rare(options, used) if rare else options
    return _with_regions(options, used) if sql else options


def _draw_sql_workload(rng: Random, seed: int, *, sql: bool) -> str:
    """Draw a workload that needs the real SQL database, or return "" for none."""
    drawn = ""
    if rng.random() < SQL_WORKLOADS_SHARE and sql:
        # DDL has double weight, as it is the most at risk
        drawn = rng.choice((*_FIRST_SQL_WORKLOADS, CHANGES_ITS_SCHEMA))
    locks = derive(seed, "options/locks")
    if sql and derive(seed, PATHS).random() < PATHS_SHARE:
        return PATHS
    if sql and derive(seed, BATCHES).random() < BATCHES_SHARE:
        return BATCHES
    if sql and derive(seed, ANALYTICS).random() < ANALYTICS_SHARE:
        return ANALYTICS
    if sql and derive(seed, MIGRATIONS).random() < MIGRATIONS_SHARE:
        return MIGRATIONS
    return locks.choice(LOCK_WORKLOADS) if sql and locks.random() < LOCK_WORKLOADS_SHARE else drawn


def _with_later_actions(options: WorldOptions) -> WorldOptions:
    """Add the operator actions that are drawn from their own random streams."""
    return _with_jobs(_with_sharding(_with_versions(_with_machines(_with_late_write(_with_feed(options))))))


def _with_jobs(options: WorldOptions) -> WorldOptions:
    """Add jobs whose nodes fail to some runs, if their cluster version has jobs and their clocks keep their bound."""
    is_drawn = derive(options.seed, JOB).random() < JOB_SHARE and LATE_WRITE not in options.database_kinds
    if not is_drawn or options.first_version < Since.JOBS or not options.real_time_holds:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (JOB,) * max(1, len(options.database_kinds)),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_machines(options: WorldOptions) -> WorldOptions:
    """Let the nodes of some larger clusters share three machines."""
    shares = options.nodes > 3 and derive(options.seed, "options/machines").random() < 0.25
    return msgspec.structs.replace(options, shares_machines=shares)


def _with_sharding(options: WorldOptions) -> WorldOptions:
    """Add hash-sharded indexes to some runs whose cluster version has them."""
    if derive(options.seed, SHARD).random() >= SHARD_SHARE or options.first_version < Since.HASH_SHARDING:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (SHARD,) * max(1, len(options.database_kinds) // 2),
        database_every_us=min(options.database_every_us, 600_000),
    )


def _with_feed(options: WorldOptions) -> WorldOptions:
    """Add COPY, NOTIFY and stale reads to some runs, unless clocks may break their bound."""
    if derive(options.seed, "options/feed").random() >= 0.15 or not options.real_time_holds:
        return options
    return msgspec.structs.replace(options, database_kinds=options.database_kinds + FEED_KINDS)


def _with_late_write(options: WorldOptions) -> WorldOptions:
    """Add writes that race with DDL to some runs. A race lasts for seconds, and needs a quorum without its gateway, so
    it starts early and other faults are rare."""
    if derive(options.seed, LATE_WRITE).random() >= 0.1 or SCHEMA_RACE in options.database_kinds:
        return options
    return msgspec.structs.replace(
        options,
        database_kinds=options.database_kinds + (LATE_WRITE,) * max(1, len(options.database_kinds)),
        database_every_us=min(options.database_every_us, 300_000),
        catalog_lease_us=RACE_LEASE_US,
        fault_every_us=2 * UNDISTURBED_EVERY_US,
    )


def _with_versions(options: WorldOptions) -> WorldOptions:
    """Add a rolling upgrade to some runs. It starts below version 3 only if the run needs no feature of that
    version."""
    rng = derive(options.seed, "options/versions")
    if rng.random() >= 0.15:
        return options
    is_basic = (
        options.workload in WORKLOADS
        and not options.churn_kinds
        and NEEDS_VICTIM.isdisjoint(options.fault_kinds)
        and set(options.database_kinds) <= set(DATABASE_KINDS)
    )
    return msgspec.structs.replace(
        options,
        first_version=rng.randrange(1 if is_basic and not options.shares_machines else 3, BINARY_VERSION),
        database_kinds=(*options.database_kinds, "upgrade"),
    )


def _with_churn(options: WorldOptions, *, always: bool) -> WorldOptions:
    """Add churn, with timeouts so short that the cluster repairs, merges and checks ranges within a run."""
    rng = derive(options.seed, "options/churn")
    if rng.random() < 0.5 and not always:
        return options
    # Raising the clock error bound needs every member, and no node is admitted until it is raised (rule T1).
    raises = not {MOVED, CLOCK_BEYOND}.isdisjoint(options.fault_kinds)
    drawn = [
        kind
        for kind in CHURN_KINDS
        if rng.random() < 0.7 and not (raises and kind in ("join", "decommission"))
    ]
    loss = ("lose",) if rng.random() < 0.4 and not raises else ()
    return msgspec.structs.replace(
        options,
        fault_kinds=options.fault_kinds + loss,
        churn_kinds=tuple(kind for kind in drawn or ["move"] for _ in range(CHURN_KINDS[kind])),
        churn_every_us=rng.choice((150_000, 400_000)),
        settings=ClusterSettings(
            node_dead_after=rng.choice((2_000_000, 4_000_000)),
            snapshot_rate=rng.choice((200_000, ClusterSettings().snapshot_rate)),
            range_split_load=100_000,
            range_merge_after=rng.choice((1, 500_000)),
            consistency_check_interval=rng.choice((0, 4_000_000)),
        ),
    )


def _with_regions(options: WorldOptions, used: tuple[str, ...]) -> WorldOptions:
    """Put the machines of some runs into three regions. A round trip stays well below the election timeout."""
    rng = derive(options.seed, "options/regions")
    if rng.random() >= REGIONS_SHARE:
        return options
    most_us = min(REGION_DELAY_US_MAX, options.raft.election_min_us // 10)
    a, b, c = (rng.randrange(most_us // 5, most_us) for _ in range(3))
    faults = [kind for category, kind in REGION_FAULTS.items() if category in used]
    return msgspec.structs.replace(
        options,
        network=msgspec.structs.replace(options.network, regions_us=((0, a, b), (a, 0, c), (b, c, 0))),
        fault_kinds=(*options.fault_kinds, *faults * REGION_FAULT_WEIGHT),
    )


def _is_small(nodes: int, clients: int, seconds: float) -> bool:
    return nodes <= SMALL_NODES and clients <= SMALL_CLIENTS and seconds <= SMALL_SECONDS


def _with_rare(options: WorldOptions, used: tuple[str, ...]) -> WorldOptions:
    """Add rare faults to some runs, with the settings that they need to take effect."""
    rng = derive(options.seed, "options/rare")
    drawn = {
        kind: weight
        for category, faults in RARE_FAULTS.items()
        for kind, weight in faults.items()
        if rng.random() < 0.25 and category in used
    }
    if not drawn:
        return options
    every_us = max(options.fault_every_us, UNDISTURBED_EVERY_US if "first_commit" in drawn else 0)
    return msgspec.structs.replace(
        options,
        fault_kinds=(*options.fault_kinds, *(kind for kind, weight in drawn.items() for _ in range(weight))),
        fault_every_us=every_us,
        raft=msgspec.structs.replace(options.raft, **SHORT_LOGS),
    )


def _draw_kinds(rng: Random, seed: int, used: tuple[str, ...], *, sql: bool) -> list[str]:
    kinds = [kind for category in CATEGORIES for kind in EVENT_FAULTS[category] if _keep(rng, category, used)]
    kinds += _draw_later_kinds(derive(seed, "options/faults"), used)
    kinds += _draw_raft_kinds(derive(seed, "options/raft"), used)
    kinds += _draw_moved(derive(seed, "options/moved"), kinds) if sql and "crash" in used else []
    return kinds


def _keep(rng: Random, category: str, used: tuple[str, ...]) -> bool:
    """Decide whether to enable one fault of a category. This always draws a number, so that --faults does not change
    later draws.
    """
    return rng.random() < 0.6 and category in used


def _draw_later_kinds(rng: Random, used: tuple[str, ...]) -> list[str]:
    kinds = [
        kind
        for category in CATEGORIES
        for kind in LATER_FAULTS[category]
        if rng.random() < 0.35 and category in used
    ]
    if rng.random() < 0.12 and "clock" in used:
        kinds += [CLOCK_BEYOND] * CLOCK_BEYOND_WEIGHT
    return kinds


def _draw_raft_kinds(rng: Random, used: tuple[str, ...]) -> list[str]:
    kinds = [kind for category in sorted(RAFT_FAULTS) for kind in RAFT_FAULTS[category] if category in used]
    return [kind for kind in kinds if rng.random() < 0.4 for _ in range(RAFT_WEIGHT)]


def _draw_page_rows(rng: Random, workload: str) -> int:
    return 0 if workload == LONG_TABLES else rng.choice(PAGES_ROWS)


def _draw_moved(rng: Random, kinds: list[str]) -> list[str]:
    return [MOVED] if rng.random() < 0.5 and not NEEDS_VICTIM.intersection(kinds) else []


def _draw_sql_kinds(rng: Random, workload: str, faults: list[str]) -> tuple[str, ...]:
    """Draw the SQL operator actions. The DDL workload gets no schema changes, because it reads all columns. Historical
    reads and backups need clocks within their bound."""
    schema = rng.random() < 0.5
    old_read = rng.random() < 0.5
    split_prepared = rng.random() < 0.5
    split_writing = rng.random() < 0.5
    kinds = (
        ("schema", schema and workload != "ddl"),
        ("old_read", old_read and CLOCK_BEYOND not in faults),
        ("split_prepared", split_prepared),
        ("split_writing", split_writing),
        ("backup", rng.random() < 0.4 and CLOCK_BEYOND not in faults),
    )
    return tuple(kind for kind, drawn in kinds if drawn)


def _draw_race(rng: Random, workload: str) -> bool:
    return rng.random() < 0.5 and workload not in (CHANGES_ITS_SCHEMA, MIGRATIONS)


def _draw_network(rng: Random, *, faulty: bool) -> NetworkOptions:
    mean = rng.choice((100, 300, 1_000, 5_000))
    if not faulty:
        return NetworkOptions(latency_mean_us=min(mean, 1_000))
    datagram = rng.random() < 0.4
    loss = rng.choice((0.0, 0.0, 0.01, 0.05)) if datagram else rng.choice((0.0, 0.0, 0.0005, 0.002))
    return NetworkOptions(
        latency_min_us=rng.choice((20, 50, 200)),
        latency_mean_us=mean,
        tail=rng.choice((0.0, 0.001, 0.02)),
        loss=loss,
        duplicate=rng.choice((0.0, 0.01, 0.1)) if datagram else 0.0,
        datagram=datagram,
        detect_max_us=rng.choice((300_000, 2_000_000, 6_000_000)),
        corrupt=rng.choice((0.0, 0.0, 0.0, 0.0002, 0.002)),
    )


def _draw_clock(rng: Random, *, faulty: bool, moves: bool) -> ClockOptions:
    elsewhere_us = ELSEWHERE_US if moves else 0
    if not faulty:
        return ClockOptions(elsewhere_us=elsewhere_us)
    bound = rng.choice((0, 200, 2_000, 20_000, 200_000))
    return ClockOptions(
        error_bound_us=bound,
        drift_ppm_max=rng.choice((100, 5_000, 100_000)),
        rate_ppm_max=rng.choice((0, 200, 20_000)),
        elsewhere_us=elsewhere_us,
    )


def _draw_io(rng: Random, *, faulty: bool) -> IoOptions:
    if not faulty:
        return IoOptions()
    return IoOptions(latency_mean_us=rng.choice((100, 500, 3_000)), slow=rng.choice((0.0, 0.002, 0.02)))


def _draw_raft(rng: Random) -> RaftOptions:
    """Draw Raft options. Small values bring log truncation, snapshots, sealed segments, one-entry appends and many
    elections into a ten-second run. The default values give runs like those in production."""
    usual = RaftOptions()
    drawn = RaftOptions(
        compact_every_us=rng.choice((300_000, 1_000_000, usual.compact_every_us)),
        truncate_entries_min=rng.choice((4, 32, usual.truncate_entries_min)),
        keep_entries=rng.choice((20, 200, usual.keep_entries)),
        segment_bytes=rng.choice((16_384, 262_144, usual.segment_bytes)),
        reserve_bytes=1 << 20,  # enough for any flush; writing the default takes a twelfth of a run's time
        append_bytes_max=rng.choice((1, 1, 2_000, usual.append_bytes_max)),
        **rng.choice((QUICK_ELECTIONS, WIDE_ELECTIONS, {})),
    )
    drawn = msgspec.structs.replace(drawn, log_bytes_max=4 * drawn.segment_bytes)
    short = drawn.keep_entries < usual.keep_entries
    return msgspec.structs.replace(drawn, keep_bytes=100 * drawn.keep_entries if short else usual.keep_bytes)


def _draw_client(seed: int, *, sql: bool) -> ClientOptions:
    rng = derive(seed, "options/client")
    drawn = {
        "hang_up": rng.choice((0.0, 0.02, 0.1)),
        "dawdle": rng.choice((0.0, 0.0, 0.02, 0.05)),
        "dawdle_max_us": rng.choice((50_000, 500_000, 6_000_000)),
        "slow_reader": rng.choice((0.0, 0.0, 0.2)),
        "extended": derive(seed, "options/extended").choice(EXTENDED_SHARES) if sql else 0.0,
    }
    return msgspec.convert(drawn, ClientOptions)


def calm(options: WorldOptions) -> NetworkOptions:
    """The network after healing: the seed's delays, without losses."""
    network = options.network
    return NetworkOptions(latency_mean_us=min(network.latency_mean_us, 1_000), regions_us=network.regions_us)
