# Add this file to Prometheus's rule_files, and scrape each node's --http address in a job named txndb.
# A secured node answers over TLS, to the certificate that `txndb cert client monitoring` makes:
#
#   scrape_configs:
#     - job_name: txndb
#       scheme: https
#       tls_config: { ca_file: ca.crt, cert_file: client.monitoring.crt, key_file: client.monitoring.key }
#       static_configs: [{ targets: ["node1:7480", "node2:7480", "node3:7480"] }]
#
# The targets must be names in the nodes' certificates. This login needs no quorum, so it works when the alerts matter.
groups:
  - name: txndb
    rules:
      - alert: TxndbNodeDown
        expr: up{job="txndb"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer, or waits for other members to start"
      - alert: TxndbNotServing
        expr: txndb_serving == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot serve; /healthz says why"
      - alert: TxndbRangesWithoutQuorum
        expr: txndb_ranges_without_quorum > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees ranges that answer nothing; bring their nodes back"
      - alert: TxndbRangesShortOfReplicas
        expr: txndb_ranges_short_of_replicas > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees ranges that one more lost node would stop"
      - alert: TxndbDiskFull
        expr: txndb_disk_has_room == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes no new data"
      - alert: TxndbWritesStall
        expr: rate(txndb_write_stall_seconds_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds writes back: its disk does not keep up with compactions"
      - alert: TxndbDiskFillsUp
        expr: predict_linear(txndb_disk_free_bytes[1h], 6 * 3600) < 1e9
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will have no room within six hours"
      - alert: TxndbClockInDoubt
        expr: txndb_clock_trusted == 0 or txndb_clock_error_seconds > 0.04
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a clock error that stops it, or soon will; check its time daemon"
      - alert: TxndbMemberDead
        expr: txndb_members_dead > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} counts a member as dead; bring it back or decommission it"
      - alert: TxndbReplicasDiffer
        expr: increase(txndb_consistency_differences_total[1h]) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found replicas that differ; its log names the range"
      - alert: TxndbLeasesLost
        expr: changes(txndb_leases_lost_total[10m]) > 3
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps losing leases; check its network and disk"
      - alert: TxndbCertificateExpires
        expr: txndb_certificate_seconds_left < 14 * 86400
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that ends within two weeks; renew it"
      - alert: TxndbSlowStatements
        expr: rate(txndb_statements_slow_total[5m]) > 0.05 * rate(txndb_statements_total[5m])
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is slow for one statement in twenty"
      - alert: TxndbStatementLatencyHigh
        expr: histogram_quantile(0.5, rate(txndb_statement_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs over 250 ms for the median statement; see the console's Statements page"
      - alert: TxndbCommitLatencyHigh
        expr: histogram_quantile(0.99, rate(txndb_commit_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs over a second for one commit in a hundred; check disks, links and clocks"
      - alert: TxndbManyConflicts
        expr: >-
          sum without (cause) (rate(txndb_transaction_aborts_total{cause=~"serialization_failure|deadlock|lock_timeout"}[5m]))
          > 0.25 * rate(txndb_transaction_commits_total[5m]) + 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} loses one transaction in five to conflicts; see the console's Contention page"
      - alert: TxndbCommitOutcomeUnknown
        expr: increase(txndb_transaction_aborts_total{cause="outcome_unknown"}[15m]) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not tell a client whether its transaction has committed"
      - alert: TxndbLongLockWaits
        expr: histogram_quantile(0.9, rate(txndb_lock_wait_duration_seconds_bucket[5m])) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lock waits of over five seconds; see the console's Sessions page"
      - alert: TxndbDiskSyncSlow
        expr: histogram_quantile(0.99, rate(txndb_disk_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs over 100 ms for one disk sync in a hundred; check its data volume"
      - alert: TxndbEventLoopLate
        expr: histogram_quantile(0.99, rate(txndb_event_loop_delay_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs its timers late; check its CPU quota, its load and whether it swaps"
      - alert: TxndbDutyStalled
        expr: txndb_duty_success_age_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: "The duty {{ $labels.duty }} of {{ $labels.instance }} has not succeeded for an hour; see txndb_internal.duties"
      - alert: TxndbJobFailed
        expr: increase(txndb_jobs_failed_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A backup, a restore or an index build failed on {{ $labels.instance }}; SHOW JOBS says why"
      - alert: TxndbCronRunFailed
        expr: sum without (instance, node) (increase(txndb_cron_runs_failed_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A run of a pg_cron job failed; cron.job_run_details says why"
      - alert: TxndbCronJobOverdue
        # A job waits for the end of its previous run. Raise the limit if runs may last longer than that.
        expr: max without (instance, node) (txndb_cron_overdue_seconds) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A pg_cron job is over 15 minutes late; look for a run that does not end in SHOW JOBS"
      - alert: TxndbBackupOld
        # A standby needs no backups of its own. After its promotion it does.
        expr: txndb_backup_age_seconds > 26 * 3600 unless txndb_standby > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows of no good backup in the last 26 hours; see SHOW SCHEDULES and SHOW JOBS"
      - alert: TxndbBackupScheduleNotCurrent
        # The age of a schedule that has never succeeded is +Inf. Raise the limit for schedules that run less than daily.
        expr: >-
          min without (instance, node) (txndb_backup_schedule_age_seconds) > 26 * 3600
          or max without (instance, node) (txndb_backup_schedule_paused) > 0
          or max without (instance, node) (txndb_backup_schedule_failing) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Schedule {{ $labels.schedule }} is paused, is failing, or has no success in the last 26 hours; see the console's Jobs page"
      - alert: TxndbStandbyLagging
        # The lag also grows if the primary stops backing up. Raise the limit for a schedule that runs less often.
        expr: max without (instance, node) (txndb_standby_lag_seconds) > 60
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The standby is over a minute behind; see txndb_internal.standby, and the primary's SHOW SCHEDULES"
      - alert: TxndbStandbyFailing
        expr: max without (instance, node) (txndb_standby_failing) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The standby does not advance; txndb_internal.standby has the problem and its remedy"
      - alert: TxndbSlotLagging
        expr: max without (instance, node) (txndb_slot_lag_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Slot {{ $labels.slot }} is over five minutes behind; see txndb_internal.replication_slots"
      - alert: TxndbSlotKeepsHistory
        expr: max without (instance, node) (txndb_slot_retained_seconds) > 24 * 3600
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Slot {{ $labels.slot }} keeps over a day of old row versions on disk"
      - alert: TxndbSlotAtRisk
        expr: max without (instance, node) (txndb_slot_at_risk) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Slot {{ $labels.slot }} may soon be invalidated; the nodes' logs say why"
      - alert: TxndbSlotInvalid
        expr: max without (instance, node) (txndb_slot_invalid) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "Slot {{ $labels.slot }} is invalid; its consumer must copy the tables again"
      - alert: TxndbSubscriptionLagging
        expr: max without (instance, node) (txndb_subscription_lag_seconds) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Subscription {{ $labels.subscription }} is over five minutes behind; see txndb_internal.subscriptions"
      - alert: TxndbSubscriptionFailing
        expr: max without (instance, node) (txndb_subscription_failing) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Subscription {{ $labels.subscription }} has an error; see txndb_internal.subscriptions"
      - alert: TxndbSubscriptionDiverges
        expr: max without (instance, node) (increase(txndb_subscription_missing_rows_total[15m])) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "Subscription {{ $labels.subscription }} has skipped changes of rows that are missing here"
      - alert: TxndbLifetimeSupplyHalfUsed
        expr: txndb_lifetime_used_ratio > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used half of the supply {{ $labels.supply }}; see the manual's limits"
