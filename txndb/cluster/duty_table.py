"""The table of a node's periodic work. `txndb.resources.duties` runs the table."""

from __future__ import annotations

from functools import partial

from txndb.cluster.health import Health
from txndb.cluster.housekeeping.background import TICK_S, BackgroundTasks
from txndb.cluster.housekeeping.clock_keeper import ClockKeeper
from txndb.cluster.housekeeping.holds import HistoryHold
from txndb.cluster.placement.placement import Placement
from txndb.cluster.role import NodeRole
from txndb.cluster.sql.layer import SqlNode
from txndb.cluster.wire.leader_checks import CHECK_EVERY_S, LeaderChecks
from txndb.resources.duties import Duty


def duty_table(
    node: NodeRole,
    clocks: ClockKeeper,
    background: BackgroundTasks,
    placement: Placement,
    sql: SqlNode,
    health: Health,
) -> list[Duty]:
    """Return each duty with its period in seconds. Those that are due together run in this order."""
    store = node.store
    gc_every_s = node.options.gc_every_us / 1e6
    compact_every_s = node.options.raft.compact_every_us / 1e6
    bound = node.clock_bound
    poller = sql.poller
    optional = partial(Duty, is_optional=True)
    prompt = partial(optional, runs_at_start=True)
    job_polls = partial(prompt, every_s=poller.idle_poll_us / 1e6, retry_s=poller.busy_poll_us / 1e6)
    of_member = partial(Duty, is_needed=placement.is_member)
    of_sql = partial(Duty, is_needed=lambda: sql.is_started)
    sweep = partial(Duty, every_s=10, is_needed=sql.leases.current_catalog, runs_at_start=True)

    def is_in_charge() -> bool:
        return sql.is_started and store.leads_first_range()

    return [
        # Clocks
        optional("clock bound", 1, bound.raise_above_own_error, is_needed=bound.is_outgrown),
        optional("clock bound lowering", 1, clocks.lowering.lower_if_due),
        Duty("clock comparison", 1, clocks.compare),
        # The store. A new round of visits forgets which ranges have had requests, and their leases are shed first.
        Duty("lease shedding", 1, background.shed_leases_if_unable),
        Duty("range visits", 1, background.begin_visits),
        Duty("extents", 1, background.extent_keeper.keep),
        Duty("pending ingests", 1, store.ingest_writer.hurry_overdue),
        Duty("partial snapshots", 1, placement.receiver.discard_if_idle),
        Duty("disk space", 1, background.check_disk, background.disk_alarm),
        Duty("log compaction", compact_every_s, store.compactor.compact, background.compaction_alarm),
        # Members
        of_member("policy", 1, placement.keeper.read_local_row),
        of_member("failure detection", 1, placement.probe_members),
        optional(
            "cluster version",
            1,
            node.version.raise_to_common,
            is_needed=lambda: node.version.is_due() and store.leads_first_range(),
        ),
        Duty(
            "decommissioning",
            1,
            placement.decommissioner.advance,
            is_needed=lambda: placement.is_member() and store.leads_first_range(),
        ),
        # Transactions
        Duty("leaseholders", 1, background.visit_leaseholders),
        Duty("leader checks", CHECK_EVERY_S, LeaderChecks(node, node.calls).check_long_calls),
        optional("history hold", 1, HistoryHold(node, placement.store_pool).renew),
        # Ranges
        Duty("meta index", TICK_S, background.index.write_pending, is_needed=lambda: background.index.due),
        of_member("replica GC", 1, placement.replica_gc.check_stranded),
        of_member("load splits", 1, placement.load_splitter.split_due),
        of_member("merges", 1, placement.merger.merge_due),
        of_member("consistency checks", 1, placement.check_consistency),
        Duty("rebalancing", 1, placement.rebalance),
        Duty("urgent range sizes", 0.5, partial(background.split_queue.measure_due, is_urgent=True)),
        Duty("range sizes", 0.5, partial(background.split_queue.measure_due, is_urgent=False)),
        Duty("old versions", gc_every_s, background.garbage.collect, background.garbage_alarm),
        Duty(
            "dropped tables",
            gc_every_s,
            sql.collect_garbage,
            background.garbage_alarm,
            is_needed=is_in_charge,
        ),
        # Sessions
        Duty("metadata locks", 1, sql.leases.requests.renew),
        Duty("announced locks", 1, sql.leases.announced.forget_silent),
        Duty("catalog lease", 1, sql.leases.renew_if_due),
        Duty("memory", 1, sql.relieve_memory),
        Duty("notifications", 1, sql.check_notifications),
        Duty("lock waits", 1, sql.activity_collector.watch_waits),
        Duty("traces", 1, sql.tracer.expire),
        Duty("tenants", 1, sql.update_tenants),
        Duty("sequence leases", 1, sql.sequence_peers.renew_leases),
        Duty("sequence hints", 1, sql.services.ordered_sequences.expire_hints),
        # What DDL has left behind
        sweep("sequence blocks", work=sql.sweep_sequence_blocks),
        sweep("dropped objects", work=sql.forget_dropped),
        sweep(
            "orphaned counters",
            work=sql.services.orphaned_counters.delete,
            is_needed=lambda: (
                sql.services.orphaned_counters.candidates and not sql.services.site_role.is_standby
            ),
            is_optional=True,
        ),
        sweep("zones of partitions", work=sql.complete_zones),
        prompt(
            "removed nodes", gc_every_s, sql.sweep_removed_nodes, sql.policy_alarm, is_needed=is_in_charge
        ),
        # Services of SQL
        of_sql("statistics news", 1, sql.statistics.notify_peers, sql.statistics.news_alarm),
        of_sql(
            "statistics",
            1,
            sql.statistics.refresher.refresh,
            sql.statistics.refresh_alarm,
            retry_s=5,
            is_optional=True,
        ),
        of_sql("columnar queries", 1, sql.columnar.tasks.drop_abandoned),
        Duty(
            "columnar copies",
            1,
            sql.columnar.copies.maintain,
            is_needed=lambda: sql.is_started and not sql.columnar.obstacle(),
        ),
        job_polls(
            "jobs", work=poller.poll_jobs, alarm=sql.services.jobs.alarm, is_needed=lambda: sql.is_started
        ),
        job_polls(
            "job schedulers",
            work=poller.poll_schedulers,
            alarm=poller.schedulers_alarm,
            is_needed=lambda: poller.schedulers,
        ),
        prompt(
            "collated indexes",
            3,
            sql.collations.check,
            is_needed=lambda: sql.is_started and sql.collations.has_work(),
        ),
        prompt("ICU libraries", 60, sql.collations.ask_peers, is_needed=sql.collations.is_icu_used),
        prompt(
            "upgrade",
            15,
            sql.upgrades.advance,
            sql.upgrades.alarm,
            is_needed=lambda: sql.is_started and sql.upgrades.has_work(),
        ),
        of_sql("replication slots", 10, sql.slot_monitor.check),
        of_sql("subscriptions", 10, sql.refresh_subscriptions),
        prompt(
            "standby",
            1,
            sql.standby_monitor.refresh,
            sql.standby_monitor.alarm,
            is_needed=lambda: sql.is_started and sql.standby_monitor.has_work(),
        ),
        Duty("health", 1, health.check),
    ]
